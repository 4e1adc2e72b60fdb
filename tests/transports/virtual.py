"""In-memory connections and servers for tests that run in virtual time."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, cast

from revstore.interfaces.channel import ChannelOptions
from revstore.interfaces.transport import Method, ServeOptions
from revstore_grpc import client as grpc_client
from revstore_grpc.server import GrpcServer, connection_limits
from revstore_http2.limits import Limits
from revstore_net.addresses import Address
from revstore_net.server import LinkServer
from revstore_net.unread_responses import Backlog
from revstore_tcp import client as tcp_client
from revstore_tcp.server import TcpServer
from tests.transports.support import SIZED, Service

BACKLOG_BYTES = 4_000_000
ADDRESS = Address("http://x:1", "http", "x", 1)


class Pipe(asyncio.Transport):
    """One end of a connection. Writes arrive in the next event loop iteration.

    Without a ``remote`` end, writes pile up as if nothing were reading them.
    """

    def __init__(self, protocol: asyncio.Protocol) -> None:
        super().__init__()
        self.remote: Pipe | None = None
        self.writes: list[tuple[float, bytes]] = []
        """Undelivered writes and their timestamps."""
        self._protocol = protocol
        self._loop = asyncio.get_running_loop()
        self._inbox: deque[bytes] = deque()
        self._reading = True
        self._closed = False
        self._high = 0

    def set_write_buffer_limits(self, high: Any = None, low: Any = None) -> None:
        self._high = high

    def get_write_buffer_size(self) -> int:
        return sum(len(data) for _, data in self.writes)

    def write(self, data: Any) -> None:
        if self.remote is not None:
            self.remote._inbox.append(bytes(data))
            self._loop.call_soon(self.remote._deliver)
            return
        before = self.get_write_buffer_size()
        self.writes.append((self._loop.time(), bytes(data)))
        if before <= self._high < before + len(data):
            self._protocol.pause_writing()

    def _deliver(self) -> None:
        while self._inbox and self._reading:
            self._protocol.data_received(self._inbox.popleft())

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        self._reading = True
        self._loop.call_soon(self._deliver)

    def is_closing(self) -> bool:
        return self._closed

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._loop.call_soon(self._protocol.connection_lost, None)
            if self.remote is not None:
                self.remote.close()

    abort = close


class ReadPipe(Pipe):
    """A connection whose client reads everything at once."""

    def get_write_buffer_size(self) -> int:
        return 0

    def set_protocol(self, protocol: Any) -> None:
        self._protocol = protocol

    def receive(self, data: bytes) -> None:
        self._protocol.data_received(data)


def attach(link: asyncio.Protocol, data: bytes) -> Pipe:
    """Connect ``link`` to a remote side that sends ``data`` and then goes silent."""
    pipe = Pipe(link)
    link.connection_made(pipe)
    link.data_received(data)
    pipe.writes.clear()
    return pipe


class VirtualServer(Service):
    """A "grpc" or "tcp" server with in-memory connections and low memory limits."""

    def __init__(self, kind: str, *methods: Method, **settings: Any) -> None:
        super().__init__(*methods)
        options = ServeOptions(urls=(), **settings)
        self.impl: LinkServer[Any]
        self._make_client: Callable[[], Any]
        if kind == "grpc":
            self.impl = GrpcServer(self.table, connection_limits(options))
            limits = Limits(message_bytes_max=2 * BACKLOG_BYTES)
            self._make_client = partial(grpc_client.ClientLink, ADDRESS, limits)
        else:
            self.impl = TcpServer(self.table, options)
            self._make_client = partial(tcp_client.ClientLink, "x", ChannelOptions())
        self.backlog = self.impl.backlog = Backlog(self.impl.loop.time, BACKLOG_BYTES)
        self.impl.partial_requests = Backlog(
            self.impl.loop.time, BACKLOG_BYTES, is_input=True
        )

    async def connect(self, *, reads: bool = True) -> Any:
        """Return a new client connection."""
        client, server = self._make_client(), self.impl.make_link()
        client_end, server_end = Pipe(client), Pipe(server)
        client_end.remote, server_end.remote = server_end, client_end if reads else None
        server.connection_made(server_end)
        client.connection_made(client_end)
        await asyncio.sleep(0.001)
        return client

    async def call_and_stall(self, path: str, size: int = 0) -> Pipe:
        """Start a call from a client that never reads. Return the server's end."""
        client = await self.connect(reads=False)
        client.start(path, b"%d" % size, {})
        await asyncio.sleep(0.001)
        return cast(Pipe, client.transport.remote)

    async def fetch(self, size: int) -> None:
        """Request ``size`` bytes on a new connection. Raises: ApiError."""
        client = await self.connect()
        assert len(await client.call(SIZED, b"%d" % size)) == size
