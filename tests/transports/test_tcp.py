"""The "tcp" client protocol: sizes, flow control, deadlines and hostile clients."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.transports.server_support import ECHO, run
from tests.transports.tcp_support import HELLO, raw, serving

from revstore.errors import ApiError
from revstore.interfaces.transport import Call, Stream, StreamHandler
from revstore_conformance.transport.clients import (
    TIMEOUT_S,
    bidi,
    expect_failure,
    server_stream,
    unary,
    until,
)
from revstore_tcp.calls import CLIENT_NAME_KEY
from revstore_tcp.client import TcpChannel
from revstore_tcp.framing import (
    MAGIC,
    FrameReader,
    RecordType,
    frame,
    record,
    records_of,
)
from revstore_tcp.limits import MESSAGE_COST, STREAM_WINDOW
from revstore_tcp.messages import (
    GoAway,
    Hello,
    Role,
    read_end,
    read_goaway,
    write_hello,
    write_number,
    write_open,
)


async def test_large_messages_round_trip() -> None:
    """Concurrent messages that span many records arrive intact."""
    sizes = [65_520, 65_536, 1_000_000, 3, 1_999_999]
    async with serving() as server, TcpChannel(server.addresses()[0]) as client:
        bodies = [bytes([number]) * size for number, size in enumerate(sizes)]
        calls = [client.unary("/t.S/Echo", body) for body in bodies]
        assert await asyncio.gather(*calls) == bodies


async def test_response_over_client_limit() -> None:
    """The client rejects an oversized response and stays usable."""
    async with (
        serving() as server,
        TcpChannel(server.addresses()[0], answer_bytes_max=100_000) as client,
    ):
        error = await expect_failure(client.unary("/t.S/Echo", bytes(200_000)))
        assert error.code == 8
        assert await client.unary("/t.S/Echo", b"x") == b"x"


async def test_unread_responses_pause_reading() -> None:
    """A client that never reads is paused before its responses exhaust memory.

    Other clients are unaffected, and no response is lost.
    """
    served: list[int] = []

    def respond(call: Call, message: bytes) -> None:
        served.append(1)
        call.reply(bytes(100_000))

    count = 2000
    async with (
        serving(unary("/t.S/Big", respond), ECHO) as server,
        raw(server) as client,
        TcpChannel(server.addresses()[0]) as other,
    ):
        payload = write_open(b"/t.S/Big", b"", 0, b"")
        for number in range(1, count + 1):
            client.send(record(RecordType.OPEN, number, payload, 2))
        quiet, before = 0, -1
        while quiet < 20:
            quiet = quiet + 1 if len(served) == before else 0
            before = len(served)
            assert await other.unary("/t.S/Echo", b"x") == b"x"
            await asyncio.sleep(0.001)
        assert len(served) < 200
        reader = FrameReader()
        ends = 0
        while ends < count:
            data = await asyncio.wait_for(client._reader.read(1 << 20), TIMEOUT_S)
            assert data
            for body in reader.feed(data):
                for kind, flags, _, _ in records_of(body):
                    ends += kind == RecordType.END and not flags & 1
        assert len(served) == count


async def test_credit_is_enforced() -> None:
    """Sending without credit closes only the offending connection."""

    class Hold(StreamHandler):
        def __init__(self, stream: Stream) -> None:
            stream.send(bytes(1_500_000))
            stream.send(bytes(1_500_000))

    async with (
        serving(bidi("/t.S/Hold", Hold), ECHO) as server,
        raw(server) as client,
        TcpChannel(server.addresses()[0]) as other,
    ):
        assert await other.unary("/t.S/Echo", b"x") == b"x"
        head = write_open(b"/t.S/Hold", b"", 0, b"")
        client.send(record(RecordType.OPEN, 1, head))
        # The second response waits for credit, so the messages stay in the inbox.
        for _ in range(2 + STREAM_WINDOW // 60_000):
            client.send(record(RecordType.MESSAGE, 1, bytes(60_000)))
        code, reason = read_goaway(await client.until(RecordType.GOAWAY))
        assert code == GoAway.PROTOCOL
        assert "without credit" in reason
        assert await other.unary("/t.S/Echo", b"y") == b"y"


async def test_server_respects_client_credit() -> None:
    """A stream stops when its credit runs out and resumes when more is granted."""

    class Flood(StreamHandler):
        def __init__(self, stream: Stream) -> None:
            self.stream = stream
            self.send(20)

        def on_message(self, message: bytes) -> None:
            self.send(60)
            self.stream.finish()

        def send(self, count: int) -> None:
            for _ in range(count):
                self.stream.send(bytes(10_000))

    async with (
        serving(bidi("/t.S/Flood", Flood), ECHO) as server,
        raw(server) as client,
    ):
        opening = write_open(b"/t.S/Flood", b"", 0, b"")
        client.send(record(RecordType.OPEN, 1, opening))
        first = 1 + STREAM_WINDOW // (10_000 + MESSAGE_COST)
        for number in range(first):
            await client.until(RecordType.MESSAGE)
            if number == 15:
                client.send(record(RecordType.MESSAGE, 1, b"more"))
        client.send(
            record(RecordType.OPEN, 2, write_open(b"/t.S/Echo", b"", 0, b"x"), 2)
        )
        assert read_end(await client.until(RecordType.END)) == b"x"
        assert not client.records
        client.send(record(RecordType.CREDIT, 1, write_number(1_000_000)))
        for _ in range(80 - first):
            await client.until(RecordType.MESSAGE)
        assert read_end(await client.until(RecordType.END)) == b""


async def test_large_responses_are_interleaved() -> None:
    """Two large responses are sent round-robin, so neither blocks the other."""
    calls: list[Call] = []
    method = unary("/t.S/Park", lambda call, message: calls.append(call))
    async with serving(method) as server, raw(server) as client:
        for number in (1, 2):
            payload = write_open(b"/t.S/Park", b"", 0, b"")
            client.send(record(RecordType.OPEN, number, payload, 2))
        await until(lambda: len(calls) == 2, "both calls")
        for call in calls:
            call.reply(bytes(1_000_000))
        order: list[int] = []
        while len(order) < 32:
            order.append(await client.stream_of(RecordType.END))
        assert order == [1, 2] * 16


async def test_deadline_cancels_the_call() -> None:
    """An expired call is cancelled on the server, and a late response is dropped."""
    calls: list[Call] = []
    method = unary("/t.S/Park", lambda call, message: calls.append(call))
    async with (
        serving(method, ECHO) as server,
        TcpChannel(server.addresses()[0]) as client,
    ):
        error = await expect_failure(client.unary("/t.S/Park", b"", timeout_s=0.05))
        assert error == ApiError(4, "context deadline exceeded")
        await until(lambda: calls[0].cancelled(), "the cancellation")
        calls[0].reply(b"late")
        assert await client.unary("/t.S/Echo", b"x", timeout_s=10) == b"x"


async def test_call_limit() -> None:
    """The client queues calls over the limit; the server rejects any excess."""
    calls: list[Call] = []
    method = unary("/t.S/Park", lambda call, message: calls.append(call))
    async with (
        serving(method, concurrent_streams_max=3) as server,
        TcpChannel(server.addresses()[0]) as client,
        raw(server) as raw_client,
    ):
        tasks = [
            asyncio.ensure_future(client.unary("/t.S/Park", b"")) for _ in range(7)
        ]
        for completed in range(7):
            await until(lambda a=completed: len(calls) > a, "a call")  # type: ignore[misc] # mypy cannot infer a lambda's default
            assert len(calls) - completed <= 3
            calls[completed].reply(b"")
        await asyncio.gather(*tasks)
        for number in range(1, 5):
            payload = write_open(b"/t.S/Park", b"", 0, b"")
            raw_client.send(record(RecordType.OPEN, number, payload, 2))
        error = read_end(await raw_client.until(RecordType.END))
        assert isinstance(error, ApiError)
        assert error.code == 8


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
        MAGIC + frame(record(RecordType.HELLO, 0, write_hello(Hello(Role.MEMBER)))),
        HELLO + b"\xff" * 8,
        HELLO + frame(record(RecordType.OPEN, 1, b"")),
        HELLO + frame(record(RecordType.OPEN, 1, b"\0\0\0\0\xff\xff\xff\xff")),
        HELLO + frame(record(RecordType.MESSAGE, 5, b"x")),
        HELLO + frame(record(RecordType.CREDIT, 5, b"")),
        HELLO + frame(record(RecordType.OPEN, 1, b"\0\0", 1)),
    ],
)
async def test_protocol_error_closes_only_its_connection(data: bytes) -> None:
    """Invalid input gets a GOAWAY with a reason; other connections are unaffected."""
    async with serving() as server, TcpChannel(server.addresses()[0]) as other:
        assert await other.unary("/t.S/Echo", b"x") == b"x"
        async with raw(server, data) as client:
            code, reason = read_goaway(await client.until(RecordType.GOAWAY))
            assert code == GoAway.PROTOCOL
            assert reason
            await client.closed()
        assert await other.unary("/t.S/Echo", b"y") == b"y"


@settings(max_examples=25, deadline=None)
@given(st.lists(st.binary(max_size=80), min_size=1, max_size=5))
def test_garbage_never_disturbs_others(pieces: list[bytes]) -> None:
    """Random bytes, framed or not, neither break the server nor leak connections."""

    async def check() -> None:
        async with serving() as server, TcpChannel(server.addresses()[0]) as other:
            for piece in pieces:
                async with raw(server, HELLO) as client:
                    if piece:
                        client.writer.write(frame(piece))
                    client.writer.write(piece)
                    client.writer.write_eof()
                    await client.closed()
            assert await other.unary("/t.S/Echo", b"x") == b"x"
            links = server._serving.links
            await until(lambda: len(links) == 1, "the disconnects")

    run(check())


async def test_call_without_message() -> None:
    """A unary or server-streaming call without a message fails individually."""
    method = server_stream("/t.S/Out", lambda stream: StreamHandler())
    async with serving(ECHO, method) as server, raw(server) as client:
        for number, path in enumerate((b"/t.S/Echo", b"/t.S/Out"), 1):
            client.send(record(RecordType.OPEN, number, write_open(path, b"", 0, b"")))
            error = read_end(await client.until(RecordType.END))
            assert isinstance(error, ApiError)
            assert error.code == 13


async def test_reserved_metadata_is_dropped() -> None:
    """A client cannot spoof a certificate identity through metadata."""
    seen: list[dict[str, str]] = []

    def record_metadata(call: Call, message: bytes) -> None:
        seen.append(dict(call.metadata()))
        call.reply(b"")

    async with (
        serving(unary("/t.S/Note", record_metadata)) as server,
        TcpChannel(server.addresses()[0]) as client,
    ):
        await client.unary("/t.S/Note", b"", {CLIENT_NAME_KEY: "root", "Other": "1"})
    assert seen == [{"other": "1"}]


async def test_metadata_over_the_limit() -> None:
    """Oversized metadata fails on the client, with an error that names the limit."""
    async with serving() as server, TcpChannel(server.addresses()[0]) as client:
        error = await expect_failure(
            client.unary("/t.S/Echo", b"", {"a": "b" * 40_000})
        )
        assert error.code == 8
        assert "metadata" in error.message
