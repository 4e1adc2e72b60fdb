"""Drives an HTTP/2 connection on an asyncio transport, for clients and servers.

Invariants:

1. All output of one event loop iteration is sent in one write.
2. Output is taken from the HTTP/2 connection only while the socket is writable. Data
   for a slow reader stays in the connection, within its limits.
3. ``on_lost`` is called exactly once for each established connection.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from math import inf
from typing import cast

from revstore.common import logs
from revstore.interfaces.transport import Traffic
from revstore_grpc.limits import CLOSE_S, WRITE_HIGH_WATER
from revstore_http2.connection import Connection
from revstore_http2.events import ConnectionFailed, Event, StreamRefused
from revstore_net.addresses import name_of
from revstore_net.closing import INTERRUPTS

_log = logs.get(__name__)


class Link(asyncio.Protocol):
    """Base class for client and server connections."""

    def __init__(self, loop: asyncio.AbstractEventLoop, connection: Connection) -> None:
        self.loop = loop
        self.transport: asyncio.Transport | None = None
        self.awake = False
        """True if ``flush`` is scheduled for this loop iteration."""
        self.closing = False
        """True once reading and writing have stopped."""
        self.is_behind = False
        """True if output was queued for the remote side at the last check."""
        self.closed: asyncio.Future[None] = loop.create_future()
        self.peer_name = "unknown"
        self.traffic = Traffic()
        self._machine = connection
        self._paused = False
        self._tick_timer: asyncio.TimerHandle | None = None

    # Implemented by clients and servers.

    def on_made(self) -> None:
        """Called when the connection is established."""

    def on_event(self, event: Event) -> None:
        """Handle an event; ``note`` logs those that only concern the log."""

    def on_backlog(self, waiting: int) -> None:
        """Called with the number of bytes that are queued for the remote side."""

    def on_over(self) -> None:
        """Called when the HTTP/2 connection has ended."""
        self.close()

    def on_lost(self, reason: str) -> None:
        """Called when the socket is closed."""

    # Called by asyncio.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.transport.set_write_buffer_limits(high=WRITE_HIGH_WATER)
        self.peer_name = name_of(transport.get_extra_info("peername"))
        self.on_made()
        self.set_tick()

    def pause_writing(self) -> None:
        self._paused = True
        self._machine.pause()

    def resume_writing(self) -> None:
        self._paused = False
        self.handle(self._machine.resume())

    def connection_lost(self, exc: Exception | None) -> None:
        self.closing = True
        if self._tick_timer is not None:
            self._tick_timer.cancel()
        reason = str(exc) if exc is not None else "the other side closed it"
        for event in self._machine.lost(reason):
            self.on_event(event)
        self.on_lost(reason)
        if not self.closed.done():
            self.closed.set_result(None)

    # Output.

    def wake(self) -> None:
        """Schedule ``flush`` for this loop iteration."""
        if not self.awake:
            # Schedule first: a signal handler may raise between the statements.
            self.loop.call_soon(self.flush)
            self.awake = True

    def flush(self) -> None:
        """Send the queued output."""
        self.awake = False
        transport, machine = self.transport, self._machine
        if self.closing or transport is None:
            return
        try:
            while pieces := machine.output():
                output = pieces[0] if len(pieces) == 1 else b"".join(pieces)
                self.traffic.sent += len(output)
                transport.write(output)
            if machine.pending:
                self.handle(machine.take_pending())
            if machine.queued_bytes or self.is_behind:
                self.on_backlog(machine.queued_bytes)
            if machine.over:
                self.on_over()
        except INTERRUPTS:
            self.abort()
            raise

    def answer_pings(self) -> None:
        """Respond to pings that ``Limits.delay_ping_responses`` has delayed."""
        self._machine.answer_pings()
        self.wake()

    def handle(self, events: Iterable[Event]) -> None:
        """Handle events that were not caused by received bytes."""
        for event in events:
            self.on_event(event)
        self.wake()

    def note(self, event: Event) -> None:
        """Log the remote side's errors."""
        if isinstance(event, ConnectionFailed):
            write = _log.warn if event.hostile else _log.debug
            write("connection ended", peer=self.peer_name, reason=event.reason)
        elif isinstance(event, StreamRefused):
            _log.debug("stream refused", peer=self.peer_name, reason=event.reason)

    def close(self) -> None:
        """Send the queued output and close."""
        transport = self.transport
        if self.closing or transport is None:
            return
        self.closing = True
        # Do not close twice, or asyncio can no longer abort a TLS connection. asyncio
        # also closes the connection itself if the accept was cancelled.
        if transport.is_closing():
            transport.abort()
            return
        pieces = self._machine.output()
        if pieces:
            transport.write(b"".join(pieces))
        transport.close()

    def abort(self) -> None:
        """Close immediately and drop the queued output."""
        self.closing = True
        if self.transport is not None:
            self.transport.abort()

    async def wait_closed(self) -> None:
        """Wait for the connection to close; abort it after a timeout."""
        await asyncio.wait([self.closed], timeout=CLOSE_S)
        if not self.closed.done():
            self.abort()
            await asyncio.wait([self.closed], timeout=CLOSE_S)

    # Time.

    def set_tick(self) -> None:
        """Schedule the next ``tick``."""
        if self._tick_timer is not None:
            self._tick_timer.cancel()
        due = self._machine.next_tick()
        self._tick_timer = self.loop.call_at(due, self._tick) if due < inf else None

    def _tick(self) -> None:
        self._tick_timer = None
        if self.closing:
            return
        now = self.loop.time()
        if self._machine.next_tick() <= now:
            self.handle(self._machine.tick(now))
        self.set_tick()
