"""Clients that never read large responses, over real sockets with and without TLS."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import hpack
import pytest

from revstore.errors import STOPPED
from revstore.interfaces.transport import Call
from revstore_conformance.transport.server import expect_failure, unary, until
from revstore_http2.codes import INITIAL_WINDOW, PREFACE, WINDOW_MAX, FrameType, Setting
from revstore_net.response_room import Claim
from revstore_net.unread_responses import TOO_SLOW, Backlog
from revstore_tcp import framing
from tests.support.http2.wire import (
    END,
    END_HEADERS,
    call_fields,
    data,
    frame,
    message,
    settings,
    window,
)
from tests.support.tls.authority import Authority
from tests.transports.support import (
    SIZED,
    LocalServer,
    all_servers,
    assert_echoes,
    grpc_and_tcp,
    open_socket,
)
from tests.transports.tcp_support import HELLO, open_record

RESPONSE_BYTES = 20_000_000
"""Larger than the kernel's socket buffers."""
BYTES_MAX = 3 * RESPONSE_BYTES
CLIENTS = 10


def large_request(kind: str, size: int, window_bytes: int = WINDOW_MAX) -> bytes:
    """Encode a handshake followed by a request for ``size`` bytes."""
    if kind == "tcp":
        return HELLO + framing.frame(open_record(1, SIZED, b"%d" % size))
    head = hpack.Encoder().encode(call_fields(SIZED))
    return (
        PREFACE
        + settings((Setting.INITIAL_WINDOW_SIZE, window_bytes))
        + window(0, WINDOW_MAX - INITIAL_WINDOW)
        + frame(FrameType.HEADERS, END_HEADERS, 1, head)
        + data(1, message(b"%d" % size), END)
    )


@asynccontextmanager
async def stalled_clients(
    server: LocalServer, request: bytes, context: ssl.SSLContext | None = None
) -> AsyncIterator[None]:
    """Send the request from clients that never read; check that memory is freed."""
    async with contextlib.AsyncExitStack() as stack:
        for _ in range(CLIENTS):
            # A small limit makes the reader pause its socket early.
            connection = open_socket(server.url, ssl=context, limit=1000)
            _, writer = await stack.enter_async_context(connection)
            writer.write(request)
        await until(lambda: len(server.sizes) == CLIENTS, "all requests")
        yield
    await until(lambda: server.impl.backlog.total == 0, "an empty backlog")


@grpc_and_tcp
@pytest.mark.parametrize("tls", [False, True], ids=["plain", "tls"])
async def test_unread_responses(ca: Authority, kind: str, tls: bool) -> None:
    """The backlog is bounded and freed on disconnect; other clients are served."""
    context = ca.ssl_context("h2") if tls else None
    request = large_request(kind, RESPONSE_BYTES)
    async with LocalServer(kind, tls=ca.server_tls() if tls else None) as server:
        backlog = server.impl.backlog = Backlog(time.monotonic, BYTES_MAX)
        async with stalled_clients(server, request, context):
            assert RESPONSE_BYTES // 2 < backlog.total <= BYTES_MAX
            await assert_echoes(server.channel(tls=ca.client_tls()))


@all_servers
async def test_claimed_responses_wait_their_turn(kind: str) -> None:
    """A fast reader gets ten times the limit, with every transport."""
    size = 500_000
    totals = []

    def serve(call: Call, _: object) -> None:
        if call.claim_room(size, lambda error: serve(call, error)):
            call.reply(bytes(size))
            totals.append(backlog.total)

    async with LocalServer(kind, unary("/t.S/List", serve)) as server:
        backlog = server.impl.backlog = Backlog(time.monotonic, 2 * size)
        client = server.channel()
        calls = [client.unary("/t.S/List", b"") for _ in range(20)]
        assert set(map(len, await asyncio.gather(*calls))) == {size}
        await until(lambda: backlog.total == 0, "an empty backlog")
        assert backlog.room.claimed == 0
        assert max(totals) <= backlog.room.capacity + size


@all_servers
async def test_waiting_calls_end_with_the_server(kind: str) -> None:
    """They fail at once, instead of using up the grace period."""

    def serve(call: Call, _: object) -> None:
        assert not call.claim_room(100_000, call.fail)

    async with LocalServer(kind, unary("/t.S/List", serve)) as server:
        room = server.impl.backlog.room
        server.impl.backlog.add(room.capacity)
        assert Claim(room, "other").request(100_000, print)
        call = asyncio.ensure_future(server.channel().unary("/t.S/List", b""))
        await until(lambda: room.waiting == 1, "a waiting call")
        await server.impl.drain(5)
        assert await asyncio.gather(call, return_exceptions=True) == [STOPPED]


async def test_unread_responses_with_grpcio() -> None:
    """At the limit, only large responses fail, until the stalled clients disconnect."""
    size = 600_000
    async with LocalServer("grpcio") as server:
        backlog = server.impl.backlog = Backlog(time.monotonic, 5 * size)
        client = server.channel()
        async with stalled_clients(server, large_request("grpcio", size, 0)):
            assert backlog.total == 5 * size
            await assert_echoes(client)
            assert await expect_failure(client.unary(SIZED, b"%d" % size)) == TOO_SLOW
        assert len(await client.unary(SIZED, b"%d" % size)) == size
