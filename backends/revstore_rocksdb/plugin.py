"""The "rocksdb" backend: a log-structured merge tree."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from revstore.errors import PluginError
from revstore.hookspecs import BackendPlugin, hookimpl
from revstore.interfaces.backend import Backend
from revstore.interfaces.inspection import BackendInspection
from revstore.interfaces.plugin_tools import install_hint
from revstore_rocksdb.declarations import CAPABILITIES, RocksdbOptions


def make_backend(directory: Path, keyspaces: Sequence[str], options: Any) -> Backend:
    """Open or create the store in ``directory``.

    Raises:
        PluginError: the driver is not installed.
        LockedError: the directory is open elsewhere.
        FormatError: the data was written by a newer version.
        CorruptionError: the database files are corrupt.
        StorageError: any other failure.
    """
    try:
        from revstore_rocksdb.backend import RocksdbBackend
    except ModuleNotFoundError as exc:
        if exc.name != "rocksdict":
            raise
        raise PluginError(
            f"the rocksdb backend requires rocksdict: {install_hint('rocksdb')}"
        ) from exc
    return RocksdbBackend(directory, keyspaces, options or RocksdbOptions())


def _inspect(directory: Path, options: Any) -> BackendInspection:
    from revstore_rocksdb.inspection import RocksdbInspection

    return RocksdbInspection(directory, options or RocksdbOptions())


@hookimpl
def revstore_register_backend(register: Callable[[BackendPlugin], None]) -> None:
    """Register "rocksdb"."""
    register(
        BackendPlugin(
            name="rocksdb",
            summary="a log-structured merge tree: small on disk, cheap random writes",
            capabilities=CAPABILITIES,
            factory=make_backend,
            inspect=_inspect,
            options=RocksdbOptions,
            small_options={"write_buffer_bytes": 64 * 1024},
            options_to_try=[
                {"block_cache_bytes": "512MiB"},
                {"write_buffer_bytes": "128MiB"},
                {"compression": "none", "compression_last": "none"},
            ],
            extra="rocksdb",
        )
    )
