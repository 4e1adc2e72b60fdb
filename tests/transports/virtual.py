"""In-memory connections for tests that run in virtual time."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Any


class Pipe(asyncio.Transport):
    """One end of a connection; writes are delivered in the next loop iteration."""

    def __init__(self, loop: asyncio.AbstractEventLoop, to: asyncio.Protocol) -> None:
        super().__init__()
        self.written = 0
        """Bytes that this end has sent."""
        self.other: Pipe | None = None
        self.reading = True
        """False while reading is paused."""
        self._sent: deque[bytes] = deque()
        """Data in flight to the other end."""
        self._loop = loop
        self._to = to
        self._closed = False

    def set_write_buffer_limits(
        self, high: int | None = None, low: int | None = None
    ) -> None:
        """There is no buffer."""

    def get_write_buffer_size(self) -> int:
        """Return 0, since there is no buffer."""
        return 0

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return the default."""
        return default

    def write(self, data: Any) -> None:
        """Send to the other end."""
        self.written += len(data)
        self._sent.append(bytes(data))
        self._loop.call_soon(self._deliver)

    def _deliver(self) -> None:
        if self._sent and (self.other is None or self.other.reading):
            self._to.data_received(self._sent.popleft())

    def pause_reading(self) -> None:
        """Stop receiving from the other end."""
        self.reading = False

    def resume_reading(self) -> None:
        """Deliver the data that was sent while paused."""
        self.reading = True
        assert self.other is not None
        for _ in self.other._sent:
            self._loop.call_soon(self.other._deliver)

    def is_closing(self) -> bool:
        """Return True if this end is closed."""
        return self._closed

    def close(self) -> None:
        """Close both ends."""
        if not self._closed:
            self._closed = True
            self._loop.call_soon(self._to.connection_lost, None)

    abort = close


def join(
    loop: asyncio.AbstractEventLoop, client: asyncio.Protocol, server: asyncio.Protocol
) -> tuple[Pipe, Pipe]:
    """Connect a client and a server, and return their transports."""
    ends = Pipe(loop, server), Pipe(loop, client)
    ends[0].other, ends[1].other = ends[1], ends[0]
    server.connection_made(ends[1])
    client.connection_made(ends[0])
    return ends


class Stuck(Pipe):
    """The server's end of a connection whose client reads nothing."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        to: asyncio.Protocol,
        server: asyncio.Protocol,
    ) -> None:
        super().__init__(loop, to)
        self._server = server
        self._high = 0

    def set_write_buffer_limits(
        self, high: int | None = None, low: int | None = None
    ) -> None:
        """Set the high-water mark at which the server is paused."""
        self._high = high or 0

    def get_write_buffer_size(self) -> int:
        """Return the total written, since nothing is ever read."""
        return self.written

    def write(self, data: Any) -> None:
        """Count the data as buffered."""
        before, self.written = self.written, self.written + len(data)
        if before <= self._high < self.written:
            self._server.pause_writing()

    def abort(self) -> None:
        """Disconnect the client."""
        if not self._closed:
            self._closed = True
            self._loop.call_soon(self._server.connection_lost, None)


def join_stuck(
    loop: asyncio.AbstractEventLoop, client: asyncio.Protocol, server: asyncio.Protocol
) -> Stuck:
    """Connect a client that sends requests but never reads."""
    stuck = Stuck(loop, client, server)
    server.connection_made(stuck)
    client.connection_made(Pipe(loop, server))
    return stuck
