"""One connection: sends and receives records on an asyncio transport.

Invariants:

1. All output of one event loop iteration is sent in one write. Responses made
   while received bytes are processed are sent together afterwards.
2. ``sources`` take turns, one record each, so a long payload or a busy stream delays
   others by one record only. They are called only while the socket is writable, and
   must limit their own queues.
3. A ProtocolError closes this connection, with a GOAWAY that contains the reason.
4. ``lost`` is called exactly once for each established connection.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Protocol, cast

from revstore.common import logs
from revstore_net.addresses import name_of
from revstore_net.closing import INTERRUPTS
from revstore_tcp.framing import (
    FrameReader,
    FrameWriter,
    ProtocolError,
    Record,
    RecordType,
    record,
    records_of,
)
from revstore_tcp.limits import WRITE_HIGH_WATER
from revstore_tcp.messages import GoAway, write_goaway

_log = logs.get(__name__)

_PUMP_BYTES = WRITE_HIGH_WATER


class Source(Protocol):
    """Provides records to send when the socket is writable."""

    def next_record(self) -> bytes | None:
        """Return the next record; None to deactivate this source."""
        ...


class Link(asyncio.Protocol):
    """Base class for both ends of a connection."""

    def __init__(self, loop: asyncio.AbstractEventLoop, *, greeting: bool) -> None:
        self.loop = loop
        self.reader = FrameReader(greeting=greeting)
        self.writer = FrameWriter()
        self.sources: deque[Source] = deque()
        self.transport: asyncio.Transport | None = None
        self.closing = False
        """True once reading and writing have stopped."""
        self.received_bytes = 0
        self.sent_bytes = 0
        self.cut_bytes = 0
        """Total length of the payloads that are being sent in parts."""
        self.queued_bytes = 0
        """Bytes queued in all streams, for credit or for their turn."""
        self.closed: asyncio.Future[None] = loop.create_future()
        self.choked = False
        """True while received records are queued until output was sent."""
        self.on_empty: asyncio.Future[None] | None = None
        self._backlog: deque[Record] = deque()
        """Records that arrived while the connection was choked."""
        self._peer_name = "unknown"
        self._paused = False
        self._corked = False
        self._scheduled = False

    # Implemented by subclasses.

    def handle(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        """Handle one record. Raises: ProtocolError."""

    def made(self) -> None:
        """Called when the connection is established."""

    def lost(self, reason: str) -> None:
        """Called when the connection is lost."""

    def drained(self) -> None:
        """Called after records were written, or when the socket has sent some."""

    # Output.

    def add(self, encoded: bytes) -> None:
        """Queue a record; it is sent with all others of this iteration."""
        if self.closing:
            return
        self.writer.add(encoded)
        if not self._corked and not self._scheduled:
            # Schedule first: a signal handler may raise between the statements.
            self.loop.call_soon(self.flush)
            self._scheduled = True

    def activate(self, source: Source) -> None:
        """Add a source to the round-robin schedule."""
        self.sources.append(source)
        if not self._corked and not self._scheduled and not self._paused:
            # Schedule first: a signal handler may raise between the statements.
            self.loop.call_soon(self.flush)
            self._scheduled = True

    @property
    def roomy(self) -> bool:
        """True if records can be added directly instead of waiting in their source."""
        return not self._paused and self.writer.size < _PUMP_BYTES

    def output_bytes(self) -> int:
        """Bytes queued here and in the socket's buffer."""
        transport = self.transport
        held = transport.get_write_buffer_size() if transport is not None else 0
        return self.writer.size + self.cut_bytes + held

    def flush(self) -> None:
        """Write the queued output, if the socket is writable."""
        self._scheduled = False
        transport = self.transport
        if self._paused or self.closing or transport is None:
            return
        sources = self.sources
        writer = self.writer
        try:
            while sources and writer.size < _PUMP_BYTES:
                source = sources.popleft()
                encoded = source.next_record()
                if encoded is not None:
                    writer.add(encoded)
                    sources.append(source)
            data = writer.take()
            if data:
                self.sent_bytes += len(data)
                transport.write(data)
            self.drained()
        except INTERRUPTS:
            self.abort()
            raise
        if sources:
            if not self._paused and not self._scheduled:
                self._scheduled = True
                self.loop.call_soon(self.flush)
        elif self.on_empty is not None and not self.on_empty.done():
            self.on_empty.set_result(None)

    def unchoke(self) -> None:
        """Process the queued records; must be called by the event loop."""
        self.choked = False
        self._handle_all(())

    def close(self, code: GoAway | None = None, text: str = "") -> None:
        """Send the queued output and close; with a code, send GOAWAY at the end."""
        transport = self.transport
        if self.closing or transport is None:
            return
        if code is not None:
            self.writer.add(record(RecordType.GOAWAY, 0, write_goaway(code, text)))
        data = self.writer.take()
        self.closing = True
        self.sources.clear()
        # Do not close twice, or asyncio can no longer abort a TLS connection. asyncio
        # also closes the connection itself if the accept was cancelled.
        if transport.is_closing():
            transport.abort()
            return
        if data:
            transport.write(data)
        transport.close()

    def abort(self) -> None:
        """Close immediately and drop the queued output."""
        self.closing = True
        self.sources.clear()
        if self.transport is not None:
            self.transport.abort()

    def fail(self, code: GoAway, text: str) -> None:
        """Close the connection because of a protocol violation, and send the reason."""
        if self.closing:
            return
        _log.warn("connection ended", peer=self.peer_name(), reason=text)
        self.close(code, text)

    def keep_alive(self) -> None:
        """Enable TCP keepalive, to detect a host that has disappeared."""
        if self.transport is None:
            return
        sock = self.transport.get_extra_info("socket")
        if sock is not None and sock.family != socket.AF_UNIX:
            with contextlib.suppress(OSError):
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)

    def peer_name(self) -> str:
        """Address of the remote side."""
        return self._peer_name

    # Called by asyncio.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self._peer_name = name_of(self.transport.get_extra_info("peername"))
        self.transport.set_write_buffer_limits(high=WRITE_HIGH_WATER)
        self.made()

    def data_received(self, data: bytes) -> None:
        if self.closing:
            return
        self.received_bytes += len(data)
        try:
            self._handle_all(self.reader.feed(data))
        except ProtocolError as error:
            self.fail(GoAway.PROTOCOL, str(error))
        except INTERRUPTS:
            self.abort()
            raise

    def _handle_all(self, bodies: Sequence[bytes]) -> None:
        """Process records, queued ones first, and write the responses."""
        backlog = self._backlog
        self._corked = True
        try:
            while backlog and not self.choked and not self.closing:
                self.handle(*backlog.popleft())
            for body in bodies:
                records = records_of(body)
                for number, received in enumerate(records):
                    if self.closing:
                        return
                    if self.choked:
                        backlog.extend(records[number:])
                        break
                    self.handle(*received)
        except ProtocolError as error:
            self.fail(GoAway.PROTOCOL, str(error))
        finally:
            self._corked = False
        if self.writer.size or self.sources:
            self.flush()

    def pause_writing(self) -> None:
        self._paused = True

    def resume_writing(self) -> None:
        self._paused = False
        self.flush()
        self.drained()

    def connection_lost(self, exc: Exception | None) -> None:
        self.closing = True
        self.sources.clear()
        if not self.closed.done():
            self.closed.set_result(None)
        self.lost(str(exc) if exc is not None else "the other side closed it")


class Cut:
    """Sends a long payload in parts; its length is counted until it is sent."""

    __slots__ = ("_link", "_records", "_size")

    def __init__(self, link: Link, payload: bytes, records: Iterator[bytes]) -> None:
        self._link = link
        self._size = len(payload)
        self._records = records
        link.cut_bytes += self._size

    def next_record(self) -> bytes | None:
        """Return the next part."""
        encoded = next(self._records, None)
        if encoded is None:
            self._link.cut_bytes -= self._size
        return encoded
