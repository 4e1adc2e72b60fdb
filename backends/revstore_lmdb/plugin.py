"""The "lmdb" backend: a memory-mapped B+tree; the default."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Literal

import msgspec

from revstore.errors import PluginError
from revstore.hookspecs import BackendPlugin, hookimpl
from revstore.interfaces.backend import Backend, BackendCapabilities, Durability
from revstore.interfaces.inspection import BackendInspection
from revstore.interfaces.plugin_tools import install_hint

CAPABILITIES = BackendCapabilities(
    durability_max=Durability.SYNC,
    persistent=True,
    checkpoint=True,
    verify=True,
    compact=True,
    reuses_space=True,
)


class LmdbOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Options for the "lmdb" backend; the defaults work for any store."""

    map_bytes: int = 1 << 40
    """Reserved address space in bytes; uses neither memory nor disk. If the system
    rejects it, smaller sizes are tried. A full map is enlarged automatically.
    """
    readers_max: int = 2048
    """Maximum number of open read views."""
    engine: Literal["0.9", "1.0"] = "0.9"
    """The LMDB version, which determines the file format. Versions cannot open each
    other's files.
    """
    readahead: bool | None = None
    """Also read a page's neighbors from disk, which warms the page cache sooner. Unless
    set, it is on while the file fits in memory; beyond that, reads fetch only the pages
    that they need.
    """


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
