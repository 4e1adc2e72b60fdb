"""Finds long runs of adjacent deleted rows, which can share one range tombstone.

A scan steps over deleted rows one by one while it holds the GIL, even past the end of
its range. It skips a range tombstone with one seek.
"""

from __future__ import annotations

import rocksdict

RUN_ROWS_MIN = 2000


class DeletedRuns:
    """Splits deleted keys, given in ascending order, into ranges and single keys."""

    def __init__(self, cursor: rocksdict.RdictIter) -> None:
        """``cursor`` must see the database as it is just before the deletions."""
        self.ranges: list[tuple[bytes, bytes]] = []
        """Half-open ranges in which every row is deleted."""
        self.keys: list[bytes] = []
        """The keys outside these ranges."""
        self._cursor = cursor
        self._run: list[bytes] = []

    def add(self, key: bytes) -> None:
        cursor = self._cursor
        stored = cursor.key() if self._run else b""
        if stored is not None and stored < key:  # That row survives.
            self.end_run()
            cursor.seek(key)
            stored = cursor.key()
        if stored is None:
            cursor.status()  # Corruption also ends an iterator.
        elif stored == key:
            cursor.next()
        self._run.append(key)

    def end_run(self) -> None:
        run, self._run = self._run, []
        if len(run) >= RUN_ROWS_MIN:
            self.ranges.append((run[0], run[-1] + b"\0"))
        else:
            self.keys += run
