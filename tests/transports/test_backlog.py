"""Memory accounting for unread responses, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
from tests.transports.virtual_server import (
    BYTES_MAX,
    HUGE_BYTES,
    RESPONSE_BYTES,
    Server,
)

from revstore.interfaces.transport import Call, Stream, StreamHandler
from revstore_conformance.transport.clients import bidi, expect_failure, unary
from revstore_net.backlog import (
    SMALL_ANSWER_BYTES,
    STALL_S,
    STREAM_QUEUE_BYTES_FLOOR,
    STREAM_QUEUE_BYTES_MAX,
    STREAMS_BYTES_MAX,
    TOO_SLOW,
    Backlog,
)

pytestmark = pytest.mark.usefixtures("virtual_time")


def _reply_with(size: int) -> Callable[[Call, bytes], None]:
    return lambda call, message: call.reply(bytes(size))


METHODS = (
    unary("/t.S/Large", _reply_with(RESPONSE_BYTES)),
    unary("/t.S/Small", _reply_with(SMALL_ANSWER_BYTES)),
    unary("/t.S/Huge", _reply_with(HUGE_BYTES)),
)


@pytest.mark.parametrize("kind", ["grpc", "tcp"])
async def test_unread_responses_share_a_limit(kind: str) -> None:
    """Small responses still succeed; large ones do once stalled clients are dropped."""
    server = Server(kind, *METHODS)
    stuck = [await server.stuck("/t.S/Large") for _ in range(50)]
    assert BYTES_MAX - 2 * RESPONSE_BYTES < server.backlog.total <= BYTES_MAX
    assert await server.call("/t.S/Small") == SMALL_ANSWER_BYTES
    assert await expect_failure(server.call("/t.S/Large")) == TOO_SLOW
    await asyncio.sleep(STALL_S)
    assert await server.call("/t.S/Large") == RESPONSE_BYTES
    closed = [end.is_closing() for end in stuck]
    assert closed[0]
    assert not closed[-1]
    assert server.backlog.total <= BYTES_MAX


@pytest.mark.parametrize("kind", ["grpc", "tcp"])
async def test_single_response_may_exceed_limit(kind: str) -> None:
    """An empty backlog accepts any response, or a huge one could never be sent."""
    server = Server(kind, *METHODS)
    assert await server.call("/t.S/Huge") == HUGE_BYTES
    await server.stuck("/t.S/Huge")
    assert server.backlog.total > BYTES_MAX
    assert await expect_failure(server.call("/t.S/Huge")) == TOO_SLOW
    await asyncio.sleep(STALL_S)
    assert await server.call("/t.S/Huge") == HUGE_BYTES
    assert server.backlog.total == 0


@pytest.mark.parametrize("kind", ["grpc", "tcp"])
async def test_stalled_watchers_are_disconnected(kind: str) -> None:
    """Fanning one event out to many unread streams cannot exhaust memory."""
    streams: list[Stream] = []

    def watch(stream: Stream) -> StreamHandler:
        streams.append(stream)
        return StreamHandler()

    server = Server(kind, bidi("/t.S/Watch", watch))
    ends = [await server.stuck("/t.S/Watch") for _ in range(100)]
    for stream in streams:
        assert stream.writable()
        stream.send(bytes(RESPONSE_BYTES))
        assert server.backlog.total <= 2 * BYTES_MAX
    closed = [end.is_closing() for end in ends]
    assert closed == sorted(closed, reverse=True)
    assert 50 < sum(closed) < 100


class Client:
    """A fake connection that records being aborted."""

    def __init__(self) -> None:
        self.aborted = False

    def abort(self) -> None:
        """Record the abort."""
        self.aborted = True


def test_reading_clients_are_kept() -> None:
    """Any read counts as progress, even if the backlog grows again."""
    now = 0.0
    backlog = Backlog(lambda: now, 1000)
    reader, idler = Client(), Client()
    backlog.set(reader, 500)
    backlog.set(idler, 500)
    now = STALL_S
    backlog.set(reader, 400)
    backlog.set(reader, 500)
    assert not backlog.has_room(600)
    assert (reader.aborted, idler.aborted) == (False, True)
    assert backlog.has_room(500)


def test_stream_limit_drops_to_floor_under_pressure() -> None:
    """A stream may queue less when the total backlog is large."""
    backlog = Backlog(lambda: 0.0)
    assert backlog.is_writable(STREAM_QUEUE_BYTES_MAX - 1)
    assert not backlog.is_writable(STREAM_QUEUE_BYTES_MAX)
    backlog.add(STREAMS_BYTES_MAX)
    assert backlog.is_writable(STREAM_QUEUE_BYTES_FLOOR - 1)
    assert not backlog.is_writable(STREAM_QUEUE_BYTES_FLOOR)
