"""Defragmentation: merges all tables into the last level, a key range at a time.

A flush or merge that runs out of space makes RocksDB reject all further writes, so
neither starts without room. Driver errors propagate.
"""

from __future__ import annotations

from collections.abc import Container
from operator import itemgetter
from pathlib import Path
from typing import Any

import rocksdict

from revstore.errors import StorageError
from revstore.interfaces.plugin_tools import check_room_for_copy
from revstore_rocksdb.sizes import measure_unflushed

COMPACT_BYTES = 128 << 20
"""Approximate bytes of the last level per merge."""
ORDINARY_MERGE_BYTES = 25 * (64 << 20)
"""RocksDB's default for ``max_compaction_bytes``: 25 tables."""

Table = dict[str, Any]


def needs_steps(db: rocksdict.Rdict) -> bool:
    """Return whether the tables hold more than one step should merge."""
    size: int = sum(table["size"] for table in db.live_files())
    return size > COMPACT_BYTES


def narrow_merges(db: rocksdict.Rdict) -> None:
    """Make merges end a table once it overlaps ``COMPACT_BYTES`` of the next level.

    RocksDB merges whole tables, and a table of new rows spans nearly all keys. Unless it
    is cut on its way down, each step after a write would rewrite the whole store.
    """
    db.set_options({"max_compaction_bytes": str(COMPACT_BYTES)})


def widen_merges(db: rocksdict.Rdict) -> None:
    """Undo ``narrow_merges``, which would leave many small tables over time."""
    db.set_options({"max_compaction_bytes": str(ORDINARY_MERGE_BYTES)})


def plan(db: rocksdict.Rdict, directory: Path, unlogged_bytes: int) -> list[bytes]:
    """Flush; return keys that split the last level into parts of ``COMPACT_BYTES``."""
    # Deletions that are still in memory must be merged with the files, too.
    check_room_for_copy(directory, measure_unflushed(db, directory, unlogged_bytes))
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


def check_room(
    db: rocksdict.Rdict, directory: Path, first: bytes | None, end: bytes | None
) -> None:
    """Raise StorageError unless a ``merge`` fits even if all its rows are live."""
    check_room_for_copy(directory, _merged_bytes(db.live_files(), first, end))


def merge(
    db: rocksdict.Rdict, directory: Path, first: bytes | None, end: bytes | None
) -> None:
    """Rewrite the tables that overlap a range. Raises StorageError if that fails."""
    tables: list[Table] = db.live_files()
    # A table that starts earlier may have no key in the range, and is then skipped.
    names = {table["name"] for table in tables if _starts_in(table, first, end)}
    _compact_range(db, first, end)
    # RocksDB goes through the last level in parts of ``max_compaction_bytes``, and stops
    # early at a part whose tables are all new.
    while left := _still_live(db, names):
        _compact_range(db, min(table["start_key"] for table in left), end)
        # The driver drops the error, but a merge that succeeds replaces a table.
        if len(_still_live(db, names)) == len(left):
            raise StorageError(
                f"{directory} could not be defragmented, and its data is unchanged; see "
                f"{directory / 'LOG'} for the cause"
            )


def _compact_range(db: rocksdict.Rdict, first: bytes | None, end: bytes | None) -> None:
    options = rocksdict.CompactOptions()
    options.set_bottommost_level_compaction(
        rocksdict.BottommostLevelCompaction.force_optimized()
    )
    db.compact_range(first, end, options)


def _merged_bytes(tables: list[Table], first: bytes | None, end: bytes | None) -> int:
    """Estimate how much a step rewrites, including the tables beside its range."""
    last = max((table["level"] for table in tables), default=0)
    sizes = _overlapping(tables, first, end)
    above = [t for t in tables if t["level"] == last - 1 and t["name"] in sizes]
    for table in above:  # An ordinary merge may have left it wide.
        sizes |= _overlapping(tables, table["start_key"], table["end_key"])
    # A narrow table may reach beyond each end of the range.
    estimate = sum(sizes.values()) + 2 * COMPACT_BYTES
    total: int = sum(table["size"] for table in tables)
    return min(estimate, total)


def _overlapping(
    tables: list[Table], first: bytes | None, end: bytes | None
) -> dict[str, int]:
    """Return the size of each table that overlaps a range, by name."""
    return {
        table["name"]: table["size"]
        for table in tables
        if (first is None or table["end_key"] > first)
        and (end is None or table["start_key"] < end)
    }


def _starts_in(table: Table, first: bytes | None, end: bytes | None) -> bool:
    start: bytes = table["start_key"]
    return (first is None or start >= first) and (end is None or start < end)


def _still_live(db: rocksdict.Rdict, names: Container[str]) -> list[Table]:
    return [table for table in db.live_files() if table["name"] in names]
