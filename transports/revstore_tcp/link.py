"""Sends and receives records over an asyncio transport.

Invariants:

1. All output from one event loop iteration is sent in a single write, unless
   ``write_early`` is called.
2. ``sources`` are served round-robin, so a long payload or busy stream delays the rest
   by at most one record. They are only polled while the socket is writable, and must
   bound their own queues.
3. A ProtocolError closes the connection with a GOAWAY that gives the reason.
"""

from __future__ import annotations

import contextlib
import socket
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from revstore_net.addresses import HTTP_SCHEMES, Address, parse_url
from revstore_net.errors import ProtocolError
from revstore_net.link import (
    HANDSHAKE_TIMEOUT_S,
    INTERRUPTS,
    WRITE_HIGH_WATER,
    BaseLink,
    log_violation,
)
from revstore_tcp.framing import (
    MAGIC,
    Assembler,
    FrameReader,
    FrameWriter,
    Record,
    RecordType,
    frame,
    parse_records,
    record,
)
from revstore_tcp.messages import GoAway, write_credit, write_status

_SCHEMES = {"tcp": False, "tcps": True, **HTTP_SCHEMES}  # etcd's flags use http(s).

Source = Callable[[], bytes | None]
"""Returns the next record to send, or None to drop out of the rotation."""


def parse_tcp_url(url: str) -> Address:
    """Parse a URL for this transport. Raises: ConfigError."""
    hint = "use tcp://HOST:PORT, tcps://HOST:PORT (TLS) or unix:///PATH"
    return parse_url(url, _SCHEMES, hint)


class Link(BaseLink):
    """Base class for both ends of a connection."""

    def __init__(self, *, is_server: bool) -> None:
        super().__init__()
        self.sources: deque[Source] = deque()
        self.queued_bytes = 0
        """Bytes waiting in stream queues."""
        self._reader = FrameReader(greeting=is_server)
        self._writer = FrameWriter()
        self._assembler = Assembler()
        self._split_bytes = 0
        """Total size of the payloads that ``send_parts`` is still sending."""
        self._split_sent_bytes = 0
        """The part of them that was sent."""
        self._exempt_bytes = 0
        """The size of those that ``output_bytes`` leaves out."""
        self._input_paused = False
        self._deferred: deque[Record] = deque()
        """Records that were decoded while input was paused."""
        self._saw_input = False
        self._corked = False
        self._flush_scheduled = False

    def on_record(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        """Handle a record. Raises: ProtocolError."""

    def on_flush(self) -> None:
        """Called after output has been written to the socket."""

    def on_keepalive_timeout(self) -> None:
        """Called just before an unresponsive connection is aborted."""

    def add(self, encoded: bytes) -> None:
        """Queue a record for the next flush."""
        if self.closing:
            return
        self._writer.add(encoded)
        if not self._corked and not self._flush_scheduled:
            self._schedule_flush()

    def activate(self, source: Source) -> None:
        """Add a source to the round-robin queue."""
        self.sources.append(source)
        if not self._corked:
            self._schedule_flush()

    def send_parts(
        self, records: Iterator[bytes], size: int, *, is_exempt: bool = False
    ) -> None:
        """Interleave the parts of a ``size``-byte payload with other output."""

        exempt_bytes = size if is_exempt else 0
        sent = 0

        def next_part() -> bytes | None:
            nonlocal sent
            part = next(records, None)
            if part is None:
                self._split_bytes -= size
                self._exempt_bytes -= exempt_bytes
                self._split_sent_bytes -= sent
            else:
                sent += len(part)
                self._split_sent_bytes += len(part)
            return part

        self._split_bytes += size
        self._exempt_bytes += exempt_bytes
        self.activate(next_part)

    def send_credit(self, stream: int, credit: int) -> None:
        self.add(record(RecordType.CREDIT, stream, write_credit(credit)))

    @property
    def has_room(self) -> bool:
        """True if records can bypass the round-robin queue."""
        return not self._paused and self._writer.size < WRITE_HIGH_WATER

    def output_bytes(self) -> int:
        """Return the unsent bytes, excluding stream queues and exempt payloads."""
        buffered = self.transport.get_write_buffer_size()
        return self._writer.size + self._split_bytes - self._exempt_bytes + buffered

    def flush(self) -> None:
        """Write the queued output if the socket is writable."""
        sources, writer = self.sources, self._writer
        try:
            self._flush_scheduled = False
            if self._paused or self.closing:
                return
            while sources and writer.size < WRITE_HIGH_WATER:
                source = sources.popleft()
                if (encoded := source()) is not None:
                    writer.add(encoded)
                    sources.append(source)
            if data := writer.take():
                self.transport.write(data)
            self.on_flush()
            if sources:
                self._schedule_flush()
        except INTERRUPTS:
            self.abort()
            raise

    def write_early(self) -> None:
        """Write the records that were added, ahead of the scheduled flush."""
        if self._paused or self.closing or self.transport.is_closing():
            return
        try:
            if data := self._writer.take():
                self.transport.write(data)
        except INTERRUPTS:
            self.abort()
            raise

    def go_away(self, code: GoAway, reason: str) -> None:
        """Send GOAWAY after the queued output, and close the connection."""
        self.add(record(RecordType.GOAWAY, 0, write_status(code, reason)))
        self.close()

    def fail(self, code: GoAway, reason: str) -> None:
        """Close the connection because of a protocol violation."""
        if not self.closing:
            log_violation(self.peer_name, reason)
            self.go_away(code, reason)

    def enable_tcp_keepalive(self) -> None:
        """Let the kernel detect when the remote host has gone away."""
        sock = self.transport.get_extra_info("socket")
        if sock is not None and sock.family != socket.AF_UNIX:
            with contextlib.suppress(OSError):
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)

    def data_received(self, data: bytes) -> None:
        if self.closing:
            return
        self._saw_input = True
        try:
            self._process(self._reader.feed(data))
        except ProtocolError as error:
            self.fail(GoAway.PROTOCOL, str(error))
        except INTERRUPTS:
            self.abort()
            raise

    def pause_writing(self) -> None:
        self._paused = True

    def resume_writing(self) -> None:
        self._paused = False
        self.flush()

    def connection_lost(self, exc: Exception | None) -> None:
        self.sources.clear()
        super().connection_lost(exc)

    def _process(self, bodies: Sequence[bytes]) -> None:
        """Handle deferred records and then new ones, and flush the responses."""
        deferred = self._deferred
        self._corked = True
        try:
            while deferred and not self._input_paused and not self.closing:
                self.on_record(*deferred.popleft())
            for body in bodies:
                for received in parse_records(body):
                    if self.closing:
                        return
                    if self._input_paused:
                        deferred.append(received)
                    else:
                        self.on_record(*received)
        except ProtocolError as error:
            self.fail(GoAway.PROTOCOL, str(error))
        finally:
            self._corked = False
        if self._writer.size or self.sources:
            self.flush()

    def _schedule_flush(self) -> None:
        if not self._flush_scheduled and not self._paused:
            # Set the flag last, in case a signal handler raises in between.
            self.loop.call_soon(self.flush)
            self._flush_scheduled = True

    def _final_output(self) -> bytes:
        return self._writer.take()

    def _send_greeting(self, kind: RecordType, payload: bytes) -> None:
        self.transport.write(MAGIC + frame(record(kind, 0, payload)))

    def _send_pong(self, payload: bytes) -> None:
        self.add(record(RecordType.PONG, 0, payload[:64]))

    def _start_hello_timer(self) -> None:
        fail = partial(self.fail, GoAway.TIMEOUT, "timed out waiting for HELLO")
        self._timer = self.loop.call_later(HANDSHAKE_TIMEOUT_S, fail)

    def _start_keepalive(self, interval_s: float, timeout_s: float) -> None:
        """Ping after ``interval_s`` of silence. Any input counts as a response."""

        def check(ping_sent: bool) -> None:
            if self._saw_input:
                self._saw_input = False
                self._timer = self.loop.call_later(interval_s, check, False)
            elif ping_sent:
                self.on_keepalive_timeout()
                self.abort()
            else:
                self.add(record(RecordType.PING, 0))
                self._timer = self.loop.call_later(timeout_s, check, True)

        self._cancel_timer()
        self._timer = self.loop.call_later(interval_s, check, False)
