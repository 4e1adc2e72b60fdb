"""Connects a ``WatchSession`` to the network and to its readers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from copy import copy

from revstore.errors import ApiError, RevstoreError, Unavailable
from revstore.interfaces.channel import ChannelStream
from revstore.proto import rpc_pb2
from revstore_library.client.caller import Caller, CallOptions
from revstore_library.client.pool import FORKED, wait_for_signal
from revstore_library.client.progress import ProgressFilter
from revstore_library.client.reconnecting_stream import ReconnectingStream, StreamTask
from revstore_library.client.watch_session import ClientWatch, WatchSession
from revstore_library.store.aio.connection import AsyncFeed
from revstore_library.store.api_errors import typed_error
from revstore_library.store.methods import RANGE, WATCH
from revstore_library.store.watch_cursor import WatchItem

ADVANCE_S = 5.0
"""Quiet watches learn the store's revision this often."""


class WatchStream(ReconnectingStream):
    """The stream shared by watches with the same options. It is closed when unused."""

    _filter: ProgressFilter
    """Replaced for each connection, because members may run different releases."""

    def __init__(self, caller: Caller, options: CallOptions) -> None:
        super().__init__(WATCH, caller, options)
        self.session = WatchSession(caller.has_credentials)
        self._has_doubts = asyncio.Event()
        caller.on_gone_back.append(self._on_gone_back)

    def add(self, watch: ClientWatch) -> None:
        self._ensure_running(self._connect_loop)
        # A watch may also start in the future, which says nothing about the store.
        start = watch.request.start_revision - 1
        watch.seen = max(watch.seen, min(start, self._caller.revision))
        self.session.add(watch)

    def remove(self, watch: ClientWatch) -> None:
        self.session.remove(watch)
        if not self.session.watches:
            self._disconnect(None)

    def remove_soon(self, watch: ClientWatch) -> None:
        """Cancel a watch from any thread, even if the loop is closed."""
        with suppress(RuntimeError):
            self._caller.pool.loop.call_soon_threadsafe(self.remove, watch)

    def check_process(self) -> None:
        """Raise Unavailable in a forked child."""
        if self._caller.pool.forked:
            raise Unavailable(FORKED)

    def describe_failures(self) -> str:
        if self._current is not None:
            return f"{self._current.url} is not responding"
        return self._caller.pool.describe_failures()

    def _is_needed(self) -> bool:
        return bool(self.session.watches)

    def _on_connect(self, stream: ChannelStream) -> Sequence[StreamTask]:
        outgoing: asyncio.Queue[rpc_pb2.WatchRequest] = asyncio.Queue()

        async def write() -> None:
            while True:
                await stream.send((await outgoing.get()).SerializeToString())

        self._filter = ProgressFilter(outgoing.put_nowait, self._caller.has_credentials)
        self.session.handle_connect(self._filter.send)
        return [write(), self._advance_quiet_watches(), self._settle_doubts()]

    async def _advance_quiet_watches(self) -> None:
        while True:
            await asyncio.sleep(ADVANCE_S)
            self.session.advance_quiet_watches()

    async def _settle_doubts(self) -> None:
        """Without a quorum, this keeps trying, and the watches go on meanwhile."""
        failures = 0
        while self.session.watches:
            if not self.session.doubted:
                await wait_for_signal(self._has_doubts, None)
                continue
            positions = {watch: watch.seen for watch in self.session.doubted}
            # The user may read a watched key. It may have lost that right for some.
            key = list(positions)[failures % len(positions)].request.key
            request = rpc_pb2.RangeRequest(key=key, count_only=True)
            try:
                header = (await self._caller.call(RANGE, request, CallOptions())).header
            except (ApiError, Unavailable):
                failures += 1
                await self._caller.back_off(failures)
                continue
            failures = 0
            self.session.handle_read(positions, header)

    def _on_message(self, message: bytes) -> bool:
        made_progress = False
        for response in self._filter.receive(rpc_pb2.WatchResponse.FromString(message)):
            made_progress |= self.session.handle_response(response)
        if not self.session.watches:
            self._disconnect(None)
        elif self.session.doubted:
            self._has_doubts.set()
        return made_progress

    def _on_disconnect(self) -> None:
        session = self.session
        session.handle_disconnect()
        # A call may reach a restored store before the watches do.
        trusted = session.watches.keys() - session.doubted.keys()
        seen = [watch.seen for watch in trusted if watch.created]
        self._caller.revision = max([self._caller.revision, *seen])

    def _on_gone_back(self, revision: int) -> None:
        self.session.handle_gone_back(revision)
        if not self.session.watches:
            self._disconnect(None)

    def _on_failure(self, error: RevstoreError) -> None:
        for watch in tuple(self.session.watches):
            self.session.fail(watch, error)


class StreamFeed(AsyncFeed):
    """The reader's end of a watch.

    The stream does not reference the feed, so dropping the feed cancels the watch.
    """

    _closed = True  # Until __init__ succeeds.

    def __init__(
        self,
        stream: WatchStream,
        request: rpc_pb2.WatchCreateRequest,
        seen: int,
        timeout_s: float | None,
        *,
        resumes: bool = True,
    ) -> None:
        self._stream = stream
        self._timeout_s = timeout_s
        self._changed = asyncio.Event()
        self._watch = ClientWatch(request, self._changed.set, seen, resumes=resumes)
        stream.add(self._watch)
        self._closed = False

    async def started(self) -> None:
        if not await self._wait(lambda: self._watch.created, self._timeout_s):
            failures = self._stream.describe_failures()
            raise Unavailable(f"timed out creating the watch; {failures}")

    def start_revision(self) -> int:
        return self._watch.start_revision

    async def read(
        self, taken: int, timeout_s: float | None
    ) -> Sequence[WatchItem] | None:
        self._stream.session.acknowledge(self._watch, taken)
        if timeout_s == 0:
            # Yield to the loop, or a polling reader would starve the connection.
            await asyncio.sleep(0)
        items = self._watch.items
        return tuple(items) if await self._wait(lambda: items, timeout_s) else None

    def request_progress(self) -> None:
        self._stream.session.request_progress()

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._stream.remove(self._watch)
            self._changed.set()

    def __del__(self) -> None:
        if not self._closed:
            self._stream.remove_soon(self._watch)

    async def _wait(self, ready: Callable[[], object], timeout_s: float | None) -> bool:
        """Wait for ``ready()`` or for the feed to close; return False on timeout."""
        self._stream.check_process()
        try:
            async with asyncio.timeout(timeout_s):
                while not ready() and not self._closed and self._watch.error is None:
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            return False
        if (error := self._watch.error) is not None and not ready():
            # Raise a copy, because other watches may share the error.
            raise typed_error(error) if isinstance(error, ApiError) else copy(error)
        return True
