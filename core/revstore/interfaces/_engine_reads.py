"""The snapshots of an ``EngineBackend``."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from itertools import islice
from typing import Any, TypeVar

from revstore.common import logs, native
from revstore.errors import StorageError, UsageError
from revstore.interfaces._engine_guard import EngineGuard
from revstore.interfaces._engine_keys import EngineView, KeyLayout
from revstore.interfaces._engine_threads import ViewThreads
from revstore.interfaces.backend import Pair, Snapshot

T = TypeVar("T")

LOG = logs.get(__name__)

CHUNK_BYTES = 1 << 20
"""A chunk ends with the row that reaches this size."""


class OwnedView:
    """An open view, and the thread that makes all calls to it."""

    def __init__(
        self, open_view: Callable[[], EngineView], threads: ViewThreads
    ) -> None:
        self._threads = threads
        self._thread = threads.take()
        self._view: EngineView | None = None
        try:
            self._thread.call(self._open_view, open_view)
        except BaseException:
            self.close()  # An interrupt ends only the wait, so the view may still open.
            raise

    def read(self, work: Callable[..., T], *args: Any) -> T:
        """Return ``work(view, *args)``. Switching threads is slow, so do much at once."""
        return self._thread.call(work, self._view, *args)

    def close(self) -> None:
        try:
            self._thread.call(self._close_view)
        except Exception as exc:  # Snapshot.close must not raise.
            LOG.warn("failed to close a view of the backend", error=repr(exc))
        finally:
            self._threads.give_back(self._thread)

    def _open_view(self, open_view: Callable[[], EngineView]) -> None:
        self._view = open_view()

    def _close_view(self) -> None:
        # Its destructor must run on this thread too.
        view, self._view = self._view, None
        if view is not None:
            view.close()


class EngineSnapshot(Snapshot):
    """Owns a view. No cursor outlives a call, so none meets a close or another thread."""

    def __init__(
        self,
        view: OwnedView,
        batch_number: int,
        keyspaces: frozenset[str],
        layout: KeyLayout,
        guard: EngineGuard,
        open_snapshots: set[EngineSnapshot],
    ) -> None:
        self.batch_number = batch_number
        self._view: OwnedView | None = view
        self._keyspaces = keyspaces
        self._layout = layout
        self._guard = guard
        self._lock = native.Lock()
        self._open_snapshots = open_snapshots
        open_snapshots.add(self)

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        return self.get_many(keyspace, (key,))[0]

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        self._guard.check_process()
        with self._lock, self._guard.translating("cannot be read"):
            return self._view_for(keyspace).read(self._values, keyspace, keys)

    def scan(
        self,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        *,
        reverse: bool = False,
        limit: int = 0,
        chunk: int = 1000,
    ) -> Iterator[list[Pair]]:
        remaining = limit or sys.maxsize
        has_more = True
        while has_more and remaining:
            count = min(chunk, remaining)
            pairs, has_more = self._read_chunk(keyspace, lo, hi, reverse, count)
            if not pairs:
                return
            remaining -= len(pairs)
            last = pairs[-1][0]
            if last < lo or (hi is not None and last >= hi):
                # Resuming from this key could repeat the chunk forever.
                raise StorageError(
                    f"iterate() returned the key {last[:40]!r}, which is outside "
                    "lo <= key < hi; the backend has a bug, or its files are damaged"
                )
            if reverse:
                hi = last
            else:
                lo = last + b"\0"
            yield pairs

    def replace_view(self, view: OwnedView) -> None:
        """Take over another view of the same data."""
        with self._lock:
            if self._view is not None:
                self._view, view = view, self._view
            view.close()

    def close(self) -> None:
        if self._guard.is_forked:
            return
        with self._lock:
            view, self._view = self._view, None
            if view is not None:
                view.close()
                # Only now may the backend close the engine without waiting for us.
                self._open_snapshots.discard(self)

    def _view_for(self, keyspace: str) -> OwnedView:
        if self._view is None:
            raise StorageError("the snapshot is closed")
        if keyspace not in self._keyspaces:
            raise UsageError(f"keyspace {keyspace!r} was not declared at open time")
        return self._view

    def _read_chunk(
        self, keyspace: str, lo: bytes, hi: bytes | None, reverse: bool, count: int
    ) -> tuple[list[Pair], bool]:
        """Return a range's first rows, and whether there may be more."""
        self._guard.check_process()
        with self._lock, self._guard.translating("cannot be read"):
            view = self._view_for(keyspace)
            return view.read(self._first_rows, keyspace, lo, hi, reverse, count)

    def _first_rows(
        self,
        view: EngineView,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        reverse: bool,
        count: int,
    ) -> tuple[list[Pair], bool]:
        pairs = []
        size = 0
        with closing(self._layout.rows(view, keyspace, lo, hi, reverse)) as rows:
            for pair in islice(rows, count):
                pairs.append(pair)
                size += len(pair[0]) + len(pair[1])
                if size >= CHUNK_BYTES:
                    return pairs, True
        return pairs, len(pairs) == count

    def _values(
        self, view: EngineView, keyspace: str, keys: Sequence[bytes]
    ) -> list[bytes | None]:
        return [self._layout.get(view, keyspace, key) for key in keys]
