"""Adds up each key's versions, which arrive in any order, in bounded memory."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager

from revstore_commands.ctl.scratch import scratch_database

BUFFER_BYTES = 2 << 20
_ENTRY_BYTES = 200
_SCHEMA = """CREATE TABLE tally
    (key BLOB PRIMARY KEY, live INTEGER, versions INTEGER, bytes INTEGER) WITHOUT ROWID"""
_ADD = """INSERT INTO tally VALUES (?, ?, ?, ?) ON CONFLICT (key) DO UPDATE SET
    live = coalesce(excluded.live, live),
    versions = versions + excluded.versions,
    bytes = bytes + excluded.bytes"""

KeyUsage = tuple[bytes, int, int, int]
"""A key, its live bytes (0 if it is deleted), and its history's versions and bytes."""


class Tally:
    """Counts versions by key. A version's size is that of its key and value."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        self._buffer: dict[bytes, tuple[int | None, int, int]] = {}
        self._buffered_bytes = 0

    def add(self, key: bytes, size: int, live: int | None = None) -> None:
        """Count a version. ``live`` sets the size of the key's current version."""
        if (old := self._buffer.get(key)) is not None:
            live = old[0] if live is None else live
            self._buffer[key] = live, old[1] + 1, old[2] + size
            return
        self._buffer[key] = live, 1, size
        self._buffered_bytes += len(key) + _ENTRY_BYTES
        if self._buffered_bytes > BUFFER_BYTES:
            self._flush()

    def rows(self) -> Iterator[KeyUsage]:
        """Return the totals in key order. The current version is not history."""
        self._flush()
        return self._database.execute(
            "SELECT key, coalesce(live, 0), versions - (coalesce(live, 0) > 0), "
            "bytes - coalesce(live, 0) FROM tally ORDER BY key"
        )

    def _flush(self) -> None:
        rows = ((key, *sums) for key, sums in sorted(self._buffer.items()))
        self._database.executemany(_ADD, rows)
        self._buffer, self._buffered_bytes = {}, 0


@contextmanager
def open_tally() -> Iterator[Tally]:
    """Yield an empty tally. Raises: StorageError."""
    with scratch_database(_SCHEMA) as database:
        yield Tally(database)
