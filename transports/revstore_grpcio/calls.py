"""Server-side call objects that wrap a grpc.aio context.

Invariants:

1. Everything runs on the server's event loop (T-06), so there are no locks.
2. A unary call that completes immediately never suspends or allocates a future.
3. ``send`` only appends to a queue, which grpcio's coroutine for the call drains. Input
   is paused while the queue is over its limit, so a client that sends requests without
   reading the responses cannot exhaust memory.
4. That limit drops when the server's total backlog is high, so many stalled streams can
   neither exhaust memory nor starve the rest.
5. A context is used only while grpcio's coroutine for its call runs. Afterward, grpcio
   has freed the call, and using the context can crash the process.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Mapping
from typing import Any, NoReturn

import grpc

from revstore.errors import ApiError, message_too_large
from revstore.interfaces.transport import Call, OnRoom
from revstore_net.link import wake
from revstore_net.response_room import Claim
from revstore_net.server import CLIENT_NAME_KEY, ServerStream
from revstore_net.unread_responses import (
    SMALL_MESSAGE_BYTES,
    STREAM_QUEUE_BYTES_FLOOR,
    STREAM_QUEUE_BYTES_MAX,
    STREAMS_BYTES_MAX,
    TOO_SLOW,
    Backlog,
)

Context = Any
"""A ``grpc.aio.ServicerContext``; the type stubs do not support bytes as messages."""

MESSAGE_COST_BYTES = 256
"""Accounting overhead per queued message."""

_STATUS_CODES = {code.value[0]: code for code in grpc.StatusCode}


async def abort(context: Context, error: ApiError) -> NoReturn:
    """Fail a call."""
    code = _STATUS_CODES.get(error.code, grpc.StatusCode.UNKNOWN)
    await context.abort(code, error.message)
    raise AssertionError("abort does not return")


class _ContextCall(Call):
    def __init__(self, context: Context, client_name: str) -> None:
        self._context = context
        # Services may ask for these after the call has ended (invariant 5).
        self._peer = str(context.peer())
        self._metadata: dict[str, str] = {}
        for key, value in context.invocation_metadata() or ():
            if isinstance(value, str):
                self._metadata.setdefault(key, value)
        if client_name:
            self._metadata[CLIENT_NAME_KEY] = client_name

    def metadata(self) -> Mapping[str, str]:
        return self._metadata

    def peer(self) -> str:
        return self._peer


class UnaryCall(_ContextCall):
    """A call with a single response."""

    def __init__(self, context: Context, client_name: str, backlog: Backlog) -> None:
        super().__init__(context, client_name)
        self._backlog = backlog
        self._claim: Claim | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._result: bytes | ApiError | None = None

    def reply(self, message: bytes) -> None:
        if self._result is not None or self.cancelled():
            return
        if (size := len(message)) > SMALL_MESSAGE_BYTES:
            backlog = self._backlog
            if not backlog.maybe_accept(size, self._claim):
                self.fail(TOO_SLOW)
                return
            peer = self.peer()
            backlog.add(size, peer)
            self._context.add_done_callback(lambda _: backlog.add(-size, peer))
        self._result = message
        wake(self._waiter)

    def claim_room(self, size: int, on_room: OnRoom) -> bool:
        if self._result is not None or self.cancelled():
            return False
        self._claim = self._claim or Claim(self._backlog.room, self.peer())
        return self._claim.request(size, on_room)

    def fail(self, error: ApiError) -> None:
        if self._result is None:
            self._result = error
            wake(self._waiter)

    def cancelled(self) -> bool:
        return self._waiter is not None and self._waiter.cancelled()

    async def result(self) -> bytes | ApiError:
        """Wait for the result. Cancelling the wait cancels the call."""
        try:
            while self._result is None:
                self._waiter = asyncio.get_running_loop().create_future()
                await self._waiter
        finally:
            if self._claim is not None:
                self._claim.release()
        return self._result


class GrpcioStream(_ContextCall, ServerStream):
    """A streaming call."""

    def __init__(
        self, context: Context, backlog: Backlog, client_name: str = ""
    ) -> None:
        _ContextCall.__init__(self, context, client_name)
        ServerStream.__init__(self, backlog)
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._congested = False
        self._error: ApiError | None = None
        self._writer: asyncio.Future[None] | None = None
        self._reader: asyncio.Future[None] | None = None

    def send(self, message: bytes) -> None:
        if not self.done:
            self._end_claim(len(message))
            self._queue.append(message)
            self._add_queued(len(message) + MESSAGE_COST_BYTES)
            wake(self._writer)

    def writable(self) -> bool:
        if self._backlog.is_writable(self._queued_bytes):
            return True
        self._congested = True
        return False

    def cancel(self, error: ApiError | None = None) -> None:
        """Cancel the stream, and send ``error`` to the client if given."""
        if not self.done:
            self._cancelled = True
            self._end(error)
            self.notify("on_cancel")

    async def write_loop(self) -> None:
        """Send queued messages until the stream is done, then send its status."""
        try:
            while self._queue or not self.done:
                if self._queue:
                    message = self._queue.popleft()
                    await self._context.write(message)
                    self._on_sent(len(message) + MESSAGE_COST_BYTES)
                else:
                    self._writer = asyncio.get_running_loop().create_future()
                    await self._writer
        except grpc.aio.BaseError:
            return
        finally:
            self.cancel()  # A no-op unless the loop was interrupted.
            self._add_queued(-self._queued_bytes)
        if self._error is not None:
            await abort(self._context, self._error)

    async def read_loop(self, size_max: int) -> None:
        """Pass messages to the handler until the client half-closes."""
        while not self.done:
            while self._queued_bytes >= STREAM_QUEUE_BYTES_MAX and not self.done:
                self._reader = asyncio.get_running_loop().create_future()
                await self._reader
            try:
                message = await self._context.read()
            except grpc.aio.BaseError:
                return
            if self.done:
                return
            if message is grpc.aio.EOF:
                self.notify("on_half_close")
                return
            if len(message) > size_max:
                self.cancel(message_too_large(len(message), size_max))
                return
            self.notify("on_message", message)

    def _make_claim(self) -> Claim:
        return Claim(self._backlog.room, self.peer())

    def _add_queued(self, size: int) -> None:
        self._queued_bytes += size
        self._backlog.add(size, self.peer())

    def _on_sent(self, size: int) -> None:
        self._add_queued(-size)
        low_water = STREAM_QUEUE_BYTES_MAX // 2
        if self._backlog.total >= STREAMS_BYTES_MAX:
            low_water = STREAM_QUEUE_BYTES_FLOOR
        if self._queued_bytes < low_water:
            wake(self._reader)
            if self._congested and not self.done:
                self._congested = False
                self.notify("on_writable")

    def _end(self, error: ApiError | None) -> None:
        if not self.done:
            self.done = True
            self._end_claim()
            self._error = error
            wake(self._writer)
            wake(self._reader)
