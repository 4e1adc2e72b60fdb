"""Compiles the optional kernels, as hatchling's build hook or as a script.

    python build_kernels.py                  compile in place, for an editable install
    python build_kernels.py --sanitize DIR   compile into DIR with the sanitizers

An installation gets all kernels or none. REVSTORE_KERNELS=0 builds none, and
REVSTORE_KERNELS=required turns a failure into an error.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from zlib import crc32

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

ROOT = Path(__file__).resolve().parent
FOLDERS = [ROOT / name for name in ("core", "plugins", "backends", "transports")]
HEADERS = ROOT / "core" / "revstore" / "common"
SUFFIX = sysconfig.get_config_var("EXT_SUFFIX")
OPTIMIZED = ("-O2", "-g0", "-DNDEBUG")
SANITIZED = (
    *("-O0", "-g", "-fno-omit-frame-pointer"),
    *("-fsanitize=address,undefined", "-fno-sanitize-recover=all"),
)


class KernelsHook(BuildHookInterface[Any]):
    """Adds the kernels to a wheel, which is then specific to its platform."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self._scratch = TemporaryDirectory()
        mode = os.environ.get("REVSTORE_KERNELS", "").lower()
        if mode in ("0", "off", "false", "no"):
            return
        output = None if version == "editable" else Path(self._scratch.name)
        try:
            modules = build(output)
        except (OSError, subprocess.CalledProcessError) as error:
            # The loader takes one kernel as proof that all are there.
            for module in _sources(output):
                module.unlink(missing_ok=True)
            if mode == "required":
                raise SystemExit(
                    f"the kernels could not be compiled: {error}\n"
                    "Install a C compiler and Python's headers, or unset "
                    "REVSTORE_KERNELS to build without them."
                ) from error
            self.app.display_warning(f"revstore will run without its kernels: {error}")
            return
        if output is not None:
            for module in modules:
                name = module.relative_to(output).as_posix()
                build_data["force_include"][str(module)] = name
            build_data.update(pure_python=False, infer_tag=True)

    def finalize(self, *_: Any) -> None:
        self._scratch.cleanup()


def build(output: Path | None, flags: Sequence[str] = OPTIMIZED) -> list[Path]:
    """Compile the outdated kernels below ``output``, or beside their sources."""
    sources = _sources(output)
    shared = [path for folder in FOLDERS for path in folder.rglob("*.pxd")]
    shared += [*HEADERS.glob("*.h"), Path(__file__).resolve()]
    # ``kernels.status`` compares this list with the sources. Wheels have neither.
    record = (output or FOLDERS[0]) / f"revstore/common/spans_kernel{SUFFIX}.sources"
    lines = {path: _describe(path, record) for path in [*shared, *sources.values()]}
    built = set(record.read_bytes().splitlines() if record.exists() else ())
    outdated = [
        module
        for module, source in sources.items()
        if not (module.exists() and built >= {lines[p] for p in (source, *shared)})
    ]
    if outdated:
        record.parent.mkdir(parents=True, exist_ok=True)
        record.write_bytes(b"unfinished build")
        with ThreadPoolExecutor(os.cpu_count()) as pool:
            list(pool.map(lambda m: _compile(sources[m], m, flags), outdated))
    record.write_bytes(b"\n".join(lines.values()))
    return list(sources)


def _sources(output: Path | None) -> dict[Path, Path]:
    """Map each compiled module to its source."""
    return {
        (output or folder) / source.relative_to(folder).with_suffix(SUFFIX): source
        for folder in FOLDERS
        for source in sorted(folder.rglob("*_kernel.pyx"))
    }


def _describe(source: Path, record: Path) -> bytes:
    """Return a source's CRC, and its path relative to the record's directory."""
    name = os.fsencode(os.path.relpath(source, record.parent))
    return b"%d %b" % (crc32(source.read_bytes()), name)


def _compile(source: Path, module: Path, flags: Sequence[str]) -> None:
    module.parent.mkdir(parents=True, exist_ok=True)
    link = shlex.split(sysconfig.get_config_var("LDSHARED") or "cc -shared")
    link[:1] = shlex.split(os.environ.get("CC", link[0]))
    with TemporaryDirectory(dir=module.parent) as scratch:
        code, draft = Path(scratch, f"{source.stem}.c"), Path(scratch, module.name)
        # Python's lists keep their bounds checks; only ``spans`` has raw pointers.
        cython = [sys.executable, "-m", "cython", "-3", "-X", "cdivision=True"]
        cython += [f"-I{folder}" for folder in FOLDERS]
        subprocess.run([*cython, source, "-o", code], check=True)
        link += [*flags, "-fPIC", "-fwrapv", "-fno-strict-aliasing"]
        link += [f"-I{HEADERS}", f"-I{sysconfig.get_path('include')}"]
        link += shlex.split(os.environ.get("ARCHFLAGS", ""))
        subprocess.run([*link, code, "-o", draft], check=True)
        # A running process may have the old file mapped.
        draft.replace(module)


if __name__ == "__main__":
    match sys.argv[1:]:
        case []:
            build(None)
        case ["--sanitize", directory]:
            build(Path(directory).resolve(), SANITIZED)
        case _:
            sys.exit(__doc__)
