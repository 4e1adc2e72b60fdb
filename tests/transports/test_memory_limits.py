"""Memory limits for unread responses and in-flight requests, in virtual time."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import Mock

import pytest

from revstore.errors import ApiError, Code
from revstore.interfaces.transport import Method, MethodKind
from revstore_conformance.transport.server import expect_failure
from revstore_grpc.limits import CREDIT_POOL_BYTES, OUTPUT_BYTES_MAX
from revstore_net.inflight_requests import (
    CONNECTION_BYTES_FLOOR,
    CONNECTION_BYTES_MAX,
    REQUESTS_BYTES_MAX,
    InflightRequests,
    RequestTotal,
)
from revstore_net.unread_responses import (
    SMALL_MESSAGE_BYTES,
    STALL_S,
    STREAM_QUEUE_BYTES_FLOOR,
    STREAM_QUEUE_BYTES_MAX,
    STREAMS_BYTES_MAX,
    TOO_SLOW,
    Backlog,
)
from revstore_tcp.framing import Flag, RecordType, split
from revstore_tcp.messages import write_open
from tests.support.http2.wire import data
from tests.transports.support import ECHO, PARK, SIZED, STREAM, grpc_and_tcp
from tests.transports.virtual import BACKLOG_BYTES, VirtualServer

pytestmark = pytest.mark.usefixtures("virtual_time")


LARGE_BYTES = 600_000
HUGE_BYTES = 6_000_000


@grpc_and_tcp
async def test_unread_responses_share_a_limit(kind: str) -> None:
    """At the limit, large responses fail until stalled clients are disconnected."""
    server = VirtualServer(kind)
    stalled = [await server.call_and_stall(SIZED, LARGE_BYTES) for _ in range(50)]
    assert BACKLOG_BYTES - 2 * LARGE_BYTES < server.backlog.total <= BACKLOG_BYTES
    await server.fetch(SMALL_MESSAGE_BYTES)
    assert await expect_failure(server.fetch(LARGE_BYTES)) == TOO_SLOW
    await asyncio.sleep(STALL_S)
    await server.fetch(LARGE_BYTES)
    assert stalled[0].is_closing()
    assert not stalled[-1].is_closing()
    assert server.backlog.total <= BACKLOG_BYTES


@grpc_and_tcp
async def test_single_response_may_exceed_limit(kind: str) -> None:
    """A response of any size is accepted if the backlog is empty."""
    server = VirtualServer(kind)
    await server.fetch(HUGE_BYTES)
    await server.call_and_stall(SIZED, HUGE_BYTES)
    assert server.backlog.total > BACKLOG_BYTES
    assert await expect_failure(server.fetch(HUGE_BYTES)) == TOO_SLOW
    await asyncio.sleep(STALL_S)
    await server.fetch(HUGE_BYTES)
    assert server.backlog.total == 0


@grpc_and_tcp
async def test_stalled_watchers_are_disconnected(kind: str) -> None:
    """Fanning one event out to many unread streams cannot exhaust memory."""
    server = VirtualServer(kind)
    stalled = [await server.call_and_stall(STREAM) for _ in range(100)]
    for recorder in server.recorders:
        assert recorder.stream.writable()
        recorder.stream.send(bytes(LARGE_BYTES))
        assert server.backlog.total <= 2 * BACKLOG_BYTES
    closed = [pipe.is_closing() for pipe in stalled]
    assert closed == sorted(closed, reverse=True)
    assert 50 < sum(closed) < 100


def test_active_readers_are_not_evicted() -> None:
    """Any read counts as progress, even if the backlog grows again."""
    now = 0.0
    backlog = Backlog(lambda: now, 1000)
    reader, stalled = Mock(), Mock()
    backlog.set(reader, 500)
    backlog.set(stalled, 500)
    now = STALL_S
    backlog.set(reader, 400)
    backlog.set(reader, 500)
    assert not backlog.has_room(600)
    assert (reader.abort.called, stalled.abort.called) == (False, True)
    assert backlog.has_room(500)


def test_stream_limit_drops_to_floor_under_pressure() -> None:
    """The per-stream limit is lower when the total backlog is large."""
    backlog = Backlog(lambda: 0.0)
    assert backlog.is_writable(STREAM_QUEUE_BYTES_MAX - 1)
    assert not backlog.is_writable(STREAM_QUEUE_BYTES_MAX)
    backlog.add(STREAMS_BYTES_MAX)
    assert backlog.is_writable(STREAM_QUEUE_BYTES_FLOOR - 1)
    assert not backlog.is_writable(STREAM_QUEUE_BYTES_FLOOR)


@grpc_and_tcp
async def test_inflight_requests_pause_reading(kind: str) -> None:
    """The client is throttled, not rejected, and other connections are unaffected."""
    server = VirtualServer(kind)
    server.impl.partial_requests = Backlog(server.impl.loop.time)
    client, body, calls = await server.connect(), bytes(1_000_000), []
    for _ in range(100):
        calls.append(asyncio.ensure_future(client.call(PARK, body)))
        await asyncio.sleep(0.001)
    total = server.impl.requests
    assert total.count == len(server.parked) * len(body)
    assert CONNECTION_BYTES_MAX < total.count < 1.5 * CONNECTION_BYTES_MAX
    await server.fetch(0)
    for _ in calls:
        await server.wait_parked()
        server.parked.pop(0).reply(b"")
    assert await asyncio.gather(*calls) == [b""] * len(calls)
    assert total.count == 0


@grpc_and_tcp
async def test_partial_requests_share_a_limit(kind: str) -> None:
    """Clients that stall mid-request are disconnected under memory pressure."""
    server, body = VirtualServer(kind), bytes(201_000)

    async def send_partial_request() -> Any:
        client = await server.connect()
        if kind == "grpc":
            client.connection.call(PARK, body)
            client.transport.write(client._final_output()[:-1000])
        else:
            payload = write_open(PARK.encode(), b"", 0, body)
            for part in list(split(RecordType.OPEN, 1, payload, Flag.BODY))[:-1]:
                client.add(part)
        await asyncio.sleep(0.001)
        return client

    for _ in range(100):
        client = await send_partial_request()
        assert 0 < server.impl.partial_requests.total <= 2 * BACKLOG_BYTES
    assert not client.closing
    await asyncio.sleep(STALL_S)
    await send_partial_request()
    assert server.impl.partial_requests.total <= BACKLOG_BYTES


@grpc_and_tcp
@pytest.mark.slow
async def test_many_large_requests_on_one_connection(kind: str) -> None:
    """They take turns instead of failing, and a small call overtakes them."""
    server = VirtualServer(kind)
    server.impl.partial_requests = Backlog(server.impl.loop.time)
    server.impl.backlog = Backlog(server.impl.loop.time)
    client, body = await server.connect(), bytes(1_000_000)
    calls = [asyncio.ensure_future(client.call(ECHO, body)) for _ in range(60)]
    await asyncio.sleep(0)
    assert await client.call(ECHO, b"small") == b"small"
    assert not all(call.done() for call in calls)
    assert all(response == body for response in await asyncio.gather(*calls))


async def test_stalled_grants_do_not_hold_up_a_request() -> None:
    """The server's own timer grows the pool, long before its regular tick."""
    server = VirtualServer("grpc")
    client = await server.connect()
    for _ in range(12):
        stream_id = client.start(PARK, None, {})
        client.flush()
        # A length prefix reserves credit, but the message never follows.
        client.transport.write(data(stream_id, (2_000_000).to_bytes(5)))
    async with asyncio.timeout(1):
        assert len(await client.call(ECHO, bytes(1_000_000))) == 1_000_000


async def test_one_connection_cannot_hoard_unfinished_requests() -> None:
    """Its newest requests fail; the connection and its small calls go on."""
    server = VirtualServer("grpc")
    client = await server.connect()
    for _ in range(150):
        # The message is whole, but the call never ends.
        client.connection.send(client.start(PARK, None, {}), bytes(200_000))
        client.schedule_flush()
        await asyncio.sleep(0.001)
        assert server.impl.partial_requests.total <= CREDIT_POOL_BYTES
    assert server.impl.partial_requests.total > CREDIT_POOL_BYTES // 2
    assert await client.call(ECHO, b"small") == b"small"


def test_lightly_loaded_connections_are_never_paused() -> None:
    """At the global limit, only connections above the floor are paused."""
    total = RequestTotal(REQUESTS_BYTES_MAX)
    light, heavy = InflightRequests(total), InflightRequests(total)
    light.add(CONNECTION_BYTES_FLOOR)
    heavy.add(CONNECTION_BYTES_FLOOR + 1)
    assert not light.should_pause()
    assert heavy.should_pause()
    assert not heavy.can_resume()
    heavy.add(-CONNECTION_BYTES_FLOOR // 2 - 1)
    assert heavy.can_resume()


@grpc_and_tcp
@pytest.mark.parametrize("path", ["/test/Fail", "/test/" + "unknown" * 300], ids=len)
async def test_unread_errors_pause_reading(kind: str, path: str) -> None:
    """Errors are not subject to flow control, so only the socket can limit them."""
    error = ApiError(Code.NOT_FOUND, "x" * 2000)
    method = Method("/test/Fail", MethodKind.UNARY, lambda call, _: call.fail(error))
    client = await VirtualServer(kind, method).connect(reads=False)
    for _ in range(60):
        for _ in range(100):
            client.start(path, b"", {})
        await asyncio.sleep(0.001)
    unread_bytes = client.transport.remote.get_write_buffer_size()
    assert 0 < unread_bytes < 1.1 * OUTPUT_BYTES_MAX
