"""Small reads at the current revision, on the caller's thread and without a lock.

The store's thread may change the data during a read. Reads are consistent nevertheless:

1. Layers are read from the newest to the oldest, and a row is written to the layer
   below before it leaves a layer. So a read cannot miss it.
2. While a transaction is being applied, only some of its rows are visible.
   ``Replica.changes`` is odd during that time; the read is then passed to the store's
   thread.
3. Each thread has its own read view. None is borrowed or returned, so an exception
   during a read needs no clean-up.
"""

from __future__ import annotations

from _thread import get_ident
from typing import Any

from revstore.embedded.answers import Answer
from revstore.embedded.jobs import Begin, Job, same
from revstore.errors import StorageError
from revstore.interfaces.backend import Snapshot
from revstore.replica.replica import Replica
from revstore.state.mvcc.layers import MISSING
from revstore.state.mvcc.query import RangeQuery, bounds
from revstore.state.mvcc.tables import CURRENT

ASK: bytes = bytes(bytearray(b"\x00ask\x00"))
"""Sentinel, compared by identity: only the store's thread can serve this read."""

SNAPSHOTS_MAX = 64
"""Maximum number of threads with a read view."""
ROWS_MAX = 100
"""Maximum number of rows of a range that is read on the caller's thread."""
RECORDS_MAX = 200
"""Maximum number of unflushed keys to compare with the bounds of such a range."""


class HeadReader:
    """Reads of one store."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._layers = replica.store.layers
        self._own: dict[int, tuple[Snapshot, Snapshot]] = {}
        """By thread: the store's read view at that time, and the thread's own."""

    @property
    def revision(self) -> int:
        """The current revision."""
        return self._replica.store.revision

    @property
    def compact_revision(self) -> int:
        """The newest compacted revision; -1 if there is none."""
        return self._replica.store.compact_revision

    def get(self, key: bytes) -> bytes | None:
        """Return the live row of a key, None if there is none, or ``ASK``."""
        replica, layers = self._replica, self._layers
        changes = replica.apply_sequence
        row = layers.active.records.get(key, MISSING)
        if row is MISSING:
            flushing = layers.flushing
            if flushing is not None:
                row = flushing.records.get(key, MISSING)
            if row is MISSING:
                own = self._own.get(get_ident())
                if own is None or own[0] is not layers.snapshot:
                    return ASK
                try:
                    row = own[1].get(CURRENT, key)
                except StorageError:
                    return ASK
        if changes & 1 or replica.apply_sequence != changes:
            return ASK
        return row

    def rows(self, query: RangeQuery) -> list[bytes] | None:
        """Return the live rows of a small range, or None.

        None means that the store's thread must read them: there are more than
        ``ROWS_MAX`` rows, or a row is not in the backend yet.
        """
        span = bounds(query.key, query.end)
        if query.revision > 0 or query.order or query.keys_only or span is None:
            return None
        (lo, hi), limit = span, max(query.limit, 0)
        replica, layers = self._replica, self._layers
        changes, newest = replica.apply_sequence, layers.snapshot
        own = self._own.get(get_ident())
        if own is None or own[0] is not newest or changes & 1:
            return None
        for layer in (layers.active, layers.flushing):
            if layer is not None and layer.records:
                if len(layer.records) > RECORDS_MAX:
                    return None
                for key in list(layer.records):
                    if lo <= key and (hi is None or key < hi):
                        return None
        rows: list[bytes] = []
        wanted = min(limit or ROWS_MAX + 1, ROWS_MAX + 1)
        try:
            for _, values in own[1].scan_values(CURRENT, lo, hi, limit=wanted):
                rows += values
        except StorageError:
            return None
        if len(rows) > ROWS_MAX or replica.apply_sequence != changes:
            return None
        # A flush during the read may have moved rows between layers.
        return rows if layers.snapshot is newest else None

    def fetch(self, key: bytes) -> Job[bytes | None]:
        """Return a job that reads a key and renews the calling thread's read view."""
        return self.renewing(
            lambda replica, answer: answer.reply(replica.store.get(key))
        )

    def renewing(self, read: Begin) -> Job[Any]:
        """Return a job that runs a read and renews the calling thread's read view."""
        thread = get_ident()

        def begin(replica: Replica, answer: Answer) -> None:
            read(replica, answer)
            newest = self._layers.snapshot
            own = self._own.get(thread)
            if own is None or own[0] is not newest:
                if len(self._own) >= SNAPSHOTS_MAX:
                    self.close()
                self._release(thread)
                self._own[thread] = (newest, replica.backend.snapshot())

        return Job(begin, same)

    def refresh(self) -> None:
        """Release outdated read views, so that the backend can reuse their space."""
        newest = self._layers.snapshot
        for thread, own in list(self._own.items()):
            if own[0] is not newest:
                self._release(thread)

    def _release(self, thread: int) -> None:
        own = self._own.pop(thread, None)
        if own is not None:
            own[1].close()

    def close(self) -> None:
        """Release all read views."""
        for thread in list(self._own):
            self._release(thread)
