"""Drives an HTTP/2 connection over an asyncio transport.

Invariants:

1. All output from one event loop iteration is sent in a single write, unless it is
   large or the server calls ``write_output`` earlier.
2. Output is only pulled from the HTTP/2 connection while the socket is writable, so
   data for a slow reader stays subject to the connection's limits.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from math import inf

from revstore.interfaces.plugin_tools import get_logger
from revstore.interfaces.transport import Traffic
from revstore_http2.connection import Connection
from revstore_http2.events import ConnectionFailed, Event, StreamAborted
from revstore_net.link import INTERRUPTS, BaseLink

_log = get_logger(__name__)

JOINED_BYTES_MAX, JOINED_PIECE_BYTES = 128 * 1024, 4096
"""Larger output, in pieces that are larger on average, is written without a copy."""
TLS_WRITE_BYTES = 256 * 1024
"""TLS makes a record of each piece, and copies each write several times. This much
fills whole records, and stays in the processor's cache."""


class Link(BaseLink):
    """Base class for client and server connections."""

    def __init__(self, connection: Connection) -> None:
        super().__init__()
        self.connection = connection
        self.flush_scheduled = False
        self.traffic = Traffic()
        self._backlogged = False

    def on_event(self, event: Event) -> None:
        """Handle a protocol event. The base implementation logs errors."""
        if isinstance(event, ConnectionFailed):
            log = _log.warn if event.hostile else _log.debug
            log("connection ended", peer=self.peer_name, reason=event.reason)
        elif isinstance(event, StreamAborted):
            _log.debug("stream refused", peer=self.peer_name, reason=event.reason)

    def on_backlog(self, queued_bytes: int) -> None:
        """Called when the amount of unsent output changes."""

    def on_http2_closed(self) -> None:
        self.close()

    def on_connect(self) -> None:
        self._schedule_tick()

    def on_disconnect(self, reason: str) -> None:
        for event in self.connection.connection_lost(reason):
            self.on_event(event)

    def pause_writing(self) -> None:
        self._paused = True
        self.connection.pause()

    def resume_writing(self) -> None:
        self._paused = False
        self.dispatch(self.connection.resume())

    def schedule_flush(self) -> None:
        if not self.flush_scheduled:
            # Set the flag last, in case a signal handler raises in between.
            self.loop.call_soon(self.flush)
            self.flush_scheduled = True

    def flush(self) -> None:
        """Write the queued output and handle the resulting events."""
        connection = self.connection
        try:
            self.flush_scheduled = False
            if self.closing:
                return
            self.write_output()
            if connection.pending:
                self.dispatch(connection.take_pending())
            if connection.queued_bytes or self._backlogged:
                self.on_backlog(connection.queued_bytes)
            if connection.tick_moved:
                self._schedule_tick()
            if connection.closed:
                self.on_http2_closed()
        except INTERRUPTS:
            self.abort()
            raise

    def has_more_to_flush(self) -> bool:
        """Return whether ``flush`` has any work left after ``write_output``."""
        connection = self.connection
        return bool(
            connection.pending
            or connection.queued_bytes
            or self._backlogged
            or connection.tick_moved
            or connection.closed
        )

    def write_output(self) -> None:
        """Write the queued output, leaving any resulting events for ``flush``."""
        while buffers := self.connection.output():
            size = sum(map(len, buffers))
            self.traffic.sent += size
            if size > TLS_WRITE_BYTES and self.transport.get_extra_info("ssl_object"):
                for data in _regroup(buffers, TLS_WRITE_BYTES):
                    if not self.transport.is_closing():  # asyncio would log each.
                        self.transport.write(data)
            elif size > JOINED_BYTES_MAX and size > len(buffers) * JOINED_PIECE_BYTES:
                self.transport.writelines(buffers)
                if self.transport.get_write_buffer_size() and not self._paused:
                    # Before Python 3.12.9 and 3.13.2, writelines never pauses the
                    # protocol. Setting the limits makes the transport check them.
                    low, high = self.transport.get_write_buffer_limits()
                    self.transport.set_write_buffer_limits(high, low)
            else:
                self.transport.write(b"".join(buffers))

    def dispatch(self, events: Iterable[Event]) -> None:
        """Handle events emitted outside ``data_received``."""
        for event in events:
            self.on_event(event)
        self.schedule_flush()

    def _final_output(self) -> bytes:
        return b"".join(self.connection.output())

    def _schedule_tick(self) -> None:
        self._cancel_timer()
        if (due := self.connection.next_tick()) < inf:
            self._timer = self.loop.call_at(due, self._tick)

    def _tick(self) -> None:
        if self.closing:
            return
        now = self.loop.time()
        if self.connection.next_tick() <= now:
            self.dispatch(self.connection.tick(now))
        self._schedule_tick()


def _regroup(buffers: Iterable[bytes | memoryview], size: int) -> Iterator[bytes]:
    """Yield the buffers' bytes in pieces of ``size``; the last may be shorter."""
    parts: list[bytes | memoryview] = []
    room = size
    for buffer in buffers:
        rest = buffer
        while len(rest) > room:
            rest = memoryview(rest)
            parts.append(rest[:room])
            yield b"".join(parts)
            parts, rest, room = [], rest[room:], size
        parts.append(rest)
        room -= len(rest)
    yield b"".join(parts)
