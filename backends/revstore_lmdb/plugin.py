"""The "lmdb" backend: a memory-mapped B+tree; the default."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from revstore.errors import PluginError
from revstore.hookspecs import BackendPlugin, hookimpl
from revstore.interfaces.backend import Backend
from revstore.interfaces.inspection import BackendInspection
from revstore.interfaces.plugin_tools import install_hint
from revstore_lmdb.declarations import CAPABILITIES, LmdbOptions


def make_backend(directory: Path, keyspaces: Sequence[str], options: Any) -> Backend:
    """Open or create the store in ``directory``.

    Raises:
        PluginError: the driver is not installed.
        LockedError: the directory is open elsewhere.
        FormatError: the data was written by a newer revstore or another LMDB version.
        CorruptionError: the database files are corrupt.
        StorageError: any other failure.
    """
    try:
        from revstore_lmdb.backend import LmdbBackend
    except ModuleNotFoundError as exc:
        if exc.name != "lmdb":
            raise
        raise PluginError(
            f"the lmdb backend requires py-lmdb: {install_hint('lmdb')}"
        ) from exc
    return LmdbBackend(directory, keyspaces, options or LmdbOptions())


def _inspect(directory: Path, options: Any) -> BackendInspection:
    from revstore_lmdb.inspection import LmdbInspection

    return LmdbInspection(directory, options or LmdbOptions())


@hookimpl
def revstore_register_backend(register: Callable[[BackendPlugin], None]) -> None:
    """Register "lmdb"."""
    register(
        BackendPlugin(
            name="lmdb",
            summary="a memory-mapped B+tree: fast reads, one synced write per batch",
            capabilities=CAPABILITIES,
            factory=make_backend,
            inspect=_inspect,
            options=LmdbOptions,
            # Not the other engine: it cannot open an existing store.
            options_to_try=[{"readahead": False}],
            extra="lmdb",
        )
    )
