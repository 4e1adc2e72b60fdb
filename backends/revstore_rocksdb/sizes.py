"""Measures a database. Driver errors and OSError propagate."""

from __future__ import annotations

import os
from pathlib import Path

import rocksdict

from revstore.interfaces.backend import BackendStats
from revstore_rocksdb.engine import read_property

STAT_PROPERTIES = (
    "block-cache-usage",
    "cur-size-all-mem-tables",
    "estimate-num-keys",
    "estimate-pending-compaction-bytes",
    "estimate-table-readers-mem",
    "is-write-stopped",
    "num-running-compactions",
)


def measure(db: rocksdict.Rdict, directory: Path, unlogged_bytes: int) -> BackendStats:
    """Return the sizes.

    All current tables count as used, since only a merge can tell which rows are dead.
    """
    engine: dict[str, int | float | str] = {
        name: read_property(db, name) for name in STAT_PROPERTIES
    }
    sizes = _list_files(directory)
    memtable_bytes = int(engine["cur-size-all-mem-tables"])
    size = sum(sizes.values()) - _obsolete_bytes(db, sizes)
    # Rows that have skipped the log take their space on disk at the next flush.
    size += min(unlogged_bytes, memtable_bytes)
    in_memory = _rows_in_memory(memtable_bytes, sizes, unlogged_bytes)
    in_use = min(size, read_property(db, "live-sst-files-size") + in_memory)
    return BackendStats(size, in_use, engine)


def measure_unflushed(db: rocksdict.Rdict, directory: Path, unlogged_bytes: int) -> int:
    """Return the size of the rows that the next flush will write."""
    memtable_bytes = read_property(db, "cur-size-all-mem-tables")
    return _rows_in_memory(memtable_bytes, _list_files(directory), unlogged_bytes)


def _rows_in_memory(
    memtable_bytes: int, sizes: dict[str, int], unlogged_bytes: int
) -> int:
    """Return the bytes of rows in the memtables, given the size of each file."""
    logged = sum(sizes[name] for name in sizes if name.endswith(".log"))
    # A memtable's size includes its filter, and a log outlives its flush for a moment.
    return min(logged + unlogged_bytes, memtable_bytes)


def _obsolete_bytes(db: rocksdict.Rdict, sizes: dict[str, int]) -> int:
    """Return the size of the listed tables that neither the store nor a view reads.

    RocksDB deletes them in the background. If they counted, the size right after a
    defragmentation would often still be the old one.
    """
    # Tables from this number on may still be being written.
    first_unfinished = read_property(db, "min-obsolete-sst-number-to-keep")
    finished_bytes = 0
    for name in sizes:
        number, _, extension = name.partition(".")
        if extension == "sst" and number.isdecimal() and int(number) < first_unfinished:
            finished_bytes += sizes[name]
    return max(finished_bytes - read_property(db, "total-sst-files-size"), 0)


def _list_files(directory: Path) -> dict[str, int]:
    with os.scandir(directory) as entries:
        return {entry.name: _file_size(entry) for entry in entries}


def _file_size(entry: os.DirEntry[str]) -> int:
    try:
        return entry.stat(follow_symlinks=False).st_size
    except FileNotFoundError:
        return 0
