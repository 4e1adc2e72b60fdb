"""Translates a write into a RocksDB batch. Driver errors propagate."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence

import rocksdict

from revstore.interfaces.backend import KeyspaceBatch, SortedRows, WriteBatch
from revstore.interfaces.backend_tools import paced, prefixed, survey
from revstore.interfaces.plugin_tools import chunks, pause_if_due
from revstore_rocksdb import deleted_runs
from revstore_rocksdb.engine import read_property

POINT_DELETES_MAX = 100
"""Ranges of up to this many rows are deleted row by row, because a range tombstone
slows down all later reads near it."""


class Translator:
    """Fills RocksDB's batches. Only the backend's writer may use it."""

    def __init__(self, db: rocksdict.Rdict, prefixes: dict[str, bytes]) -> None:
        self._db = db
        self._prefixes = prefixes
        self._lowest_puts: dict[bytes, bytes] = {}
        """By prefix, the lowest row that was put into the memtable."""
        self._batch_lowest_puts: dict[bytes, bytes] = {}
        """The same for the batch that was filled last."""

    def add_parts(
        self, parts: Sequence[SortedRows], prepared: rocksdict.WriteBatch
    ) -> None:
        put = prepared.put
        for part in parts:
            prefix = self._prefixes[part.keyspace]
            pairs = part.pairs(prefix)
            for row, value in pairs:
                put(row, value)
            if pairs:
                self._note_put(pairs[0][0])
            pause_if_due()

    def add_batch(self, batch: WriteBatch, prepared: rocksdict.WriteBatch) -> None:
        if not self._memtable_entries():
            self._lowest_puts.clear()
        for name, changes in batch.keyspaces.items():
            self._add(prepared, self._prefixes[name], changes)

    def on_written(self, entries: int) -> None:
        """Call this once the last batch, which had that many entries, is written."""
        if self._memtable_entries() <= entries:  # It has started a new memtable.
            self._lowest_puts = self._batch_lowest_puts
        self._batch_lowest_puts = {}

    def _memtable_entries(self) -> int:
        return read_property(self._db, "num-entries-active-mem-table")

    def _note_put(self, row: bytes) -> None:
        for lowest in (self._lowest_puts, self._batch_lowest_puts):
            lowest[row[:1]] = min(row, lowest.get(row[:1], row))

    def _add(
        self, prepared: rocksdict.WriteBatch, prefix: bytes, changes: KeyspaceBatch
    ) -> None:
        """Add a keyspace's changes; RocksDB applies them in order (B-02)."""
        for lo, hi in changes.delete_ranges:
            if hi is None:
                self._add_range(prepared, prefix + lo, bytes((prefix[0] + 1,)))
            elif lo < hi:
                self._add_range(prepared, prefix + lo, prefix + hi)
        rows = [prefix + key for key in paced(changes.deletes)]
        if len(rows) >= deleted_runs.RUN_ROWS_MIN:
            rows = self._add_runs(prepared, prefix, rows)
        for row in paced(rows):
            prepared.delete(row)
        put = prepared.put
        puts = changes.read_puts()
        for part in chunks(puts):
            for row, value in prefixed(prefix, part):
                put(row, value)
        if puts:
            lowest = puts[0] if survey(puts).is_ascending else min(paced(puts))
            self._note_put(prefix + lowest[0])

    def _add_runs(
        self, prepared: rocksdict.WriteBatch, prefix: bytes, rows: list[bytes]
    ) -> list[bytes]:
        """Delete long runs of rows by range tombstones; return the other rows."""
        # An iterator cannot skip rows that share a memtable with their range tombstone,
        # and does not count them either, so ``gaps`` would never learn of them.
        rows.sort()
        lowest_put = self._lowest_puts.get(prefix)
        flushed = len(rows) if lowest_put is None else bisect_left(rows, lowest_put)
        if flushed < deleted_runs.RUN_ROWS_MIN:
            return rows
        runs = deleted_runs.DeletedRuns(self._db.iter())
        for row in paced(rows[:flushed]):
            runs.add(row)
        runs.end_run()
        for first, end in runs.ranges:
            prepared.delete_range(first, end)
        return runs.keys + rows[flushed:]

    def _add_range(
        self, prepared: rocksdict.WriteBatch, first: bytes, end: bytes
    ) -> None:
        cursor = self._db.iter()
        cursor.seek(first)
        rows: list[bytes] = []
        row = cursor.key()
        while row is not None and row < end:
            if len(rows) == POINT_DELETES_MAX:
                prepared.delete_range(first, end)
                return
            rows.append(row)
            cursor.next()
            row = cursor.key()
        if row is None:
            cursor.status()
        for row in rows:
            prepared.delete(row)
