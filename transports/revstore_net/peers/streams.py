"""Both ends of a stream between members, independent of the protocol.

Invariants:

1. The end of a stream contains the length and the CRC-32C of all data. If the reader
   finds a difference, the stream fails on both ends (P-10).
2. Flow control uses credit, which is returned when the reader takes a chunk, not when
   the chunk arrives (P-09).
3. A stream ends only once: accepted or rejected by the reader, aborted by the writer,
   or with its connection.
"""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections import deque
from collections.abc import AsyncIterator
from typing import ClassVar

from google_crc32c import extend as crc32c_extend

from revstore.errors import TransportError, UsageError
from revstore.interfaces.peers import IncomingStream, OutgoingStream


class StreamWriter(OutgoingStream):
    """The writing end; transports send its chunks and report the reader's response."""

    def __init__(self, loop: asyncio.AbstractEventLoop, member: int) -> None:
        self._loop = loop
        self._member = member
        self._crc = 0
        self._total = 0
        self._finished = False
        self._room: asyncio.Future[None] | None = None
        self._verdict: asyncio.Future[bytes] = loop.create_future()

    # Implemented by the transport; must not raise.

    @abstractmethod
    def _has_room(self) -> bool:
        """Return True if a chunk can be sent; otherwise call ``_make_room`` later."""

    @abstractmethod
    def _put(self, chunk: bytes) -> None:
        """Send a chunk, now or later."""

    @abstractmethod
    def _put_end(self) -> None:
        """Send CRC and length after the last chunk."""

    @abstractmethod
    def _drop(self) -> None:
        """Send nothing more: the stream has ended."""

    # Implements ``OutgoingStream``.

    async def write(self, chunk: bytes) -> None:
        while not self._verdict.done() and not self._has_room():
            self._room = self._loop.create_future()
            await self._room
        self._check()
        self._crc = crc32c_extend(self._crc, chunk)
        self._total += len(chunk)
        self._put(chunk)

    async def finish(self) -> bytes:
        self._check()
        self._finished = True
        self._put_end()
        return await asyncio.shield(self._verdict)

    def abort(self) -> None:
        self.fail("aborted by this member")

    # Called by the connection.

    def accepted(self, answer: bytes) -> None:
        """The reader has accepted the complete stream."""
        if not self._verdict.done():
            # If the writer has not finished yet, this is an error: its next call fails.
            self._verdict.set_result(answer)
            self._over()

    def refused(self, reason: str) -> None:
        """The reader has rejected the stream."""
        self.fail(f"refused: {reason}")

    def fail(self, reason: str) -> None:
        """The stream is broken."""
        if self._verdict.done():
            return
        text = f"stream to member {self._member:x}: {reason}"
        self._verdict.set_exception(TransportError(text))
        # Mark the exception as retrieved, in case the writer has given up.
        self._verdict.exception()
        self._over()

    # Helpers.

    def _make_room(self) -> None:
        wake(self._room)

    def _over(self) -> None:
        self._drop()
        wake(self._room)

    def _check(self) -> None:
        if self._finished:
            raise TransportError(
                f"stream to member {self._member:x} was finished already; open another"
            )
        if self._verdict.done():
            error = self._verdict.exception()
            if error is not None:
                raise TransportError(str(error))
            raise TransportError(
                f"stream to member {self._member:x}: the reader ended it before its end"
            )


class StreamReader(IncomingStream):
    """The reading end; transports pass in the chunks and send its responses."""

    chunk_cost: ClassVar[int]
    """Credit that a chunk costs in addition to its length."""
    protocol_error: ClassVar[type[TransportError]]
    """The transport's error that closes a connection after a protocol violation."""

    def __init__(self, sender: int, meta: bytes, window: int) -> None:
        self._sender = sender
        self._meta = meta
        self._inbox: deque[bytes] = deque()
        self._window = window
        """Bytes that the sender may still send, from its point of view."""
        self._consumed = 0
        self._grant_at = max(1, window // 2)
        self._crc = 0
        self._total = 0
        self._finished = False
        """True if the end has arrived and was valid."""
        self._read = False
        """True if the reader has reached the end."""
        self._over = False
        """True if no more responses will be sent, except for those already queued."""
        self._error = ""
        self._wait: asyncio.Future[None] | None = None

    # Implemented by the transport; must not raise.

    @abstractmethod
    def _send_credit(self, credit: int) -> None:
        """Grant credit to the writer."""

    @abstractmethod
    def _send_accepted(self, answer: bytes) -> None:
        """Send the reader's acceptance, which ends the stream."""

    @abstractmethod
    def _send_refused(self, reason: str) -> None:
        """Send the reader's rejection, which ends the stream."""

    # Implements ``IncomingStream``.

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
                self._read = True
                return
            else:
                self._wait = asyncio.get_running_loop().create_future()
                await self._wait

    def accept(self, answer: bytes = b"") -> None:
        if not self._read and not self._error:
            raise UsageError("a stream must be read to the end before it is accepted")
        if not self._over:
            self._over = True
            self._send_accepted(answer)

    def refuse(self, reason: str) -> None:
        if not self._over:
            self._over = True
            self._send_refused(reason)
        self.fail(f"refused by this member: {reason}")

    # Called by the connection.

    @property
    def over(self) -> bool:
        """True if the stream has ended."""
        return self._over

    def check_credit(self) -> None:
        """Check for credit before a chunk. Raises: ``protocol_error``."""
        if self._finished:
            raise self.protocol_error("received a chunk after the end of its stream")
        if self._window <= 0:
            raise self.protocol_error("received a chunk without credit")

    def take(self, chunk: bytes) -> None:
        """Handle a chunk. Raises: ``protocol_error`` if there was no credit for it."""
        self.check_credit()
        self._window -= len(chunk) + self.chunk_cost
        self._crc = crc32c_extend(self._crc, chunk)
        self._total += len(chunk)
        if not self._over:
            self._inbox.append(chunk)
            wake(self._wait)

    def take_end(self, crc: int, total: int) -> None:
        """Handle the end of the stream: check CRC and length."""
        if (crc, total) != (self._crc, self._total):
            self.refuse("what arrived is not what was written")
            return
        self._finished = True
        wake(self._wait)

    def fail(self, reason: str) -> None:
        """The stream is broken."""
        if not self._error:
            self._error = f"stream of member {self._sender:x}: {reason}"
        self._over = True
        self._inbox.clear()
        wake(self._wait)

    # Helpers.

    def _consume(self, cost: int) -> None:
        self._consumed += cost
        if self._consumed >= self._grant_at and not self._over:
            credit, self._consumed = self._consumed, 0
            self._window += credit
            self._send_credit(credit)


def wake(future: asyncio.Future[None] | None) -> None:
    """Wake the task waiting on a future, if any."""
    if future is not None and not future.done():
        future.set_result(None)
