"""Makes batches durable, through RocksDB's log or by flushing its memtables.

The log makes a sync cheap, but every byte is written once more. A flush leaves a small
table unless many rows precede it. So batches skip the log while syncs are far apart.

Invariants (B-06, B-07):

1. A logged batch is synced before the next batch is written. RocksDB starts a new log
   file when a memtable is full. If a power failure truncated the old file at a record
   boundary but kept the new one, RocksDB would replay both without noticing the gap.
2. After a batch has skipped the log, all do so until the next flush. Otherwise a crash
   would keep a later batch without an earlier one. RocksDB flushes memtables in order.
3. The witness names a batch only once it is durable.

Driver errors and OSError propagate.
"""

from __future__ import annotations

from pathlib import Path

import rocksdict

from revstore.interfaces.backend import Durability
from revstore_rocksdb.engine import flush_drive
from revstore_rocksdb.guard import Witness

TABLE_SHARE_MIN = 0.5
"""A sync should flush at least this share of a write buffer, or merges would grow by
more than the log takes."""


class Journal:
    """Writes and syncs batches. Only the backend's writer may use it."""

    def __init__(
        self, db: rocksdict.Rdict, directory: Path, batch: int, buffer_bytes: int
    ) -> None:
        self.batch = batch
        """The number of the newest batch; see ``layout``."""
        self.buffer_bytes = buffer_bytes
        self.unlogged_bytes = 0
        """The size of the batches that have skipped the log since the last flush."""
        self._db = db
        self._directory = directory
        self._opened_at = batch
        self._witness = Witness(directory)
        self._is_log_synced = True
        self._interval_bytes = 0
        """The size of the batches since the caller's last sync."""
        self._last_interval_bytes = 0
        self._logged = _write_options(disable_wal=False)
        self._unlogged = _write_options(disable_wal=True)

    def before_write(self) -> None:
        """Uphold invariant 1. Unlike ``write``, this waits for the disk."""
        if not self._is_log_synced:
            self._sync_log()

    def write(self, prepared: rocksdict.WriteBatch, durability: Durability) -> None:
        """Write a batch without syncing it. A write stall raises, and has no effect."""
        size = prepared.size_in_bytes()
        if self._should_log(size, durability):
            self._db.write(prepared, self._logged)
            self._is_log_synced = False
        else:
            self._db.write(prepared, self._unlogged)
            self.unlogged_bytes += size
        self._interval_bytes += size

    def _should_log(self, size: int, durability: Durability) -> bool:
        if self.unlogged_bytes:
            return False  # Invariant 2.
        expected = size
        if durability < Durability.SYNC:
            expected = max(self._interval_bytes + size, self._last_interval_bytes)
        return expected < self.buffer_bytes * TABLE_SHARE_MIN

    def sync(self, *, is_last: bool = False) -> None:
        """Make all batches durable; before closing, the witness too."""
        self._last_interval_bytes = self._interval_bytes
        self._interval_bytes = 0
        if self.unlogged_bytes:
            self.flush()
        else:
            self._sync_log()
        if is_last:
            self.record_durable(sync=True)

    def flush(self) -> None:
        """Move all batches into tables, which makes them durable."""
        self._db.flush()
        self.unlogged_bytes = 0
        self.record_durable()

    def _sync_log(self) -> None:
        self._db.flush_wal(True)
        self._is_log_synced = True
        if not self.unlogged_bytes:
            self.record_durable()

    def record_durable(self, *, sync: bool = False) -> None:
        """Tell the witness that the newest batch is durable."""
        flush_drive(self._directory)  # The witness must not get there before the data.
        if self.batch != self._opened_at:
            self._witness.record(self.batch, sync=sync)


def _write_options(*, disable_wal: bool) -> rocksdict.WriteOptions:
    options = rocksdict.WriteOptions()
    options.no_slowdown = True
    options.disable_wal = disable_wal  # type: ignore[method-assign, assignment] # a property
    return options
