"""Protocol-independent base classes for peer streams.

Invariants:

1. A stream's trailer carries the total length and CRC-32C. A mismatch fails the stream
   on both ends (P-10).
2. Flow control is credit-based. Credit is returned when the reader consumes a chunk,
   not when the chunk arrives (P-09).
3. A stream ends exactly once: the reader accepts or rejects it, the writer aborts it,
   or the connection is lost.
"""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections import deque
from collections.abc import AsyncIterator
from typing import ClassVar

from google_crc32c import extend as crc32c_extend

from revstore.errors import ApiError, Code, TransportError, UsageError
from revstore.interfaces.peers import IncomingStream, OutgoingStream
from revstore_net.errors import ProtocolError
from revstore_net.link import fail_future, wake

PEER_STREAMS_MAX = 16
"""Maximum number of concurrent streams from one member to another."""
TOO_MANY_STREAMS = ApiError(
    Code.RESOURCE_EXHAUSTED, f"more than {PEER_STREAMS_MAX} streams at once"
)
SENDER_GONE = "the sender aborted or the connection was lost"


class StreamWriter(OutgoingStream):
    """The sending end. The abstract methods must not raise."""

    def __init__(self, loop: asyncio.AbstractEventLoop, member: int) -> None:
        self._loop = loop
        self._name = f"stream to member {member:x}"
        self._crc = 0
        self._total = 0
        self._finished = False
        self._waiter: asyncio.Future[None] | None = None
        self._result: asyncio.Future[bytes] = loop.create_future()

    @abstractmethod
    def _writable(self) -> bool:
        """Return True if a chunk can be sent. If not, call ``on_writable`` later."""

    @abstractmethod
    def _send_chunk(self, chunk: bytes) -> None:
        """Queue a chunk."""

    @abstractmethod
    def _send_trailer(self) -> None:
        """Queue the CRC and length after the last chunk."""

    @abstractmethod
    def _release(self) -> None:
        """Discard unsent data and unregister the stream."""

    async def write(self, chunk: bytes) -> None:
        while not self._result.done() and not self._writable():
            self._waiter = self._loop.create_future()
            await self._waiter
        self._check_open()
        self._crc = crc32c_extend(self._crc, chunk)
        self._total += len(chunk)
        self._send_chunk(chunk)

    async def finish(self) -> bytes:
        self._check_open()
        self._finished = True
        self._send_trailer()
        return await asyncio.shield(self._result)

    def abort(self) -> None:
        self.fail("aborted by this member")

    # Called by the connection.

    def on_writable(self) -> None:
        wake(self._waiter)

    def on_accepted(self, response: bytes) -> None:
        if not self._result.done():
            # If this arrives before ``finish``, the writer's next call fails.
            self._result.set_result(response)
            self._release()
            wake(self._waiter)

    def fail(self, reason: str) -> None:
        """Fail the stream unless it has already ended."""
        if not self._result.done():
            fail_future(self._result, TransportError(f"{self._name}: {reason}"))
            self._release()
            wake(self._waiter)

    def _check_open(self) -> None:
        if self._finished:
            raise TransportError(f"{self._name} has already finished; open a new one")
        if self._result.done():
            error = self._result.exception() or f"{self._name}: accepted prematurely"
            raise TransportError(str(error))


class StreamReader(IncomingStream):
    """The receiving end. The abstract methods must not raise."""

    chunk_cost: ClassVar[int]
    """Flow-control overhead per chunk, in bytes."""

    def __init__(self, sender: int, meta: bytes, window: int) -> None:
        self._sender = sender
        self._meta = meta
        self._inbox: deque[bytes] = deque()
        self._window = window
        """The sender's remaining credit."""
        self._consumed = 0
        self._grant_at = max(1, window // 2)
        self._crc = 0
        self._total = 0
        self._finished = False
        """True once a valid trailer has arrived."""
        self._eof = False
        """True once every chunk has been read."""
        self._done = False
        """True once the stream has been accepted or rejected, or has failed."""
        self._error = ""
        self._waiter: asyncio.Future[None] | None = None

    @abstractmethod
    def _send_credit(self, credit: int) -> None:
        """Grant credit to the writer."""

    @abstractmethod
    def _send_accepted(self, response: bytes) -> None:
        """Tell the writer that the stream was accepted."""

    @abstractmethod
    def _send_rejected(self, reason: str) -> None:
        """Tell the writer that the stream was rejected."""

    @property
    def sender(self) -> int:
        return self._sender

    @property
    def meta(self) -> bytes:
        return self._meta

    async def chunks(self) -> AsyncIterator[bytes]:
        inbox = self._inbox
        while True:
            if self._error:
                raise TransportError(self._error)
            if inbox:
                chunk = inbox.popleft()
                self._consume(len(chunk) + self.chunk_cost)
                yield chunk
            elif self._finished:
                self._eof = True
                return
            else:
                self._waiter = asyncio.get_running_loop().create_future()
                await self._waiter

    def accept(self, answer: bytes = b"") -> None:
        if not self._eof and not self._error:
            raise UsageError("a stream must be read to the end before it is accepted")
        if not self._done:
            self._done = True
            self._send_accepted(answer)

    def refuse(self, reason: str) -> None:
        if not self._done:
            self._done = True
            self._send_rejected(reason)
        self.fail(f"rejected by this member: {reason}")

    # Called by the connection.

    def check_credit(self) -> None:
        """Raise ProtocolError unless the sender is allowed to start a chunk."""
        if self._finished:
            raise ProtocolError("received a chunk after the end of its stream")
        if self._window <= 0:
            raise ProtocolError("received a chunk without credit")

    def on_chunk(self, chunk: bytes) -> None:
        """Handle a chunk. Raises: ProtocolError if there was no credit for it."""
        self.check_credit()
        self._window -= len(chunk) + self.chunk_cost
        self._crc = crc32c_extend(self._crc, chunk)
        self._total += len(chunk)
        if not self._done:
            self._inbox.append(chunk)
            wake(self._waiter)

    def on_trailer(self, crc: int, total: int) -> None:
        """Verify the CRC and length."""
        if (crc, total) != (self._crc, self._total):
            self.refuse("checksum or length mismatch")
            return
        self._finished = True
        wake(self._waiter)

    def fail(self, reason: str) -> None:
        """Fail the stream and discard any unread chunks."""
        if not self._error:
            self._error = f"stream from member {self._sender:x}: {reason}"
        self._done = True
        self._inbox.clear()
        wake(self._waiter)

    def _consume(self, cost: int) -> None:
        self._consumed += cost
        if self._consumed >= self._grant_at and not self._done:
            credit, self._consumed = self._consumed, 0
            self._window += credit
            self._send_credit(credit)
