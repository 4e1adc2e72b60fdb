"""Idle HTTP/1.1 connections stay open until their descriptors are needed."""

from __future__ import annotations

import asyncio
import fcntl
import os
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from random import Random
from typing import Any
from urllib.parse import urlsplit

import pytest
import uvloop

from revstore_conformance.transport.server import TIMEOUT_S, until
from revstore_grpc.http1 import STALL_TIMEOUT_S, WRITE_BYTES
from revstore_grpc.server import GrpcServer
from revstore_http2.limits import Limits
from revstore_member.api.http import HttpCall, HttpRoutes
from revstore_net.idle_connections import SilentConnection, idle_connections
from tests.support.tls.authority import Authority
from tests.transports.support import LocalServer, exchange, open_socket
from tests.transports.virtual import ReadPipe

REQUEST = b"POST / HTTP/1.1\r\nhost: t\r\ncontent-length: 2\r\n\r\nhi"
LARGE_BYTES = 40_000_000
LONG_S = 2.5 * STALL_TIMEOUT_S
ROOM = 6
"""The number of connections that the descriptor limit allows."""

both_loops = pytest.mark.parametrize("loop_factory", [None, uvloop.new_event_loop])


def make_routes(parked: list[HttpCall]) -> HttpRoutes:
    http = HttpRoutes()
    http.register("/", lambda call: call.text(200, "done"))
    http.register("/large", lambda call: call.respond(200, {}, bytes(LARGE_BYTES)))
    http.register("/park", parked.append)
    return http


def connect() -> ReadPipe:
    server = GrpcServer({}, Limits(plain_http=True), make_routes([]))
    connection = SilentConnection(server.make_link, set())
    pipe = ReadPipe(connection)
    connection.connection_made(pipe)
    return pipe


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("pause_s", [10, STALL_TIMEOUT_S, LONG_S])
async def test_no_timeout_between_requests(pause_s: float) -> None:
    """A client may wait any time before its first request, and before later ones."""
    pipe = connect()
    for number in range(1, 3):
        await asyncio.sleep(pause_s)
        assert (pipe.is_closing(), len(idle_connections())) == (False, 1)
        pipe.receive(REQUEST)
        assert len(pipe.writes) == number
    pipe.close()
    await asyncio.sleep(1)
    assert not idle_connections()


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("earlier", ["nothing", "a request", "a pipelined request"])
@pytest.mark.parametrize("sent", [2, 20, len(REQUEST) - 4])
async def test_request_must_finish_in_time(earlier: str, sent: int) -> None:
    """The timeout starts at a request's first byte, and later bytes do not extend it."""
    pipe = connect()
    if earlier == "a request":
        pipe.receive(REQUEST)
    await asyncio.sleep(LONG_S)
    pipe.receive(REQUEST * (earlier == "a pipelined request") + REQUEST[:sent])
    await asyncio.sleep(STALL_TIMEOUT_S - 1)
    pipe.receive(REQUEST[sent : sent + 1])
    assert (pipe.is_closing(), len(idle_connections())) == (False, 0)
    await asyncio.sleep(2)
    assert pipe.is_closing()


class Client:
    """A connection on a socket that existed before the limit was set."""

    def __init__(self, reader: Any, writer: Any) -> None:
        self.reader = reader
        self.writer = writer

    async def is_served(self) -> bool:
        self.writer.write(REQUEST)
        try:
            await asyncio.wait_for(self.reader.readuntil(b"done"), TIMEOUT_S)
        except (asyncio.IncompleteReadError, ConnectionError):
            return False
        return True


def open_descriptors() -> set[int]:
    """Return the process's descriptors, without the one that lists them."""
    listed = map(int, os.listdir("/dev/fd"))
    return {number for number in listed if os.path.exists(f"/dev/fd/{number}")}


@pytest.fixture
def spare_sockets() -> Iterator[list[socket.socket]]:
    sockets = [socket.socket() for _ in range(60)]
    yield list(sockets)
    for sock in sockets:
        sock.close()


class CrowdedServers:
    """Two servers with room for ``ROOM`` connections between them."""

    def __init__(self, spare: list[socket.socket], stack: AsyncExitStack) -> None:
        self.parked: list[HttpCall] = []
        self.ports: list[int] = []
        self.ceiling = 0
        self._spare = spare
        self._stack = stack

    async def connect(self, server: int) -> Client:
        """Connect with a copy of a spare socket, above the limit."""
        spare = self._spare.pop()
        spare.connect(("127.0.0.1", self.ports[server]))
        copy = socket.socket(fileno=fcntl.fcntl(spare, fcntl.F_DUPFD, self.ceiling + 9))
        reader, writer = await asyncio.open_connection(sock=copy)
        # This keeps the writer too: since Python 3.11.5, dropping an open one warns.
        self._stack.callback(lambda: writer.transport.abort())
        return Client(reader, writer)


@asynccontextmanager
async def crowded(spare: list[socket.socket]) -> AsyncIterator[CrowdedServers]:
    async with AsyncExitStack() as stack:
        servers = CrowdedServers(spare, stack)
        listeners = []
        for _ in range(2):
            server = LocalServer("grpc", http=make_routes(servers.parked))
            await stack.enter_async_context(server)
            servers.ports.append(urlsplit(server.url).port)
            listeners.append(server.impl._listener)
        # uvloop opens a descriptor of its own with the first connection.
        await exchange(server.url, b"GET / HTTP/1.0\r\n\r\n")
        await until(lambda: not server.impl.links, "the end of the connection")
        used = open_descriptors()
        free = [number for number in range(max(used) + ROOM + 2) if number not in used]
        servers.ceiling = free[ROOM]
        for listener in listeners:
            listener._fd_limit = servers.ceiling
        yield servers


def run(loop_factory: Any, check: Any) -> None:
    with asyncio.Runner(loop_factory=loop_factory) as runner:
        runner.run(check)


@both_loops
@pytest.mark.parametrize("seed", range(2))
def test_longest_idle_makes_room(
    spare_sockets: list[socket.socket], loop_factory: Any, seed: int
) -> None:
    """At the limit, each new connection replaces the longest idle one of any listener."""
    random = Random(seed)

    async def check() -> None:
        async with crowded(spare_sockets) as servers:
            idle: list[Client] = []
            for _ in range(30):
                client = await servers.connect(random.randrange(2))
                if len(idle) == ROOM:
                    assert await asyncio.wait_for(idle.pop(0).reader.read(), 10) == b""
                idle.append(client)
                await until(lambda: len(idle_connections()) == len(idle), "admission")
                # Clients that are never chosen stay silent.
                idle.append(idle.pop(random.randrange(len(idle))))
                assert await idle[-1].is_served()
                await until(lambda: len(idle_connections()) == len(idle), "idleness")
                assert servers.ceiling not in open_descriptors()

    run(loop_factory, check())


@both_loops
def test_busy_connections_are_kept(
    spare_sockets: list[socket.socket], loop_factory: Any
) -> None:
    """Without an idle connection to replace, the new one is rejected."""

    async def check() -> None:
        async with crowded(spare_sockets) as servers:
            clients = [await servers.connect(0) for _ in range(ROOM)]
            for client in clients:
                client.writer.write(REQUEST.replace(b"/ ", b"/park "))
            await until(lambda: len(servers.parked) == ROOM, "the requests")
            assert not await (await servers.connect(1)).is_served()
            for call in servers.parked:
                call.text(200, "done")
            for client in clients:
                await client.reader.readuntil(b"done")
            await until(lambda: len(idle_connections()) == ROOM, "idleness")
            assert await (await servers.connect(1)).is_served()

    run(loop_factory, check())


@both_loops
@pytest.mark.slow
def test_unread_tls_response_is_not_idle(ca: Authority, loop_factory: Any) -> None:
    """A response that waits behind TLS counts as backlog until it has been read."""

    async def check() -> None:
        async with (
            LocalServer("grpc", http=make_routes([]), tls=ca.server_tls()) as server,
            open_socket(server.url, ssl=ca.ssl_context()) as (reader, writer),
        ):
            writer.write(REQUEST.replace(b"/ ", b"/large "))
            await reader.readuntil(b"\r\n\r\n")
            await reader.readexactly(8 * WRITE_BYTES)
            assert server.impl.backlog.total > LARGE_BYTES / 2
            assert not idle_connections()
            await reader.readexactly(LARGE_BYTES - 8 * WRITE_BYTES)
            assert server.impl.backlog.total == 0
            assert await Client(reader, writer).is_served()
            await until(lambda: len(idle_connections()) == 1, "idleness")

    run(loop_factory, check())


async def test_drain_closes_silent_connections() -> None:
    """A connection that has sent nothing does not outlive its server."""
    async with (
        LocalServer("grpc", http=make_routes([])) as server,
        open_socket(server.url) as (reader, _),
    ):
        await until(lambda: len(idle_connections()) == 1, "the connection")
        await server.impl.drain(TIMEOUT_S)
        assert await reader.read() == b""
        assert not idle_connections()
