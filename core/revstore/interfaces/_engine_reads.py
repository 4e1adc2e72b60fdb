"""The snapshots of an ``EngineBackend``."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, TypeVar

from revstore.common import logs, native
from revstore.errors import StorageError, UsageError
from revstore.interfaces._engine_guard import EngineGuard
from revstore.interfaces._engine_rows import KeyspaceReader
from revstore.interfaces._engine_threads import ViewThreads
from revstore.interfaces._engine_view import EngineView
from revstore.interfaces.backend import Pair, Snapshot

T = TypeVar("T")

LOG = logs.get(__name__)

_FAILED = "cannot be read"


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
        self.unbound = None if threads.is_needed else self._view
        """The view, if any thread may call it."""

    def read(self, work: Callable[..., T], *args: Any) -> T:
        """Return ``work(view, *args)``. Switching threads is slow, so do much at once."""
        return self._thread.call(work, self._view, *args)

    def close(self) -> None:
        self.unbound = None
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
        readers: Mapping[str, KeyspaceReader],
        guard: EngineGuard,
        open_snapshots: set[EngineSnapshot],
    ) -> None:
        self.batch_number = batch_number
        self._view: OwnedView | None = view
        self._readers = readers
        self._guard = guard
        self._lock = native.Lock()
        self._open_snapshots = open_snapshots
        open_snapshots.add(self)

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        # This is the store's hottest path, so it repeats ``_read`` for the usual case.
        if not self._guard.is_forked:
            with self._lock:
                owned = self._view
                reader = self._readers.get(keyspace)
                if owned and reader and (view := owned.unbound) is not None:
                    try:
                        return reader.get(view, key)
                    except BaseException as exc:
                        self._guard.fail(exc, _FAILED)
        return self._read(KeyspaceReader.get, keyspace, key)

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        return self._read(KeyspaceReader.get_many, keyspace, keys)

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
            pairs, has_more = self._read(
                KeyspaceReader.first_rows,
                keyspace,
                lo,
                hi,
                reverse,
                min(chunk, remaining),
            )
            if not pairs:
                return
            remaining -= len(pairs)
            if reverse:
                hi = pairs[-1][0]
            else:
                lo = pairs[-1][0] + b"\0"
            yield pairs

    def get_neighbors(
        self, keyspace: str, key: bytes
    ) -> tuple[Pair | None, Pair | None]:
        return self._read(KeyspaceReader.neighbors, keyspace, key)

    def scan_keys(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> list[bytes]:
        wanted = limit or sys.maxsize
        keys = self._read(KeyspaceReader.offered_keys, keyspace, lo, hi, wanted)
        return super().scan_keys(keyspace, lo, hi, limit) if keys is None else keys

    def count_some(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> tuple[int, bytes | None]:
        wanted = max(limit, 1)
        counted = self._read(KeyspaceReader.offered_count, keyspace, lo, hi, wanted)
        return counted or super().count_some(keyspace, lo, hi, limit)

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

    def _read(self, work: Callable[..., T], keyspace: str, *args: Any) -> T:
        """Return ``work(reader, view, *args)``, which runs on the view's thread."""
        self._guard.check_process()
        with self._lock:
            if (owned := self._view) is None:
                raise StorageError("the snapshot is closed")
            if (reader := self._readers.get(keyspace)) is None:
                raise UsageError(f"keyspace {keyspace!r} was not declared at open time")
            try:
                if owned.unbound is not None:
                    return work(reader, owned.unbound, *args)
                return owned.read(partial(work, reader), *args)
            except BaseException as exc:
                self._guard.fail(exc, _FAILED)
