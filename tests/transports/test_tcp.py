"""The "tcp" client protocol: flow control, keepalive, draining and hostile clients."""

from __future__ import annotations

import asyncio
import contextlib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from revstore.errors import ApiError, Code
from revstore.interfaces.channel import NotSent
from revstore.interfaces.transport import Stream
from revstore_conformance.transport.server import (
    TIMEOUT_S,
    expect_failure,
    server_stream,
    until,
)
from revstore_net.server import CLIENT_NAME_KEY
from revstore_tcp.framing import MAGIC, RecordType, frame, record
from revstore_tcp.limits import MESSAGE_COST, STREAM_WINDOW
from revstore_tcp.messages import GoAway, Hello, Role, read_goaway, write_credit
from tests.transports.support import (
    ECHO,
    PARK,
    SIZED,
    STREAM,
    LocalServer,
    Recorder,
    assert_echoes,
    exchange,
    stable_length,
)
from tests.transports.tcp_support import (
    HELLO,
    RawConnection,
    greeting,
    open_record,
    raw,
)
from tests.transports.virtual import VirtualServer, attach


@pytest.fixture
def server() -> LocalServer:
    return LocalServer("tcp")


async def open_stream(server: LocalServer, client: RawConnection) -> Stream:
    """Open stream 1 and return its server side."""
    client.send(open_record(1, STREAM))
    await until(lambda: bool(server.recorders), "the stream")
    return server.recorders[0].stream


@pytest.mark.slow
async def test_unread_responses_pause_reading(server: LocalServer) -> None:
    """A client that never reads is paused before its responses exhaust memory.

    Other clients are unaffected, and no response is lost.
    """
    count = 2000
    async with raw(server.url) as client:
        for stream in range(1, count + 1):
            client.send(open_record(stream, SIZED, b"100000"))
        assert await stable_length(server.sizes) < 200
        await assert_echoes(server.channel())
        for _ in range(2 * count):  # Each response has two parts.
            await client.expect(RecordType.END)
        assert len(server.sizes) == count


async def test_credit_is_enforced(server: LocalServer) -> None:
    """Sending without credit closes only the offending connection."""
    other = server.channel()
    await assert_echoes(other)
    async with raw(server.url) as client:
        stream = await open_stream(server, client)
        # The second response waits for credit, so our messages stay in the inbox.
        stream.send(bytes(1_500_000))
        stream.send(bytes(1_500_000))
        for _ in range(2 + STREAM_WINDOW // 60_000):
            client.send(record(RecordType.MESSAGE, 1, bytes(60_000)))
        assert "without credit" in await client.expect_goaway()
    await assert_echoes(other)


async def test_server_respects_client_credit(server: LocalServer) -> None:
    """A stream stops when its credit runs out and resumes when more is granted."""
    allowed = 1 + STREAM_WINDOW // (10_000 + MESSAGE_COST)
    async with raw(server.url) as client:
        stream = await open_stream(server, client)
        for batch, expected in ((20, 20), (60, allowed - 20)):
            for _ in range(batch):
                stream.send(bytes(10_000))
            for _ in range(expected):
                await client.expect(RecordType.MESSAGE)
        stream.finish()
        client.send(open_record(2, ECHO, b"x"))
        assert await client.expect_end() == b"x"
        assert not client.records
        client.send(record(RecordType.CREDIT, 1, write_credit(1_000_000)))
        for _ in range(80 - allowed):
            await client.expect(RecordType.MESSAGE)
        assert await client.expect_end() == b""


async def test_large_responses_are_interleaved(server: LocalServer) -> None:
    """Two large responses are sent round-robin, so neither blocks the other."""
    async with raw(server.url) as client:
        client.send(*(open_record(stream, SIZED, b"1000000") for stream in (1, 2)))
        order = [(await client.next_record(RecordType.END))[2] for _ in range(32)]
        assert order == [1, 2] * 16


async def test_call_limit() -> None:
    """The server rejects calls over the concurrency limit."""
    server = LocalServer("tcp", concurrent_streams_max=3)
    async with server, raw(server.url) as client:
        client.send(*(open_record(stream, PARK, b"") for stream in range(1, 5)))
        assert (await client.expect_end()).code == Code.RESOURCE_EXHAUSTED


@pytest.mark.parametrize(
    "data",
    [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        bytes(300),
        MAGIC + bytes(8),
        MAGIC + frame(b"no record"),
        MAGIC + frame(record(RecordType.PING, 0)),
        MAGIC + frame(record(RecordType.HELLO, 0, b"short")),
        greeting(Hello(Role.MEMBER)),
        HELLO + b"\xff" * 8,
        HELLO + frame(record(RecordType.OPEN, 1, b"")),
        HELLO + frame(record(RecordType.OPEN, 1, b"\0\0\0\0\xff\xff\xff\xff")),
        HELLO + frame(record(RecordType.MESSAGE, 5, b"x")),
        HELLO + frame(record(RecordType.CREDIT, 5, b"")),
        HELLO + frame(record(RecordType.OPEN, 1, b"\0\0", 1)),
    ],
)
async def test_protocol_error(server: LocalServer, data: bytes) -> None:
    """Invalid input gets a GOAWAY with a reason; other connections are unaffected."""
    other = server.channel()
    await assert_echoes(other)
    async with raw(server.url, data) as client:
        assert await client.expect_goaway()
    await assert_echoes(other)


@settings(max_examples=25)
@given(st.lists(st.binary(max_size=80), min_size=1, max_size=5))
def test_garbage_does_not_affect_others(inputs: list[bytes]) -> None:
    """Random bytes, framed or not, neither break the server nor leak connections."""

    async def check() -> None:
        async with LocalServer("tcp") as server:
            for data in inputs:
                framed = frame(data) if data else b""
                with contextlib.suppress(ConnectionError):
                    await exchange(server.url, HELLO + framed + data, eof=True)
            await assert_echoes(server.channel())
            await until(lambda: len(server.impl.links) == 1, "the disconnects")

    asyncio.run(check())


async def test_call_without_message() -> None:
    """A call that is missing its request fails without closing the connection."""
    method = server_stream("/t.S/Out", Recorder)
    async with LocalServer("tcp", method) as server, raw(server.url) as client:
        for stream, path in enumerate((ECHO, method.path), 1):
            client.send(open_record(stream, path))
            assert (await client.expect_end()).code == Code.INTERNAL


async def test_reserved_metadata_is_dropped(server: LocalServer) -> None:
    """A client cannot spoof a certificate identity through metadata."""
    await server.channel().bidi_stream(STREAM, {CLIENT_NAME_KEY: "root", "Other": "1"})
    await until(lambda: bool(server.recorders), "the stream")
    assert server.recorders[0].stream.metadata() == {"other": "1"}


@pytest.mark.parametrize("size", [40_000, 65_536])
async def test_oversized_metadata(server: LocalServer, size: int) -> None:
    """Oversized metadata fails on the client with a descriptive error."""
    error = await expect_failure(server.channel().unary(ECHO, b"", {"a": "b" * size}))
    assert error.code == Code.RESOURCE_EXHAUSTED
    assert "metadata" in error.message


async def test_connection_refused(server: LocalServer) -> None:
    """Calling a closed port fails with an error that includes the URL."""
    await server.impl.drain(0)
    with pytest.raises(NotSent, match=server.url):
        await assert_echoes(server.channel())


async def test_drain_lets_running_call_finish(server: LocalServer) -> None:
    """Running calls finish within the grace period; new ones are rejected."""
    async with raw(server.url) as other:
        await other.expect(RecordType.WELCOME)
        response = asyncio.create_task(server.channel().unary(PARK, b""))
        await server.wait_parked()
        drain = asyncio.create_task(server.impl.drain(TIMEOUT_S))
        goaway = read_goaway(await other.expect(RecordType.GOAWAY))
        assert goaway == (GoAway.DRAIN, "etcdserver: server stopped")
        other.send(open_record(1, PARK, b""))
        assert await other.expect_end() == ApiError(14, "etcdserver: server stopped")
        server.parked[0].reply(bytes(3_000_000))
        assert len(await response) == 3_000_000
        await drain


async def test_pings() -> None:
    """Pings are echoed; too many close the connection, as in gRPC."""
    server = LocalServer("tcp", keepalive_min_time_s=1000.0)
    async with server, raw(server.url) as client:
        client.send(record(RecordType.PING, 0, b"12345678"))
        assert await client.expect(RecordType.PONG) == b"12345678"
        client.send(3 * record(RecordType.PING, 0))
        assert await client.expect_goaway(GoAway.PINGS) == "too_many_pings"


@pytest.mark.usefixtures("virtual_time")
async def test_server_keepalive() -> None:
    """The server pings idle clients and drops only those that do not respond."""
    server = VirtualServer("tcp", keepalive_interval_s=10.0)
    healthy = await server.connect()
    silent = attach(server.impl.make_link(), HELLO)
    await asyncio.sleep(100.0)
    assert [data for _, data in silent.writes] == [frame(record(RecordType.PING, 0))]
    assert silent.is_closing()
    assert len(server.impl.links) == 1
    assert await healthy.call(ECHO, b"x") == b"x"


async def test_client_keepalive(server: LocalServer) -> None:
    """Keepalive lets a client detect an unresponsive server."""
    client = server.channel(keepalive_s=0.01, keepalive_timeout_s=0.05)
    call = asyncio.ensure_future(client.unary(PARK, b""))
    await server.wait_parked()
    for link in server.impl.links:
        link.transport.pause_reading()
    error = await expect_failure(call)
    assert error.code == Code.UNAVAILABLE
    assert "not responding to pings" in error.message
