"""Lock-free small reads at the current revision, served on the caller's thread.

The store's thread may modify the data during a read. Reads stay consistent because:

1. Layers are read from newest to oldest, and a row is written to the layer below before
   it leaves the one above, so a read cannot miss it.
2. While a transaction is being applied, only some of its rows are visible.
   ``ApplyProgress.apply_sequence`` is odd during that time, and the read falls back to the
   store's thread. That does not cover requests that are applied in steps.
3. Each thread has its own read view. Views are not pooled, so an exception during a
   read needs no cleanup.
"""

from __future__ import annotations

from typing import Any
from weakref import ref

from revstore.common.native import get_ident
from revstore.errors import InvariantViolation, StorageError
from revstore.interfaces.backend import Snapshot
from revstore_library.embedded.jobs import Job, JobFunction, identity
from revstore_library.embedded.promises import Promise
from revstore_member.replica.replica import Replica
from revstore_member.state.mvcc.reads.query import RangeQuery, bounds
from revstore_member.state.mvcc.tables import CURRENT
from revstore_member.state.mvcc.writes.layers import MISSING

FALLBACK: bytes = bytes(bytearray(b"\x00fallback\x00"))
"""Sentinel, compared by identity: only the store's thread can serve this read."""

SNAPSHOTS_MAX = 64
"""Maximum number of threads with a read view."""
ROWS_MAX = 100
"""Largest range, in rows, to read on the caller's thread."""
UNFLUSHED_KEYS_MAX = 200
"""Maximum number of unflushed keys to check against such a range."""


class HeadReader:
    """Serves reads on the caller's thread where possible."""

    def __init__(self, replica: Replica) -> None:
        if replica.mode.uses_steps:
            raise InvariantViolation("lock-free reads would see unfinished requests")
        self._replica = replica
        self._progress = replica.progress
        self._layers = replica.store.layers
        self._views: dict[int, tuple[Snapshot, Snapshot]] = {}
        """Maps thread ID to (the store's read view, the thread's equivalent view)."""
        self._issued: list[tuple[int, ref[Snapshot]]] = []
        """Every view that a thread may still be reading. Replaced, never changed."""

    @property
    def revision(self) -> int:
        return self._replica.store.revision

    @property
    def compact_revision(self) -> int:
        """The latest compacted revision, or -1 if there is none."""
        return self._replica.store.compact_revision

    def get(self, key: bytes) -> bytes | None:
        """Return a key's live row, None if it does not exist, or ``FALLBACK``."""
        progress, layers = self._progress, self._layers
        sequence = progress.apply_sequence
        row = layers.unflushed(key)
        if row is MISSING:
            views = self._views.get(get_ident())
            if views is None or views[0] is not layers.snapshot:
                return FALLBACK
            try:
                row = views[1].get(CURRENT, key)
            except StorageError:
                return FALLBACK
        if sequence & 1 or progress.apply_sequence != sequence:
            return FALLBACK
        return row

    def get_many(self, keys: list[bytes]) -> list[bytes | None] | None:
        """Return what ``get`` would for each key, or None if it would fall back."""
        progress, layers = self._progress, self._layers
        sequence = progress.apply_sequence
        rows = list(map(layers.unflushed, keys))
        views = self._views.get(get_ident())
        if views is None or views[0] is not layers.snapshot:
            return None
        flushed = [key for key, row in zip(keys, rows, strict=True) if row is MISSING]
        try:
            stored = views[1].get_many(CURRENT, flushed)
        except StorageError:
            return None
        if sequence & 1 or progress.apply_sequence != sequence:
            return None
        if len(stored) == len(rows):
            return stored
        found = iter(stored)
        return [next(found) if row is MISSING else row for row in rows]

    def rows(self, query: RangeQuery) -> list[bytes] | None:
        """Return the live rows of a small range, or None.

        None means that the store's thread must read them: there are more than
        ``ROWS_MAX`` rows, or a row is not in the backend yet.
        """
        span = bounds(query.key, query.end)
        if query.revision > 0 or query.order or query.keys_only or span is None:
            return None
        (lo, hi), limit = span, max(query.limit, 0)
        progress, layers = self._progress, self._layers
        sequence, newest = progress.apply_sequence, layers.snapshot
        views = self._views.get(get_ident())
        if views is None or views[0] is not newest or sequence & 1:
            return None
        for layer in (layers.active, layers.flushing):
            if layer is not None and layer.records:
                if len(layer.records) > UNFLUSHED_KEYS_MAX:
                    return None
                for key in list(layer.records):
                    if lo <= key and (hi is None or key < hi):
                        return None
        rows: list[bytes] = []
        scan_limit = min(limit or ROWS_MAX + 1, ROWS_MAX + 1)
        try:
            for _, values in views[1].scan_values(CURRENT, lo, hi, limit=scan_limit):
                rows += values
        except StorageError:
            return None
        if len(rows) > ROWS_MAX or progress.apply_sequence != sequence:
            return None
        # A flush during the read may have moved rows between layers.
        return rows if layers.snapshot is newest else None

    def fetch(self, key: bytes) -> Job[bytes | None]:
        """Return a job that reads a key and refreshes this thread's read view."""
        return self.with_fresh_view(
            lambda replica, promise: promise.resolve(replica.store.get(key))
        )

    def fetch_many(self, keys: list[bytes]) -> Job[list[bytes | None]]:
        """Like ``fetch``, for several keys."""
        return self.with_fresh_view(
            lambda replica, promise: promise.resolve(list(map(replica.store.get, keys)))
        )

    def with_fresh_view(self, read: JobFunction) -> Job[Any]:
        """Return a job that runs ``read`` and refreshes this thread's read view."""
        thread = get_ident()

        def begin(replica: Replica, promise: Promise) -> None:
            read(replica, promise)
            newest = self._layers.snapshot
            views = self._views.get(thread)
            if views is None or views[0] is not newest:
                if len(self._views) >= SNAPSHOTS_MAX:
                    self.close()
                self._release(thread)
                view = replica.backend.snapshot()
                alive = [pair for pair in self._issued if pair[1]() is not None]
                self._issued = [*alive, (thread, ref(view))]
                self._views[thread] = (newest, view)

        return Job(begin, identity)

    def close_own_views(self) -> None:
        """Close the calling thread's views, even if it has suspended a read of one.

        Only this thread can do that safely: it knows that it is not inside the engine.
        """
        thread = get_ident()
        self._views.pop(thread, None)
        for owner, reference in self._issued:
            if owner == thread and (view := reference()) is not None:
                view.close()

    def refresh(self) -> None:
        """Release stale read views so that the backend can reclaim their space."""
        newest = self._layers.snapshot
        for thread, views in list(self._views.items()):
            if views[0] is not newest:
                self._release(thread)

    def _release(self, thread: int) -> None:
        views = self._views.pop(thread, None)
        if views is not None:
            views[1].close()

    def close(self) -> None:
        """Release all read views."""
        for thread in list(self._views):
            self._release(thread)
