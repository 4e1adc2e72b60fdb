"""Per-stream and total queue limits in the "grpcio" transport."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

import hpack
import pytest
from tests.http2.wire import (
    END,
    END_HEADERS,
    call_fields,
    data,
    frame,
    message,
    settings,
)
from tests.transports.server_support import ServerFactory

from revstore.interfaces.transport import Call, ClientServer, StreamHandler
from revstore_conformance.transport.clients import expect_failure, unary, until
from revstore_grpcio import transport
from revstore_grpcio.calls import GrpcStream
from revstore_grpcio.client import GrpcioClient
from revstore_http2.codes import PREFACE, FrameType, Setting
from revstore_net.backlog import (
    STREAM_QUEUE_BYTES_FLOOR,
    STREAM_QUEUE_BYTES_MAX,
    STREAMS_BYTES_MAX,
    TOO_SLOW,
    Backlog,
)

MESSAGE = bytes(STREAM_QUEUE_BYTES_FLOOR // 2)


class SlowContext:
    """A client that reads one message for each permit."""

    def __init__(self) -> None:
        self.permits = asyncio.Semaphore(0)

    async def write(self, _message: bytes) -> None:
        """Wait for the client."""
        await self.permits.acquire()


class WritableWaiter(StreamHandler):
    """Sets an event when the stream becomes writable."""

    def __init__(self) -> None:
        self.writable = asyncio.Event()

    def on_writable(self) -> None:
        self.writable.set()


def fill(stream: GrpcStream) -> int:
    """Send until the stream is full and return the message count."""
    sent = 0
    while stream.writable():
        stream.send(MESSAGE)
        sent += 1
    return sent


def test_unread_streams_share_a_limit() -> None:
    """The per-stream limit drops to a floor when many streams are unread.

    Regression: 200 stalled watchers held 300 MB.
    """
    backlog = Backlog(time.monotonic)
    streams = [GrpcStream(SlowContext(), backlog) for _ in range(500)]
    sent = [fill(stream) for stream in streams]
    assert sent[0] >= STREAM_QUEUE_BYTES_MAX // len(MESSAGE)
    assert sent[-1] == STREAM_QUEUE_BYTES_FLOOR // len(MESSAGE)
    floors = len(streams) * (STREAM_QUEUE_BYTES_FLOOR + len(MESSAGE))
    assert backlog.total < STREAMS_BYTES_MAX + floors


async def test_active_stream_progresses_among_stalled_ones() -> None:
    """A stream that is being read becomes writable even if all others are stalled."""
    backlog = Backlog(time.monotonic)
    for _ in range(100):
        fill(GrpcStream(SlowContext(), backlog))
    context, handler = SlowContext(), WritableWaiter()
    stream = GrpcStream(context, backlog)
    stream.handler = handler
    fill(stream)
    writer = asyncio.create_task(stream.write_out())
    for _ in range(3):
        handler.writable.clear()
        context.permits.release()
        await handler.writable.wait()
        assert fill(stream) >= 1
    writer.cancel()
    with pytest.raises(asyncio.CancelledError):
        await writer


async def test_unread_responses_share_a_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """At the limit, only large responses fail, until the stalled clients leave."""
    size = 600_000
    backlogs: list[Backlog] = []

    def make_backlog(time: Callable[[], float]) -> Backlog:
        backlogs.append(Backlog(time, 5 * size))
        return backlogs[-1]

    def respond(call: Call, message: bytes) -> None:
        call.reply(bytes(size if message == b"large" else 10))

    monkeypatch.setattr(transport, "Backlog", make_backlog)
    factory = ServerFactory(transport.GrpcioTransport)
    async with (
        factory.serving(unary("/t.S/Get", respond)) as server,
        GrpcioClient(server.addresses()[0]) as client,
    ):
        (backlog,) = backlogs
        idle = [await request_without_reading(server) for _ in range(10)]
        await until(lambda: backlog.total >= 4 * size, "queued responses")
        assert await client.unary("/t.S/Get", b"small") == bytes(10)
        await until(lambda: backlog.total == 5 * size, "a full backlog")
        assert await expect_failure(client.unary("/t.S/Get", b"large")) == TOO_SLOW
        for writer in idle:
            writer.close()
        await until(lambda: backlog.total == 0, "an empty backlog")
        assert len(await client.unary("/t.S/Get", b"large")) == size


async def request_without_reading(server: ClientServer) -> asyncio.StreamWriter:
    """Request a large response with a zero flow-control window."""
    port = int(server.addresses()[0].rpartition(":")[2])
    _, writer = await asyncio.open_connection("127.0.0.1", port)
    head = hpack.Encoder().encode(call_fields("/t.S/Get"))
    writer.write(PREFACE + settings((Setting.INITIAL_WINDOW_SIZE, 0)))
    writer.write(frame(FrameType.HEADERS, END_HEADERS, 1, head))
    writer.write(data(1, message(b"large"), END))
    return writer


async def test_ended_stream_releases_backlog() -> None:
    """A stream's queued bytes stop counting once its writer exits."""
    backlog = Backlog(time.monotonic)
    stream = GrpcStream(SlowContext(), backlog)
    fill(stream)
    writer = asyncio.create_task(stream.write_out())
    await asyncio.sleep(0)
    assert backlog.total > 0
    writer.cancel()
    with pytest.raises(asyncio.CancelledError):
        await writer
    stream.send(MESSAGE)
    assert backlog.total == 0
