"""Watchers, which iterate over a store's events."""

from __future__ import annotations

from contextlib import suppress
from typing import Generic, Self

from revstore.errors import RevstoreError, UsageError
from revstore.proto import rpc_pb2
from revstore_library.store.aio.connection import AsyncConnection
from revstore_library.store.arguments import deadline_after, time_left
from revstore_library.store.conversion import Converter
from revstore_library.store.values import (
    Position,
    V,
    WatchBatch,
    WatchCanceled,
    WatchEvent,
)
from revstore_library.store.watch_cursor import WatchCursor


class AsyncWatcher(Generic[V]):
    """Iterator over events, returned by ``store.watch``; a context manager.

    Each event is delivered once, in order, even if connections or members fail. Use it
    from one thread or task at a time; ``close`` can be called from any of them.
    """

    def __init__(
        self,
        connection: AsyncConnection,
        request: rpc_pb2.WatchCreateRequest,
        after: Position | None,
        converter: Converter[V],
    ) -> None:
        # Keep the store open even if the application drops its own reference.
        self._connection = connection
        self._cursor = WatchCursor(request.start_revision, after, converter)
        self._closed = False
        self._from_now = not request.start_revision
        self._feed = connection.watch(request, 0 if after is None else after.revision)

    async def started(self) -> Self:
        """Wait until the watch is active. Entering a ``with`` block does this for you.

        Raises:
            WatchCanceled: the watch was rejected.
            Unavailable: the store cannot be reached; the watch keeps trying.
        """
        await self._feed.started()
        if not self._cursor.received:
            # The first item is the start revision, which ``position`` needs right away.
            await self._fetch(None)
            with suppress(WatchCanceled):  # The next read raises it again.
                self._cursor.has_next()
        return self

    @property
    def revision(self) -> int:
        """The revision up to which all events have been delivered; see ``position``."""
        return self._cursor.revision or self._start_revision()

    @property
    def position(self) -> Position:
        """The position after the last event, to resume with ``watch(after=...)``.

        Before the first event, it is the watch's start. An asyncio client knows that
        only after ``started``, and raises UsageError until then.
        """
        position = self._cursor.position
        return position if position.revision else Position(self._start_revision())

    def _start_revision(self) -> int:
        if not self._from_now:
            return 0
        if not (revision := self._feed.start_revision()):
            raise UsageError(
                "the watch has not started; enter its with block, or call started()"
            )
        return revision

    async def next_event(self, timeout_s: float | None = None) -> WatchEvent[V] | None:
        """Wait for the next event; return None on timeout or if the watch is closed.

        Raises:
            CodecError: a value cannot be decoded; the next call goes on after it.
            WatchCanceled: the watch cannot continue.
        """
        deadline = deadline_after(timeout_s)
        while not self._cursor.has_next():
            if not await self._fetch(deadline):
                return None
        return self._cursor.next()

    async def next_batch(self, timeout_s: float | None = None) -> WatchBatch[V] | None:
        """Like ``next_event``, but return one or more complete revisions at once.

        A batch without events is a progress notification. Only a value that cannot be
        decoded splits a revision: its CodecError is raised between the two parts.
        """
        deadline = deadline_after(timeout_s)
        while (batch := self._cursor.next_batch()) is None:
            if not await self._fetch(deadline):
                return None
        return batch

    async def _fetch(self, deadline: float | None) -> bool:
        """Wait for items; return False after the deadline or if the watch is closed."""
        if self._closed:
            return False
        try:
            items = await self._feed.read(self._cursor.received, time_left(deadline))
        except RevstoreError as exc:
            if self._closed:
                return False
            raise self._cursor.cancellation(exc) from exc
        if items is not None:
            self._cursor.add(items)
        return items is not None

    def request_progress(self) -> None:
        """Request a progress notification, which ``next_batch`` returns."""
        self._feed.request_progress()

    def close(self) -> None:
        """Cancel the watch; a waiting reader gets None. Idempotent."""
        self._closed = True
        self._feed.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> WatchEvent[V]:
        if (event := await self.next_event()) is None:
            raise StopAsyncIteration
        return event

    async def __aenter__(self) -> Self:
        try:
            return await self.started()
        except BaseException:
            self.close()
            raise

    async def __aexit__(self, *_: object) -> None:
        self.close()
