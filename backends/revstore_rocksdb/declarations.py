"""The capabilities and options of the "rocksdb" backend."""

from __future__ import annotations

from typing import Literal

import msgspec

from revstore.interfaces.backend import BackendCapabilities, Durability

CAPABILITIES = BackendCapabilities(
    durability_max=Durability.SYNC,
    persistent=True,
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
