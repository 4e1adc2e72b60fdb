"""Keeps merges within the disk's free space. Driver errors propagate.

A merge that runs out of space makes RocksDB reject all further writes. Those would
include the deletions that could make room.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from pathlib import Path

import rocksdict

from revstore.errors import StorageError
from revstore.interfaces.plugin_tools import (
    check_room_for_copy,
    get_logger,
    pause_if_due,
)
from revstore_rocksdb.engine import read_property

LOG = get_logger(__name__)

TABLE_BYTES = 64 << 20
DEEP_MERGE_BYTES = 11 * TABLE_BYTES
"""A table, and the ten that it usually overlaps on the next level."""
PLENTY_BYTES = 4 << 30
"""More than a full level 0 and the level below it."""
RESUME_FACTOR = 1.25
"""Changing an option is slow, so merges resume only with room to spare."""
ROW_OVERHEAD_BYTES = 16
TOMBSTONE_BYTES = 256
"""RocksDB reports only their number, so this assumes long keys."""
CHECK_INTERVAL_BYTES = 1 << 20


def fits(directory: Path, size_bytes: float) -> bool:
    """Return whether new tables of this size leave room for other writes."""
    try:
        check_room_for_copy(directory, int(size_bytes))
    except StorageError:
        return False
    return True


class AutomaticMerges:
    """Holds RocksDB's own merges back while the next one might not fit."""

    def __init__(self, directory: Path) -> None:
        """Call this before the database opens, which can start a merge."""
        self._directory = directory
        files = [*directory.glob("*.sst"), *directory.glob("*.log")]
        size = sum(file.stat().st_size for file in files)
        self.are_held = bool(files) and not fits(directory, min(size, PLENTY_BYTES))

    def adapt(self, db: rocksdict.Rdict) -> None:
        """Call this before anything that can add a table."""
        should_hold = not self._has_room(db)
        if should_hold == self.are_held:
            return
        # The option takes effect even if a full disk keeps RocksDB from saving it.
        with suppress(Exception):
            db.set_options({"disable_auto_compactions": f"{should_hold}".lower()})
        self.are_held = should_hold
        if should_hold:
            LOG.warn("the disk has no room for a merge", path=f"{self._directory}")

    def _has_room(self, db: rocksdict.Rdict) -> bool:
        factor = RESUME_FACTOR if self.are_held else 1
        unflushed = read_property(db, "cur-size-all-mem-tables")
        total = read_property(db, "live-sst-files-size")
        # The memtables are written twice: by their flush, and by the merge.
        if fits(self._directory, factor * min(total + 2 * unflushed, PLENTY_BYTES)):
            return True
        sizes = Counter[int]()
        for table in db.live_files():
            sizes[table["level"]] += table["size"]
        below = min(filter(None, sizes), default=1)
        merged = max(sizes[0] + sizes[below], min(total, DEEP_MERGE_BYTES))
        return fits(self._directory, factor * (merged + 2 * unflushed))


def live_rows_fit(db: rocksdict.Rdict, directory: Path) -> bool:
    """Return whether a merge of all tables fits, if no snapshot keeps dead rows.

    Such a merge takes each tombstone down level by level, so it copies no row that has
    been deleted. This reads the live rows, but no more than would fit.
    """
    tables = db.live_files()
    size: int = sum(
        min(t["size"], t["num_deletions"] * TOMBSTONE_BYTES) for t in tables
    )
    checked = 0
    cursor = db.iter()
    cursor.seek_to_first()
    while (key := cursor.key()) is not None:
        size += len(key) + len(cursor.value()) + ROW_OVERHEAD_BYTES
        if size >= checked + CHECK_INTERVAL_BYTES:
            checked = size
            if not fits(directory, size):
                return False
        pause_if_due()
        cursor.next()
    cursor.status()
    return fits(directory, size)
