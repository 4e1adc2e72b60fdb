"""The call objects that services use, based on a grpc.aio context.

Invariants:

1. Everything runs on the server's event loop (T-06), so there are no locks.
2. A unary call that completes immediately is never suspended: it has no future.
3. A stream has one writer, the coroutine started by grpcio, which sends the queued
   messages; ``send`` only appends to the queue. Input is not read while the queue
   exceeds its limit. So a client that sends requests without reading the responses
   cannot exhaust memory.
4. The output of all streams of a server together is limited, too. Above that limit,
   only streams with little queued output may queue more. So many streams that are not
   read neither exhaust memory nor block the others.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Mapping
from typing import Any

import grpc

from revstore.errors import ApiError, message_too_large
from revstore.interfaces.transport import Call, Stream, StreamHandler
from revstore.interfaces.transport_tools import INTERNAL_ERROR
from revstore_grpcio.certificates import certificate_of_caller
from revstore_grpcio.limits import (
    STREAM_MESSAGE_COST_BYTES,
    STREAM_QUEUE_BYTES_RESUME,
)
from revstore_net.backlog import (
    STREAM_QUEUE_BYTES_FLOOR,
    STREAM_QUEUE_BYTES_MAX,
    STREAMS_BYTES_MAX,
    Backlog,
)
from revstore_net.certificates import common_name

_log = logging.getLogger(__name__)

Context = Any
"""A ``grpc.aio.ServicerContext``; the type stubs do not support bytes as messages."""

STATUS_OF_CODE = {code.value[0]: code for code in grpc.StatusCode}

CLIENT_NAME_KEY = ":client-common-name"
"""Metadata name for the common name of a verified client certificate.

Clients cannot send it: HTTP/2 reserves names that start with a colon.
"""


def metadata_of(context: Context) -> dict[str, str]:
    """Return the text metadata of a call; the first value of a repeated name."""
    metadata: dict[str, str] = {}
    for key, value in context.invocation_metadata() or ():
        if isinstance(value, str):
            metadata.setdefault(key, value)
    name = common_name(certificate_of_caller(context))
    if name:
        metadata[CLIENT_NAME_KEY] = name
    return metadata


async def abort(context: Context, error: ApiError) -> None:
    """End a call with an error; does not return."""
    code = STATUS_OF_CODE.get(error.code, grpc.StatusCode.UNKNOWN)
    await context.abort(code, error.message)


class UnaryCall(Call):
    """A unary call; ``outcome`` is None until it is answered."""

    __slots__ = ("_cancelled", "_context", "_metadata", "_waiter", "outcome")

    def __init__(self, context: Context) -> None:
        self._context = context
        self._metadata: dict[str, str] | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._cancelled = False
        self.outcome: bytes | ApiError | None = None

    def metadata(self) -> Mapping[str, str]:
        metadata = self._metadata
        if metadata is None:
            metadata = self._metadata = metadata_of(self._context)
        return metadata

    def peer(self) -> str:
        return str(self._context.peer())

    def reply(self, message: bytes) -> None:
        if self.outcome is None:
            self.outcome = message
            if self._waiter is not None and not self._waiter.done():
                self._waiter.set_result(None)

    def fail(self, error: ApiError) -> None:
        if self.outcome is None:
            self.outcome = error
            if self._waiter is not None and not self._waiter.done():
                self._waiter.set_result(None)

    def cancelled(self) -> bool:
        return self._cancelled

    async def wait(self) -> bytes | ApiError:
        """Wait for the outcome; mark the call as cancelled if the wait is cancelled."""
        if self.outcome is None:
            self._waiter = asyncio.get_running_loop().create_future()
            try:
                await self._waiter
            except asyncio.CancelledError:
                self._cancelled = True
                raise
        assert self.outcome is not None
        return self.outcome


class GrpcStream(Stream):
    """A streaming call: a limited queue, and the coroutine that sends it."""

    __slots__ = (
        "_backlog",
        "_cancelled",
        "_congested",
        "_context",
        "_error",
        "_metadata",
        "_over",
        "_queue",
        "_queued_bytes",
        "_room",
        "_told",
        "_wake",
        "handler",
    )

    def __init__(self, context: Context, backlog: Backlog) -> None:
        self._context = context
        self._backlog = backlog
        """Invariant: this stream's share is ``_queued_bytes``."""
        self._metadata: dict[str, str] | None = None
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._congested = False
        self._over = False
        self._cancelled = False
        self._told = False
        """True after the handler got ``on_cancel``. Invariant: it gets nothing
        afterwards.
        """
        self._error: ApiError | None = None
        self._wake: asyncio.Future[None] | None = None
        self._room: asyncio.Future[None] | None = None
        self.handler = StreamHandler()

    def metadata(self) -> Mapping[str, str]:
        metadata = self._metadata
        if metadata is None:
            metadata = self._metadata = metadata_of(self._context)
        return metadata

    def peer(self) -> str:
        return str(self._context.peer())

    def reply(self, message: bytes) -> None:
        self.send(message)
        self.finish()

    def fail(self, error: ApiError) -> None:
        self._end(error)

    def finish(self) -> None:
        self._end(None)

    def cancelled(self) -> bool:
        return self._cancelled

    def send(self, message: bytes) -> None:
        if self._over:
            return
        self._queue.append(message)
        self._count(len(message) + STREAM_MESSAGE_COST_BYTES)
        self._wake_writer()

    def writable(self) -> bool:
        if self._backlog.is_writable(self._queued_bytes):
            return True
        self._congested = True
        return False

    @property
    def over(self) -> bool:
        """True if the service or the client has ended the stream."""
        return self._over

    def guard(self, step: str, *arguments: bytes) -> None:
        """Run a callback of the handler; an exception ends the stream (T-05)."""
        try:
            getattr(self.handler, step)(*arguments)
        except Exception:
            _log.exception("unhandled exception in %s of a stream handler", step)
            self._end(INTERNAL_ERROR)

    def cancel(self, error: ApiError | None = None) -> None:
        """End the stream for a reason outside the service."""
        if self._over:
            return
        self._cancelled = True
        self._end(error)
        if not self._told:
            self._told = True
            self.guard("on_cancel")

    async def write_out(self) -> None:
        """Send queued messages until the stream ends, then end the call."""
        try:
            await self._drain_queue()
        except grpc.aio.BaseError:
            self.cancel()
            return
        except BaseException:
            self.cancel()
            raise
        finally:
            self._count(-self._queued_bytes)
        if self._error is not None:
            await abort(self._context, self._error)

    async def read_in(self, size_max: int) -> None:
        """Pass messages to the service until the client ends its side."""
        read = self._context.read
        while not self._over:
            while self._queued_bytes >= STREAM_QUEUE_BYTES_MAX and not self._over:
                self._room = asyncio.get_running_loop().create_future()
                await self._room
            try:
                message = await read()
            except grpc.aio.BaseError:
                return
            if self._over:
                return
            if message is grpc.aio.EOF:
                self.guard("on_half_close")
                return
            if len(message) > size_max:
                self.cancel(message_too_large(len(message), size_max))
                return
            self.guard("on_message", message)

    async def _drain_queue(self) -> None:
        queue = self._queue
        write = self._context.write
        loop = asyncio.get_running_loop()
        while True:
            if queue:
                message = queue.popleft()
                await write(message)
                self._count(-len(message) - STREAM_MESSAGE_COST_BYTES)
                self._make_room()
            elif self._over:
                return
            else:
                self._wake = loop.create_future()
                await self._wake

    def _count(self, size: int) -> None:
        self._queued_bytes += size
        self._backlog.add(size)

    def _make_room(self) -> None:
        crowded = self._backlog.total >= STREAMS_BYTES_MAX
        resume = STREAM_QUEUE_BYTES_FLOOR if crowded else STREAM_QUEUE_BYTES_RESUME
        if self._queued_bytes >= resume:
            return
        if self._room is not None and not self._room.done():
            self._room.set_result(None)
        if self._congested:
            self._congested = False
            if not self._over:
                self.guard("on_writable")

    def _end(self, error: ApiError | None) -> None:
        if self._over:
            return
        self._over = True
        self._error = error
        self._wake_writer()
        if self._room is not None and not self._room.done():
            self._room.set_result(None)

    def _wake_writer(self) -> None:
        if self._wake is not None and not self._wake.done():
            self._wake.set_result(None)
