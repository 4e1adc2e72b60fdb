"""Plain HTTP on the "grpc" transport's port."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from tests.transports.grpc_support import exchange, get, server_port
from tests.transports.grpc_support import serving_grpc as serving

from revstore.api.http import HttpCall, HttpRoutes
from revstore.interfaces.transport import ServeOptions
from revstore_conformance.transport.clients import TIMEOUT_S, until
from revstore_grpc.client import GrpcChannel
from revstore_grpc.http1 import Http1
from revstore_grpc.limits import HTTP_HEAD_BYTES_MAX, JSON_GROWTH
from revstore_grpc.transport import GrpcServer

CHUNKED = b"POST / HTTP/1.1\r\ntransfer-encoding: chunked\r\n"


async def exchange_bytewise(server: GrpcServer, request: bytes) -> bytes:
    """Like ``exchange``, but send one byte at a time."""
    reader, writer = await asyncio.open_connection("127.0.0.1", server_port(server))
    for byte in request:
        writer.write(bytes((byte,)))
        await writer.drain()
        await asyncio.sleep(0)
    response = await asyncio.wait_for(reader.read(), TIMEOUT_S)
    writer.close()
    await writer.wait_closed()
    return response


async def test_unknown_paths() -> None:
    """An unregistered path returns etcd's 404 page; HEAD gets no body."""
    async with serving() as server:
        response = await exchange(server, get("/none"))
        assert response.startswith(b"HTTP/1.1 404 Not Found\r\n")
        assert response.endswith(b"404 page not found\n")
        response = await exchange(server, get("/none", method="HEAD"))
        assert response.endswith(b"\r\n\r\n")
        assert b"content-length: 0" not in response


async def test_connections_without_plain_http() -> None:
    """A server without routes closes HTTP/1.1 connections."""
    async with serving(http=None) as server:
        assert await exchange(server, get("/")) == b""


async def test_registered_paths() -> None:
    """A handler serves an exact path or a prefix; an exception becomes a 500."""
    parked: list[HttpCall] = []

    def explode(call: HttpCall) -> None:
        raise ValueError("a bug")

    routes = {
        "/echo": lambda call: call.text(200, f"{call.method} {call.body.decode()}"),
        "/below/": lambda call: call.text(200, f"{call.path} {dict(call.query)}"),
        "/explode": explode,
        "/later": parked.append,
    }
    async with serving(routes=routes) as server:
        request = get("/echo", "content-length: 2", method="POST") + b"hi"
        assert (await exchange(server, request)).endswith(b"\r\n\r\nPOST hi")
        response = await exchange(server, get("/below/a/b?x=1"))
        assert response.endswith(b"/below/a/b {'x': ['1']}")
        response = await exchange(server, get("/explode"))
        assert response.startswith(b"HTTP/1.1 500 ")
        assert b"a bug" not in response
        waiting = asyncio.create_task(exchange(server, get("/later")))
        await until(lambda: bool(parked), "the request")
        parked[0].text(200, "now")
        parked[0].text(200, "twice")
        assert (await waiting).endswith(b"\r\n\r\nnow")


async def test_pipelined_requests() -> None:
    """Pipelined requests are served in order, however the input is split."""
    routes = {"/": lambda call: call.text(200, call.path)}
    requests = b"GET /1 HTTP/1.1\r\n\r\nGET /2 HTTP/1.1\r\n\r\n" + get("/3")
    async with serving(routes=routes) as server:
        whole = await exchange(server, requests)
        assert [whole.index(b"/%d" % n) for n in (1, 2, 3)] == sorted(
            whole.index(b"/%d" % n) for n in (1, 2, 3)
        )
        assert await exchange_bytewise(server, requests) == whole


async def test_drain_waits_for_response() -> None:
    """A response that is pending when draining starts still reaches the client."""
    parked: list[HttpCall] = []
    async with serving(routes={"/": parked.append}) as server:
        request = b"GET / HTTP/1.1\r\n\r\n"
        waiting = asyncio.create_task(exchange(server, request))
        await until(lambda: bool(parked), "the request")
        stopping = asyncio.create_task(server.drain(TIMEOUT_S))
        await asyncio.sleep(0)
        parked[0].text(200, "done")
        assert (await waiting).endswith(b"done")
        await stopping


async def test_chunked_bodies() -> None:
    """Pipelined chunked bodies are reassembled, however the input is split."""
    routes = {"/": lambda call: call.text(200, f"<{call.body.decode()}>")}
    chunks = b"\r\n3\r\nabc\r\nA;x=y\r\n0123456789\r\n0\r\n"
    requests = CHUNKED + chunks + b"\r\n" + CHUNKED + chunks + b"trailer: x\r\n\r\n"
    requests += get("/")
    async with serving(routes=routes) as server:
        whole = await exchange(server, requests)
        assert whole.count(b"<abc0123456789>") == 2
        assert whole.endswith(b"<>")
        assert await exchange_bytewise(server, requests) == whole


@pytest.mark.parametrize(
    ("request_bytes", "status"),
    [
        (b"nonsense\r\n\r\n", 400),
        (b"GET / HTTP/2.0\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nno colon\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\n folded: x\r\n\r\n", 400),
        (CHUNKED + b"\r\nx\r\n", 400),
        (CHUNKED + b"\r\n1\r\nabc", 400),
        (CHUNKED + b"\r\n+1\r\na\r\n", 400),
        (CHUNKED + b"\r\n" + b"1" * 10_000, 400),
        (CHUNKED + b"\r\n7fffffff\r\n", 413),
        (CHUNKED + b"transfer-encoding: identity\r\n\r\n", 400),
        (CHUNKED + b"content-length: 3\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\ntransfer-encoding: gzip, chunked\r\n\r\n", 501),
        (b"POST / HTTP/1.0\r\ntransfer-encoding: chunked\r\n\r\n", 501),
        (b"POST / HTTP/1.1\r\ncontent-length: -1\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\n", 400),
        (
            b"POST / HTTP/1.1\r\ncontent-length: %d\r\n\r\n"
            % (JSON_GROWTH * ServeOptions([]).request_bytes_max + 1),
            413,
        ),
        (b"GET / HTTP/1.1\r\nx: " + b"x" * HTTP_HEAD_BYTES_MAX, 431),
    ],
)
async def test_bad_requests(request_bytes: bytes, status: int) -> None:
    """A malformed request gets an error and closes only its own connection."""
    async with serving() as server, GrpcChannel(server.addresses()[0]) as channel:
        response = await exchange(server, request_bytes)
        assert response.startswith(b"HTTP/1.1 %d " % status), response
        assert b"connection: close" in response
        assert await channel.unary("/t.S/Echo", b"x") == b"x"


def test_idle_http_connection_is_closed() -> None:
    """A connection without a complete request times out."""

    class Loop:
        """Records the last timer."""

        def call_later(self, delay: float, function: Any) -> Any:
            self.due = function
            return self

        def cancel(self) -> None:
            self.due = None

    class Transport:
        """Records that it was closed."""

        closed = False

        def close(self) -> None:
            self.closed = True

        def get_extra_info(self, name: str) -> None:
            return None

    loop: Any = Loop()
    transport: Any = Transport()
    http1 = Http1(loop, transport, HttpRoutes())
    http1.receive(b"GET / HT")
    loop.due()
    assert transport.closed
