"""Defragmentation: merges all tables into the last level, a key range at a time.

A flush or merge that runs out of space makes RocksDB reject all further writes, so
neither starts without room. Driver errors propagate.
"""

from __future__ import annotations

from collections import Counter
from operator import itemgetter
from pathlib import Path
from typing import Any

import rocksdict

from revstore.errors import StorageError
from revstore.interfaces.plugin_tools import check_room_for_copy

COMPACT_BYTES = 128 << 20
"""Approximate bytes merged per step."""

Table = dict[str, Any]


def plan(db: rocksdict.Rdict, directory: Path) -> list[bytes]:
    """Flush; return keys that split the last level into parts of ``COMPACT_BYTES``."""
    # Deletions that are still in memory must be merged with the files, too. The flush
    # may start a merge of level 0 with the level below it.
    unflushed = db.property_int_value("rocksdb.cur-size-all-mem-tables") or 0
    sizes = Counter[int]()
    for table in db.live_files():
        sizes[table["level"]] += table["size"]
    below = min(filter(None, sizes), default=1)
    check_room_for_copy(directory, unflushed + sizes[0] + sizes[below])
    db.flush()
    tables: list[Table] = db.live_files()
    last = max((table["level"] for table in tables), default=0)
    bounds: list[bytes] = []
    size = 0
    for table in sorted(tables, key=itemgetter("start_key")):
        if table["level"] == last:
            if size >= COMPACT_BYTES:
                bounds.append(table["start_key"])
                size = 0
            size += table["size"]
    return bounds


def merge(
    db: rocksdict.Rdict, directory: Path, first: bytes | None, end: bytes | None
) -> None:
    """Rewrite the tables that overlap a range. Raises StorageError if that fails."""
    before = _tables(db, first, end)
    check_room_for_copy(directory, sum(before.values()))
    options = rocksdict.CompactOptions()
    options.set_bottommost_level_compaction(
        rocksdict.BottommostLevelCompaction.force_optimized()
    )
    db.compact_range(first, end, options)
    # The driver drops the error, but a merge that succeeds replaces every table.
    if before.keys() & _tables(db, first, end).keys():
        raise StorageError(
            f"{directory} could not be defragmented, and its data is unchanged; see "
            f"{directory / 'LOG'} for the cause"
        )


def _tables(
    db: rocksdict.Rdict, first: bytes | None, end: bytes | None
) -> dict[str, int]:
    """Return the size of each table that overlaps a range."""
    return {
        table["name"]: table["size"]
        for table in db.live_files()
        if (first is None or table["end_key"] > first)
        and (end is None or table["start_key"] < end)
    }
