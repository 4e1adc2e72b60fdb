"""Plain HTTP on the "grpc" transport's port."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Mapping
from typing import Any

import pytest

from revstore.interfaces.transport import HttpBody, ServeOptions
from revstore_conformance.transport.server import TIMEOUT_S, until
from revstore_grpc.http1 import EVENTS_PER_ITERATION, STALL_TIMEOUT_S
from revstore_grpc.limits import HTTP_HEAD_BYTES_MAX, JSON_EXPANSION
from revstore_grpc.server import GrpcServer, ServerLink
from revstore_http2.limits import Limits
from revstore_member.api.http import HttpCall, HttpRoutes
from tests.support.tls.authority import Authority
from tests.transports.support import LocalServer, assert_echoes, exchange, open_socket
from tests.transports.virtual import Pipe, attach

POST = b"POST / HTTP/1.1\r\nhost: test\r\n"
CHUNKED = POST + b"transfer-encoding: chunked\r\n"


def serve_http(routes: Mapping[str, Any], **options: Any) -> LocalServer:
    http = HttpRoutes()
    for path, function in routes.items():
        http.register(path, function)
    return LocalServer("grpc", http=http, **options)


def get(path: str, *headers: str, method: str = "GET") -> bytes:
    """Build a request with ``connection: close``."""
    lines = [f"{method} {path} HTTP/1.1", "host: test", *headers]
    return "\r\n".join([*lines, "connection: close", "", ""]).encode()


async def exchange_bytewise(url: str, request: bytes) -> bytes:
    return await exchange(url, *(bytes([byte]) for byte in request))


async def test_unknown_paths() -> None:
    """An unregistered path returns etcd's 404 page; HEAD gets no body."""
    async with serve_http({}) as server:
        response = await exchange(server.url, get("/none"))
        assert response.startswith(b"HTTP/1.1 404 Not Found\r\n")
        assert response.endswith(b"404 page not found\n")
        response = await exchange(server.url, get("/none", method="HEAD"))
        assert response.endswith(b"\r\n\r\n")
        assert b"content-length: 0" not in response


async def test_plain_http_disabled() -> None:
    """A server without routes closes HTTP/1.1 connections."""
    async with LocalServer("grpc") as server:
        assert await exchange(server.url, get("/")) == b""


async def test_registered_paths() -> None:
    """A handler serves an exact path or a prefix; an exception becomes a 500."""
    parked: list[HttpCall] = []

    def explode(call: HttpCall) -> None:
        raise ValueError("a bug")

    routes = {
        "/echo": lambda call: call.text(200, f"{call.method} {call.body.decode()}"),
        "/prefix/": lambda call: call.text(200, f"{call.path} {dict(call.query)}"),
        "/explode": explode,
        "/later": parked.append,
    }
    async with serve_http(routes) as server:
        request = get("/echo", "content-length: 2", method="POST") + b"hi"
        assert (await exchange(server.url, request)).endswith(b"\r\n\r\nPOST hi")
        response = await exchange(server.url, get("/prefix/a/b?x=1"))
        assert response.endswith(b"/prefix/a/b {'x': ['1']}")
        response = await exchange(server.url, get("/explode"))
        assert response.startswith(b"HTTP/1.1 500 ")
        assert b"a bug" not in response
        pending = asyncio.create_task(exchange(server.url, get("/later")))
        await until(lambda: bool(parked), "the request")
        parked[0].text(200, "now")
        parked[0].text(200, "twice")
        assert (await pending).endswith(b"\r\n\r\nnow")


async def test_pipelined_requests() -> None:
    """Pipelined requests are served in order, however the input is split."""
    routes = {"/": lambda call: call.text(200, call.path)}
    requests = (
        b"GET /1 HTTP/1.1\r\nhost: t\r\n\r\nGET /2 HTTP/1.1\r\nhost: t\r\n\r\n"
        + get("/3")
    )
    async with serve_http(routes) as server:
        responses = await exchange(server.url, requests)
        assert (
            responses.index(b"\n/1")
            < responses.index(b"\n/2")
            < responses.index(b"\n/3")
        )
        assert await exchange_bytewise(server.url, requests) == responses


async def test_drain_waits_for_response() -> None:
    """A response that is pending when draining starts still reaches the client."""
    parked: list[HttpCall] = []
    async with serve_http({"/": parked.append}) as server:
        request = b"GET / HTTP/1.1\r\nhost: t\r\n\r\n"
        pending = asyncio.create_task(exchange(server.url, request))
        await until(lambda: bool(parked), "the request")
        drain = asyncio.create_task(server.impl.drain(TIMEOUT_S))
        await asyncio.sleep(0)
        parked[0].text(200, "done")
        assert (await pending).endswith(b"done")
        await drain


async def test_chunked_bodies() -> None:
    """Pipelined chunked bodies are reassembled, however the input is split."""
    routes = {"/": lambda call: call.text(200, f"<{call.body.decode()}>")}
    chunks = b"\r\n3\r\nabc\r\nA;x=y\r\n0123456789\r\n0\r\n"
    requests = CHUNKED + chunks + b"\r\n" + CHUNKED + chunks + b"trailer: x\r\n\r\n"
    requests += get("/")
    async with serve_http(routes) as server:
        responses = await exchange(server.url, requests)
        assert responses.count(b"<abc0123456789>") == 2
        assert responses.endswith(b"<>")
        assert await exchange_bytewise(server.url, requests) == responses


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
        (CHUNKED + b"transfer-encoding: identity\r\n\r\n", 501),
        (POST + b"transfer-encoding: \x0bchunked\r\n\r\n0\r\n\r\n", 400),
        (POST + b"transfer-encoding : chunked\r\n\r\n0\r\n\r\n", 400),
        (POST + b"x: 1\rcontent-length: 5\r\n\r\n", 400),
        (POST + b"x\x00: 1\r\n\r\n", 400),
        (POST + b"host: other\r\n\r\n", 400),
        (CHUNKED + b"\r\n1;x\ny\r\na\r\n0\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\n\r\n", 400),
        (b"CONNECT / HTTP/1.1\r\nhost: test\r\n\r\n", 501),
        (POST + b"x: " + b"x" * HTTP_HEAD_BYTES_MAX + b"\r\n\r\n", 431),
        (CHUNKED + b"content-length: 3\r\n\r\n", 400),
        (POST + b"transfer-encoding: gzip, chunked\r\n\r\n", 501),
        (b"POST / HTTP/1.0\r\ntransfer-encoding: chunked\r\n\r\n", 501),
        (POST + b"content-length: -1\r\n\r\n", 400),
        (POST + b"content-length: 1\r\ncontent-length: 2\r\n\r\n", 400),
        (
            POST
            + b"content-length: %d\r\n\r\n"
            % (JSON_EXPANSION * ServeOptions([]).request_bytes_max + 1),
            413,
        ),
        (b"GET / HTTP/1.1\r\nx: " + b"x" * HTTP_HEAD_BYTES_MAX, 431),
    ],
    ids=lambda value: repr(value)[-50:],
)
async def test_bad_requests(request_bytes: bytes, status: int) -> None:
    """A malformed request gets an error and closes only its own connection."""
    async with serve_http({}) as server:
        response = await exchange(server.url, request_bytes)
        assert response.startswith(b"HTTP/1.1 %d " % status), response
        assert b"connection: close" in response.lower()
        await assert_echoes(server.channel())


@pytest.mark.parametrize("offered", [["h2"], ["http/1.1"], ["h2", "http/1.1"], []])
async def test_alpn(ca: Authority, offered: list[str]) -> None:
    """ALPN picks an offered protocol, preferring HTTP/2; HTTP/1.1 always works."""
    routes = {"/": lambda call: call.text(200, "hello")}
    async with (
        serve_http(routes, tls=ca.server_tls()) as server,
        open_socket(server.url, ssl=ca.ssl_context(*offered)) as (reader, writer),
    ):
        selected = writer.get_extra_info("ssl_object").selected_alpn_protocol()
        assert selected == (offered[0] if offered else None)
        writer.write(get("/"))
        assert (await reader.read()).startswith(b"HTTP/1.1 200 ")


@pytest.mark.usefixtures("virtual_time")
async def test_unread_response_pauses_pipelined_requests() -> None:
    """A client that pipelines requests but never reads cannot exhaust memory."""
    http = HttpRoutes()
    served: list[None] = []
    http.register("/", lambda call: served.append(call.text(200, "x" * 1_000_000)))
    link = GrpcServer({}, Limits(plain_http=True), http).make_link()
    pipe = attach(link, b"GET / HTTP/1.1\r\nhost: t\r\n\r\n" * 10)
    await asyncio.sleep(1.0)
    assert len(pipe.writes) == 0
    link.resume_writing()
    await asyncio.sleep(1.0)
    assert link.server.backlog.total < 1_000_000
    assert len(served) == 1
    while len(served) == 1:
        pipe.writes.clear()
        link.resume_writing()
        await asyncio.sleep(1.0)
    assert len(served) == 2


def echo_link(body_bytes_max: int = 100_000) -> ServerLink:
    """Return a connection that responds with the request's path and body."""
    http = HttpRoutes()
    http.register("/", lambda call: call.text(200, f"<{call.path} {call.body!r}>"))
    http.register("/large", lambda call: call.text(200, "x" * 1_000_000))
    http.register("/odd", lambda call: call.respond(499, {"x": "\u00e9\r\ny: 1"}, b""))
    limits = Limits(plain_http=True, body_bytes_max=body_bytes_max)
    return GrpcServer({}, limits, http).make_link()


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize(
    ("request_bytes", "expected"),
    [
        (POST + b"x: 1\ncontent-length: 2\r\n\r\nhi", b"</ b'hi'>"),
        (b"GET http://test/a?b HTTP/1.1\r\nhost: test\r\n\r\n", b"</a b''>"),
        (b"GET /a HTTP/1.0\r\n\r\n", b"</a b''>"),
        (get("/a", "upgrade: h2c"), b"</a b''>"),
        (POST + b"expect: 100-continue\r\ncontent-length: 1\r\n\r\n", b" 100 Continue"),
        (CHUNKED + b"\r\n" + b"1\r\nx\r\n" * 500 + b"0\r\n\r\n", b"x" * 500),
        (CHUNKED + b"\r\n7fffffff\r\n" + bytes(100_001), b" 413 "),
        (get("/odd"), b" 499 \r\nx: \xc3\xa9 y: 1\r\n"),
    ],
    ids=lambda value: repr(value)[-40:],
)
async def test_unusual_requests(request_bytes: bytes, expected: bytes) -> None:
    """Unusual but unambiguous messages are framed as a proxy would frame them."""
    link = echo_link()
    pipe = Pipe(link)
    link.connection_made(pipe)
    link.data_received(request_bytes)
    await asyncio.sleep(1.0)
    assert len(pipe.writes) == 1
    assert expected in pipe.writes[0][1]


class Lines(HttpBody):
    """A streamed body that the test fills."""

    def __init__(self) -> None:
        self.lines: deque[bytes] = deque()

    def start(self, wake) -> None:
        self.wake = wake

    def take(self) -> bytes:
        return self.lines.popleft() if self.lines else b""

    def close(self) -> None:
        self.lines.clear()


@pytest.mark.usefixtures("virtual_time")
async def test_chunks_of_one_iteration_share_a_write() -> None:
    """Each line stays a chunk of its own, for clients that parse chunk by chunk."""
    body, http = Lines(), HttpRoutes()
    http.register("/", lambda call: call.respond(200, {}, body))
    pipe = attach(GrpcServer({}, Limits(plain_http=True), http).make_link(), get("/"))
    lines = [b"%03d\n" % number for number in range(500)]
    for line in lines:
        body.lines.append(line)
        body.wake()
    await asyncio.sleep(0)
    ((_, written),) = pipe.writes
    assert written == b"".join(b"4\r\n%b\r\n" % line for line in lines)


@pytest.mark.usefixtures("virtual_time")
async def test_tiny_chunks_are_parsed_in_steps() -> None:
    """Other callbacks run while a body of many chunks is parsed."""
    pipe = attach(echo_link(), CHUNKED + b"\r\n" + b"1\r\nx\r\n" * 2000 + b"0\r\n\r\n")
    iterations = 0
    while not pipe.writes:
        iterations += 1
        await asyncio.sleep(0)
    assert iterations >= 2000 // EVENTS_PER_ITERATION


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("header", [b"", b"connection: close\r\n"])
async def test_client_that_stops_reading(header: bytes) -> None:
    """An unread response counts as backlog, and is dropped once reading stops."""
    link = echo_link()
    pipe = Pipe(link)
    pipe.close = lambda: None  # A real socket stays open until its output is sent.
    link.connection_made(pipe)
    link.data_received(b"GET /large HTTP/1.1\r\nhost: t\r\n" + header + b"\r\n")
    assert link.server.backlog.total > 1_000_000
    await asyncio.sleep(1)
    pipe.writes[0] = 0.0, pipe.writes[0][1][1000:]  # The client reads a little.
    await link.closed
    assert link.loop.time() == 2 * STALL_TIMEOUT_S
    assert link.server.backlog.total == 0
