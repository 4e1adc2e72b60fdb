"""Compiles the optional kernels, as hatchling's build hook or as a script.

    python build_kernels.py                  compile in place, for an editable install
    python build_kernels.py --sanitize DIR   compile into DIR with the sanitizers

An installation gets all kernels or none. REVSTORE_KERNELS=0 builds none, and
REVSTORE_KERNELS=required turns a failure into an error.
Builds that name one directory in REVSTORE_BUILD_CACHE reuse each other's results.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from zlib import crc32

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

ROOT = Path(__file__).resolve().parent
FOLDERS = [ROOT / name for name in ("core", "plugins", "backends", "transports")]
"""The folders that hold packages."""
HEADERS = ROOT / "core" / "revstore" / "common"
SUFFIX = sysconfig.get_config_var("EXT_SUFFIX")
# Python's lists keep their bounds checks; only ``spans`` has raw pointers.
CYTHON = (sys.executable, "-m", "cython", "-3", "-X", "cdivision=True")
OPTIMIZED = ("-O2", "-g0", "-DNDEBUG")
SANITIZED = (
    *("-O0", "-g", "-fno-omit-frame-pointer"),
    *("-fsanitize=address,undefined", "-fno-sanitize-recover=all"),
)


class KernelsHook(BuildHookInterface[Any]):
    """Adds the kernels to a wheel, which is then specific to its platform."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self._scratch = TemporaryDirectory()
        if sysconfig.get_config_var("Py_GIL_DISABLED"):
            # rocksdict has no wheel for a free-threaded Python, and no marker says that.
            required = self.metadata.core.dependencies
            required[:] = [r for r in required if not r.startswith("rocksdict")]
            build_data["infer_tag"] = True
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
    shared = _shared_sources()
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
            list(pool.map(lambda m: _compile(sources[m], shared, m, flags), outdated))
    record.write_bytes(b"\n".join(lines.values()))
    return list(sources)


def _sources(output: Path | None) -> dict[Path, Path]:
    """Map each compiled module to its source."""
    return {
        (output or folder) / source.relative_to(folder).with_suffix(SUFFIX): source
        for folder in FOLDERS
        for source in sorted(folder.rglob("*_kernel.pyx"))
    }


def _shared_sources() -> list[Path]:
    """Return the files that every kernel depends on."""
    declarations = [path for folder in FOLDERS for path in folder.rglob("*.pxd")]
    return sorted([*declarations, *HEADERS.glob("*.h"), Path(__file__).resolve()])


def _describe(source: Path, record: Path) -> bytes:
    """Return a source's CRC, and its path relative to the record's directory."""
    name = os.fsencode(os.path.relpath(source, record.parent))
    return b"%d %b" % (crc32(source.read_bytes()), name)


def _compile(
    source: Path, shared: Sequence[Path], module: Path, flags: Sequence[str]
) -> None:
    module.parent.mkdir(parents=True, exist_ok=True)
    # Relative names let a copy of the sources, such as the sdist, find the results.
    inputs = [
        (path.relative_to(ROOT).as_posix(), path.read_bytes())
        for path in (source, *shared)
    ]
    with TemporaryDirectory(dir=module.parent) as scratch:
        code, draft = Path(scratch, f"{source.stem}.c"), Path(scratch, module.name)
        includes = [f"-I{folder}" for folder in FOLDERS]
        _run_cached(CYTHON, [*includes, source], code, inputs)
        compiler = _compiler(flags)
        c_inputs = [*inputs, code.read_bytes(), compiler, sys.version]
        _run_cached(compiler, [f"-I{HEADERS}", code], draft, c_inputs)
        # A running process may have the old file mapped.
        draft.replace(module)


def _compiler(flags: Sequence[str]) -> tuple[str, ...]:
    """Return the command that turns C into a module for this Python."""
    command = shlex.split(sysconfig.get_config_var("LDSHARED") or "cc -shared")
    command[:1] = shlex.split(os.environ.get("CC", command[0]))
    command += [*flags, "-fPIC", "-fwrapv", "-fno-strict-aliasing"]
    command += [f"-I{sysconfig.get_path('include')}"]
    command += shlex.split(os.environ.get("ARCHFLAGS", ""))
    return tuple(command)


def _run_cached(
    tool: tuple[str, ...], arguments: Sequence[str | Path], output: Path, inputs: object
) -> None:
    """Make ``output`` with a tool, or copy what it made from the same ``inputs``."""
    command = [*tool, *arguments, "-o", output]
    directory = os.environ.get("REVSTORE_BUILD_CACHE")
    if not directory:
        subprocess.run(command, check=True)
        return
    key = sha256(repr((_version(tool), inputs)).encode()).hexdigest()
    entry = Path(directory, f"{key}-{output.name}")
    if entry.exists():
        shutil.copy(entry, output)
        return
    subprocess.run(command, check=True)
    entry.parent.mkdir(parents=True, exist_ok=True)
    # A concurrent build must not see half of an entry.
    with TemporaryDirectory(dir=directory) as scratch:
        Path(shutil.copy(output, scratch)).replace(entry)


@cache
def _version(tool: tuple[str, ...]) -> bytes:
    return subprocess.check_output([*tool, "--version"], stderr=subprocess.STDOUT)


if __name__ == "__main__":
    match sys.argv[1:]:
        case []:
            build(None)
        case ["--sanitize", directory]:
            build(Path(directory).resolve(), SANITIZED)
        case _:
            sys.exit(__doc__)
