"""A server without sockets, for tests that run in virtual time."""

from __future__ import annotations

import asyncio
from typing import Any

from tests.transports.virtual import Stuck, join, join_stuck

from revstore.interfaces.transport import ServeOptions
from revstore_conformance.transport.clients import make_table
from revstore_grpc import server as grpc_server
from revstore_grpc.client import ClientLink as GrpcClientLink
from revstore_http2.limits import Limits
from revstore_net.backlog import Backlog
from revstore_tcp import server as tcp_server
from revstore_tcp.client import ClientLink as TcpClientLink

OPTIONS = ServeOptions(urls=())
BYTES_MAX = 4_000_000
RESPONSE_BYTES = 600_000
HUGE_BYTES = 6_000_000


LIMITS = Limits(message_bytes_max=HUGE_BYTES)


class Server:
    """A "grpc" or "tcp" server with in-memory client connections."""

    def __init__(self, kind: str, *methods: Any) -> None:
        self.kind = kind
        self.loop = asyncio.get_running_loop()
        table, time = make_table(*methods), self.loop.time
        self.serving: Any
        if kind == "grpc":
            limits = grpc_server.limits_of(OPTIONS)
            self.serving = grpc_server.Serving(table, limits, None, time)
        else:
            self.serving = tcp_server.Serving(table, OPTIONS, time)
        self.backlog = self.serving.backlog = Backlog(time, BYTES_MAX)
        self.unfinished = self.serving.unfinished = Backlog(time, BYTES_MAX)

    def connect(self) -> Any:
        """Connect a well-behaved client."""
        client, server = self._ends()
        join(self.loop, client, server)
        return client

    def _ends(self) -> tuple[Any, Any]:
        if self.kind == "grpc":
            client: Any = GrpcClientLink(self.loop, "x", "x:1", "http", LIMITS)
            return client, grpc_server.ServerLink(self.loop, self.serving)
        client = TcpClientLink(self.loop, "tcp://x:1", 0, 0, 0)
        return client, tcp_server.ServerLink(self.loop, self.serving)

    async def stuck(self, path: str) -> Stuck:
        """Make a call and never read anything."""
        client, server = self._ends()
        end = join_stuck(self.loop, client, server)
        self.start(client, path, b"")
        await asyncio.sleep(0.001)
        return end

    async def call(self, path: str) -> int:
        """Call on a new connection; return the response size or raise ``ApiError``."""
        client = self.connect()
        if self.kind == "grpc":
            return len(await client.call(path, b""))
        return len(await self.start(client, path, b""))

    def start(self, client: Any, path: str, message: bytes) -> Any:
        if self.kind == "grpc":
            return client.start(path, message, {})
        number = client.open(path, b"", 0, message)
        response = client.unary[number] = self.loop.create_future()
        return response
