"""Positions a read view's iterators, without crossing a gap twice (see ``gaps``).

Driver errors propagate. An iterator that has no key must not be moved, except by a
seek: RocksDB would crash.
"""

from __future__ import annotations

from typing import Any

import rocksdict

from revstore_rocksdb import gaps
from revstore_rocksdb.engine import is_step_limit
from revstore_rocksdb.gaps import Gaps

AFTER_ALL_ROWS = b"\xff"
SLOW_SEEK_S = 100e-6
"""RocksDB counts no steps under a range tombstone, so only the time reveals them."""


class Cursors:
    """Two iterators over the same data. No write may run while they are created."""

    __slots__ = ("_gaps", "_unlimited", "limited")

    def __init__(self, db: rocksdict.Rdict, known: Gaps) -> None:
        options = rocksdict.ReadOptions()
        options.set_max_skippable_internal_keys(gaps.STEPS_MAX)
        self.limited: Any = db.iter(options)
        """After a step, it may have no key although there are more rows."""
        self._unlimited: Any = db.iter()
        self._gaps = known

    def has_given_up(self) -> bool:
        """Return whether ``limited`` has no key only because it has met a gap.

        Otherwise it is at the end of the data, or this raises its error.
        """
        try:
            self.limited.status()
        except Exception as exc:
            if not is_step_limit(exc):
                raise
            self._gaps.lost_s += gaps.DETOUR_S
            return True
        return False

    def seek(self, target: bytes, stop: bytes) -> bool:
        """Move ``limited`` to the first row in [target, stop); return False if none."""
        began = gaps.clock()
        if self._gaps.known and (gap := self._gaps.find(target)):
            target = gap[1]
            if target >= stop:
                return False
        self.limited.seek(target)
        row: bytes | None = self.limited.key()
        if row is None and self.has_given_up():
            row = _first_from(self._unlimited, target)
            if row is not None and row < stop:
                _first_from(self.limited, row)
            self._gaps.add(target, row or AFTER_ALL_ROWS, gaps.clock() - began)
        elif gaps.clock() - began > SLOW_SEEK_S:
            self._gaps.add(target, row or AFTER_ALL_ROWS)
        return row is not None and row < stop

    def seek_before(self, target: bytes) -> Any:
        """Return an iterator at the last row before a key, or None if there is none."""
        began = gaps.clock()
        if self._gaps.known and (gap := self._gaps.find(target)):
            target = gap[0]
        if (row := _last_before(self.limited, target)) is not None:
            if gaps.clock() - began > SLOW_SEEK_S:
                self._gaps.add(row + b"\0", target)
            return self.limited
        if not self.has_given_up():
            return None
        if (row := _last_before(self._unlimited, target)) is None:
            self._unlimited.status()
            return None
        self._gaps.add(row + b"\0", target, gaps.clock() - began)
        return self._unlimited


def _first_from(cursor: Any, target: bytes) -> bytes | None:
    cursor.seek(target)
    row: bytes | None = cursor.key()
    if row is None:
        cursor.status()  # Corruption also ends an iterator.
    return row


def _last_before(cursor: Any, target: bytes) -> bytes | None:
    cursor.seek_for_prev(target)
    if cursor.key() == target:
        cursor.prev()
    row: bytes | None = cursor.key()
    return row
