"""Makes obstore, the client for cloud buckets, work in a forked process.

obstore's extension module starts one Tokio runtime, and a forked child inherits that
without its threads: every request would hang, and no timeout would fire. The runtime
cannot be restarted. But the dynamic loader treats a copy of the module's file as a
different library, which starts a runtime of its own. So a child loads such a copy.

See "Forks" in docs/design/archive.md.
"""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from importlib.machinery import ExtensionFileLoader, ModuleSpec
from importlib.util import module_from_spec
from pathlib import Path
from typing import IO, Any

from revstore.errors import ConfigError
from revstore.interfaces.plugin_tools import native

ADVICE = (
    'open the store with shared="process", start workers with "spawn", or use the '
    "archive only after the fork"
)

_was_imported_before = "obstore" in sys.modules
"""True if the application imported obstore before this module did. The process may have
forked in between, which ``_importer_pid`` would not show.
"""
ordinary_obstore: Any = import_module("obstore")
"""obstore as a plain ``import`` returns it, as opposed to a copy.

Its requests may hang after a fork, so use it only to check settings. For requests, call
``load_obstore``.
"""
from_url = ordinary_obstore.store.from_url
_submodules = {
    name: module
    for name, module in list(sys.modules.items())
    if name.startswith("obstore.")
}
"""Saved from ``sys.modules``, because loading a copy overwrites these entries."""
_importer_pid = os.getpid()
_by_pid: dict[int, Any] = {}
"""The obstore of this process, and those of the ancestors that it was forked from."""


def load_obstore() -> Any:
    """Return a module that works in this process, to be used like ``obstore``.

    It has obstore's functions, and the submodules ``store`` and ``exceptions``.

    Raises:
        ConfigError: this is a forked child, and it cannot load a copy.
    """
    pid = os.getpid()
    if pid not in _by_pid:
        _by_pid[pid] = _choose(is_forked=pid != _importer_pid)
    return _by_pid[pid]


def _choose(is_forked: bool) -> Any:
    """Return ``ordinary_obstore`` if it is known to work here, or else a copy."""
    if not is_forked and not _was_imported_before:
        return ordinary_obstore
    try:
        return _load_copy()
    except ImportError as exc:
        if not is_forked:  # The fork was only a possibility, so try the original.
            return ordinary_obstore
        raise ConfigError(
            "archive: this process was forked from one that has used a bucket, and "
            f"cannot load obstore again ({exc}); {ADVICE}"
        ) from None


def _load_copy() -> Any:
    """Load a second copy of the extension module. Raises: ImportError."""
    if sys.platform != "linux":
        # macOS's libraries for certificates and proxies crash in a forked child.
        raise ImportError("that needs Linux")
    # Try a file in memory first: a container's temporary directory may be read-only,
    # or mounted noexec.
    with suppress(ImportError):
        return _load_from(_memory_file)
    return _load_from(_temporary_file)


def _memory_file() -> tuple[IO[bytes], str]:
    if not hasattr(os, "memfd_create"):  # As in conda-forge's builds.
        raise OSError("no memfd_create")
    handle = os.memfd_create("obstore")
    # The loader reuses a library that it has already loaded from the same path. If an
    # ancestor's copy was /proc/self/fd/5 too, we would get that copy, whose threads are
    # gone. So make the path unique, with a "./" for each ancestor in ``_by_pid``.
    return open(handle, "wb"), f"/proc/self/fd/{'./' * len(_by_pid)}{handle}"


def _temporary_file() -> tuple[IO[bytes], str]:
    file = tempfile.NamedTemporaryFile(prefix="obstore-")  # noqa: SIM115
    return file, file.name


def _load_from(create: Callable[[], tuple[IO[bytes], str]]) -> Any:
    """Copy the extension to the file that ``create`` opens, and load it from there."""
    extension = native.internal("obstore", ordinary_obstore, "_obstore")
    try:
        file, path = create()
        with file:
            file.write(Path(extension.__file__).read_bytes())
            file.flush()
            loader = ExtensionFileLoader(extension.__name__, path)
            copy: Any = module_from_spec(ModuleSpec(loader.name, loader, origin=path))
            loader.exec_module(copy)
    except OSError as exc:
        raise ImportError(f"{exc}") from None
    finally:
        # The copy registers itself under the original's names.
        sys.modules.update(_submodules)
    copy.store = native.internal("obstore", copy, "_store")
    return copy
