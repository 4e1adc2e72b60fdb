"""The "rocksdb" backend: a log-structured merge tree."""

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
    checksums=True,
    defers_deletes=True,
)


class RocksdbOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Options for the "rocksdb" backend; sizes in bytes.

    Memory use is about ``write_buffer_bytes`` * ``write_buffers`` +
    ``block_cache_bytes``, plus another set of write buffers for each old read view that
    is still open.
    """

    write_buffer_bytes: int = 32 * 1024 * 1024
    """Size at which a memtable is flushed to a file."""
    write_buffers: int = 2
    """Maximum number of memtables, including those being flushed."""
    block_cache_bytes: int = 64 * 1024 * 1024
    """Cache for blocks, indexes and filters."""
    compression: Literal["none", "lz4", "zstd"] = "lz4"
    """Compression for all but the last level."""
    compression_last: Literal["auto", "none", "lz4", "zstd"] = "auto"
    """Compression for the last level, which holds most of the data. zstd takes less
    space, and lz4 half the CPU time. auto is lz4 until the tables take a quarter of the
    quota, and zstd above that and in a restore."""
    bloom_bits: int = 10
    """Bits per key in Bloom filters; 0 disables them."""
    background_jobs: int = 2
    """Threads for flushes and compactions."""
    open_files_max: int = 256
    """Maximum number of open files."""
    stall_seconds_max: int = 120
    """How long a write may wait for a stall to clear."""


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
