"""Wrapper around rocksdict. Known pitfalls:

- Errors are plain ``Exception``; only the message distinguishes a missing key from a
  disk failure.
- ``Snapshot.items`` and ``Snapshot.iter`` read the latest data instead of the snapshot;
  only ``Snapshot[key]`` reads the snapshot. An iterator is pinned when it is created,
  so a consistent scan needs an iterator created together with the snapshot.
- ``items()`` stops at a corrupt block as if there were no more data. Only ``RdictIter``
  has a ``status``, which must be checked at the end of every iteration.
- ``ReadOptions`` does not keep its upper bound alive, and setting the lower bound sets
  the upper one, so we set no bounds and compare keys ourselves.
- ``write`` holds the GIL, even during a stall or a sync; ``flush_wal`` does not. We
  therefore never let ``write`` itself sync or stall.
- An iterator is destroyed with the GIL held, and then deletes the tables that only it
  has kept. Gigabytes take seconds, so we leave that to RocksDB's threads.
- ``compact_range`` ignores errors.
- Its wheels lack ``sync_file_range``, so each part of a paced table costs a full sync.
- ``set_options`` syncs files while it holds the GIL, so it must be rare.
- Its wheels for macOS sync with ``fsync``, which leaves the data in the drive's cache.
- A range delete whose end is before its start corrupts the open database.
- The database stays locked while one of its iterators or snapshots exists, and none of
  these objects can be destroyed in a forked child.
"""

from __future__ import annotations

import errno
import os
import re
import sys
import traceback
from pathlib import Path

import rocksdict

from revstore.errors import LockedError, StorageError
from revstore.interfaces.plugin_tools import damaged, get_logger, sync_directory
from revstore_rocksdb import backlog
from revstore_rocksdb.declarations import RocksdbOptions
from revstore_rocksdb.pacing import paced_options

COMPRESSIONS = {
    "auto": rocksdict.DBCompressionType.lz4,
    "none": rocksdict.DBCompressionType.none,
    "lz4": rocksdict.DBCompressionType.lz4,
    "zstd": rocksdict.DBCompressionType.zstd,
}
IS_MACOS = sys.platform == "darwin"
LOG_BYTES_MAX = 4 * 1024 * 1024
LOG_FILES_MAX = 4
FAMILY = "default"
BLOCK_BYTES = 8 * 1024
"""A scan pays more for each block than for its size, and a get hardly notices."""
ZSTD_BLOCK_BYTES = 4 * 1024
"""With zstd, a get spends most of its time on decompression."""
METADATA_BLOCK_BYTES = 64 * 1024
"""Index and filter partition size."""
MEMTABLE_BLOOM_RATIO = 0.03
"""Bloom filter size as a fraction of the memtable: about 30 bits per row."""
_DAMAGE = re.compile(r"Corruption: |No such file or directory|While (pread|reading)")
_DAMAGE_CODES = ("EIO", "ENOENT", "EISDIR", "EBADMSG", "EILSEQ", "ENODATA", "EUCLEAN")
"""A lost file, a bad sector, or a failed check in the device or the file system."""
_NOT_DAMAGE = (
    *(
        os.strerror(n)
        for n in errno.errorcode
        if errno.errorcode[n] not in _DAMAGE_CODES
    ),
    "Stale file handle",
    "Memory limit reached",
    "Space limit reached",
    "IO fenced off",
)
"""Causes outside the files. RocksDB sometimes wraps them in a corruption status."""
_LOCKED = re.compile(
    "IO error: (lock hold by current process|While lock file: .*: "
    f"({os.strerror(errno.EAGAIN)}|{os.strerror(errno.EACCES)})$)"
)

_threads_pid: int | None = None
"""The process in which RocksDB has started its background threads."""
inherited_directories: set[Path] = set()
"""Those that were open at a fork. RocksDB considers them locked by this process."""

LOG = get_logger(__name__)


def check_threads(directory: Path) -> None:
    """Call this before opening a database for writing. Raises: StorageError.

    RocksDB starts its threads once. A forked child would wait for them at the first
    flush, and cannot replace them, because it has inherited their locks.
    """
    global _threads_pid
    _threads_pid = _threads_pid or os.getpid()
    if _threads_pid == os.getpid():
        return
    problem = (
        f"process {_threads_pid} used RocksDB before it forked this one, and RocksDB's "
        "threads do not survive a fork; open the store only after the fork, start this "
        "process with 'spawn', or use LMDB"
    )
    if directory in inherited_directories:
        raise StorageError(f"{directory} cannot be opened: {problem}")
    # A short-lived child that writes little never needs them.
    LOG.error(f"closing {directory}, or writing much to it, will hang: {problem}")


def open_database(
    directory: Path,
    options: RocksdbOptions,
    *,
    read_only: bool = False,
    holds_merges: bool = False,
) -> rocksdict.Rdict:
    """Open or create the database.

    Raises:
        LockedError: it is open elsewhere.
        CorruptionError: the database files are corrupt.
        StorageError: any other failure.
    """
    try:
        base = None if read_only else paced_options(directory)
        engine = engine_options(options, base)
        # Name the column family explicitly. Otherwise an existing database ignores
        # these options and uses its stored ones, with an 8 MB cache.
        kinds = rocksdict.AccessType
        engine.create_if_missing(not read_only)
        engine.set_disable_auto_compactions(holds_merges)
        return rocksdict.Rdict(
            str(directory),
            engine,
            column_families={FAMILY: engine},
            access_type=kinds.read_only(False) if read_only else kinds.read_write(),
        )
    except Exception as exc:
        if _LOCKED.match(str(exc)):
            raise LockedError(
                f"{directory} is open in another process or by another backend; "
                f"close that one first ({exc})"
            ) from exc
        raise storage_error(directory, "cannot be opened", exc) from exc


def block_bytes(options: RocksdbOptions) -> int:
    """Return the block size that suits the compression."""
    uses_zstd = "zstd" in (options.compression, options.compression_last)
    return ZSTD_BLOCK_BYTES if uses_zstd else BLOCK_BYTES


def engine_options(
    options: RocksdbOptions, base: rocksdict.Options | None = None
) -> rocksdict.Options:
    """Return the driver's options, on top of ``base`` or of its defaults."""
    table = rocksdict.BlockBasedOptions()
    table.set_block_size(block_bytes(options))
    # This cache is not split into 1 MB shards. Those cannot hold the filter
    # of a large table, which would then be read from disk for every get.
    # It has a fixed number of slots, so it is sized for the smaller blocks.
    cache = rocksdict.Cache.new_hyper_clock_cache(
        options.block_cache_bytes, ZSTD_BLOCK_BYTES
    )
    table.set_block_cache(cache)
    table.set_cache_index_and_filter_blocks(True)
    table.set_pin_l0_filter_and_index_blocks_in_cache(True)
    # Partitioned, so that only the parts in use need to be in memory.
    table.set_index_type(rocksdict.BlockBasedIndexType.two_level_index_search())
    table.set_partition_filters(True)
    table.set_metadata_block_size(METADATA_BLOCK_BYTES)
    table.set_pin_top_level_index_and_filter(True)
    if options.bloom_bits:
        table.set_bloom_filter(options.bloom_bits, False)
    engine = base or rocksdict.Options(raw_mode=True)
    engine.set_block_based_table_factory(table)
    engine.set_write_buffer_size(options.write_buffer_bytes)
    engine.set_max_write_buffer_number(options.write_buffers)
    # Without a filter, reading an old or missing key searches the whole memtable first.
    engine.set_memtable_whole_key_filtering(True)
    engine.set_memtable_prefix_bloom_ratio(MEMTABLE_BLOOM_RATIO)
    engine.set_compression_type(COMPRESSIONS[options.compression]())
    engine.set_bottommost_compression_type(COMPRESSIONS[options.compression_last]())
    engine.set_max_background_jobs(options.background_jobs)
    engine.set_level_zero_slowdown_writes_trigger(backlog.TABLES_MAX)
    engine.set_level_zero_stop_writes_trigger(backlog.TABLES_MAX)
    engine.set_avoid_unnecessary_blocking_io(True)
    engine.set_max_open_files(options.open_files_max)
    engine.set_level_compaction_dynamic_level_bytes(True)
    engine.set_wal_recovery_mode(rocksdict.DBRecoveryMode.point_in_time())
    engine.set_keep_log_file_num(LOG_FILES_MAX)
    engine.set_max_log_file_size(LOG_BYTES_MAX)
    engine.set_stats_dump_period_sec(0)
    return engine


def read_property(db: rocksdict.Rdict, name: str) -> int:
    """Return one of RocksDB's numeric properties."""
    return db.property_int_value("rocksdb." + name) or 0


def flush_drive(directory: Path) -> None:
    """Make what RocksDB has synced survive a power failure on macOS. Raises: OSError."""
    if IS_MACOS:
        sync_directory(directory)  # A full sync of any file empties the drive's cache.


def is_not_found(exc: Exception) -> bool:
    """Return True if ``Snapshot[key]`` raised only because the key is missing."""
    return str(exc) == "key not found"


def is_stall(exc: Exception) -> bool:
    """Return True if a write was rejected only because of a write stall."""
    return str(exc).startswith("Result incomplete: Write stall")


def is_step_limit(exc: Exception) -> bool:
    """Return True if an iterator stopped only because it skipped too many entries."""
    return str(exc).startswith("Result incomplete: Too many internal keys skipped")


def is_damage(directory: Path, cause: object) -> bool:
    """Return True if a RocksDB error means that a file is damaged or lost.

    docs/design/engine-errors.md explains each status.
    """
    text = str(cause).replace(f"{directory}/", "").replace(f": {directory}: ", ": ")
    is_outside = any(f": {reason}" in text for reason in _NOT_DAMAGE)
    return _DAMAGE.search(text) is not None and not is_outside


def storage_error(directory: Path, problem: str, exc: Exception) -> StorageError:
    """Translate a RocksDB exception.

    Clears the traceback frames: an iterator in one of them would keep the
    database locked as long as the caller keeps the exception.
    """
    traceback.clear_frames(exc.__traceback__)
    if is_damage(directory, exc):
        return damaged(directory, f"{problem}: {exc}")
    return StorageError(f"{directory} {problem}: {exc}")
