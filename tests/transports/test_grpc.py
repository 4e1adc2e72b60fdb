"""Tests specific to the "grpc" transport."""

from __future__ import annotations

import asyncio
import gc
import weakref
from typing import Any
from unittest.mock import Mock

import pytest

from revstore.errors import ApiError, Code, ConfigError
from revstore.interfaces.channel import NotSent
from revstore.interfaces.transport import Stream, StreamHandler
from revstore_conformance.transport.server import (
    TIMEOUT_S,
    bidi,
    expect_failure,
    until,
)
from revstore_grpc.client import ClientLink, GrpcChannel
from revstore_grpc.server import GrpcServer
from revstore_http2.codes import PREFACE, ErrorCode
from revstore_http2.frames import ping, rst_stream, settings
from revstore_http2.limits import Limits
from revstore_member.api.http import HttpRoutes
from tests.transports.support import (
    ECHO,
    PARK,
    SIZED,
    LocalServer,
    assert_echoes,
    exchange,
    open_socket,
    stable_length,
)
from tests.transports.virtual import ADDRESS, VirtualServer, attach

virtual = pytest.mark.usefixtures("virtual_time")


@virtual
async def test_responses_are_coalesced() -> None:
    """Responses from one event loop iteration are sent in a single write."""
    server = VirtualServer("grpc")
    client = await server.connect()
    responses = asyncio.gather(*(client.call(PARK, b"") for _ in range(100)))
    await server.wait_parked(100)
    (link,) = server.impl.links
    link.transport = Mock(wraps=link.transport)
    for call in server.parked:
        call.reply(b"done")
    assert await responses == [b"done"] * 100
    link.transport.write.assert_called_once()


@virtual
async def test_responses_are_sent_during_a_batch() -> None:
    """A connection's responses are sent as soon as another one gets a response."""
    server = VirtualServer("grpc")
    clients = [await server.connect() for _ in range(2)]
    responses = asyncio.gather(*(client.call(PARK, b"") for client in 2 * clients))
    await server.wait_parked(4)
    for link in server.impl.links:
        link.transport = Mock(wraps=link.transport)
    for call in sorted(server.parked, key=lambda call: id(call.link)):
        call.reply(b"done")
    assert {link.transport.write.call_count for link in server.impl.links} == {0, 1}
    assert await responses == [b"done"] * 4


@virtual
async def test_response_to_the_only_call_is_sent_at_once() -> None:
    """No other response could share its write."""
    server = VirtualServer("grpc")
    client = await server.connect()
    response = asyncio.ensure_future(client.call(PARK, b""))
    await server.wait_parked(1)
    (link,) = server.impl.links
    link.transport = Mock(wraps=link.transport)
    server.parked[0].reply(b"done")
    link.transport.write.assert_called_once()
    assert await response == b"done"


@virtual
async def test_ping_delay_follows_the_load() -> None:
    """The delay grows to 250 ms with many connections, and shrinks without them."""
    server = VirtualServer("grpc").impl
    for connections, delay_s in ((100, 0.05), (1, 0.25), (1, 0.05)):
        links = [server.make_link() for _ in range(connections)]
        data = PREFACE + settings(()) + ping(b"abcdefgh", ack=False)
        pipes, start = [attach(link, data) for link in links], server.loop.time()
        await asyncio.sleep(1.0)
        assert pipes[0].writes[-1][0] == pytest.approx(start + delay_s)


@virtual
@pytest.mark.parametrize(
    ("delay_s", "code"), [(0.5, Code.CANCELLED), (1.0, Code.DEADLINE_EXCEEDED)]
)
async def test_reset_at_the_deadline_is_a_timeout(delay_s: float, code: Code) -> None:
    """etcd cancels a call at its deadline, possibly before the client's timer runs."""
    client = await VirtualServer("grpc").connect()
    client._expire = Mock()
    reset = rst_stream(1, ErrorCode.CANCEL)
    client.loop.call_later(delay_s, client.data_received, reset)
    with pytest.raises(ApiError) as caught:
        await client.call(PARK, b"", timeout_s=1.0)
    assert caught.value.code == code


async def test_closed_streams_leave_no_reference_cycle(
    request: pytest.FixtureRequest,
) -> None:
    """A handler is freed without the garbage collector, however its stream ends.

    Regression: nearly all handlers reference their stream, which formed a cycle.
    """
    handlers: list[weakref.ref[StreamHandler]] = []

    class Handler(StreamHandler):
        def __init__(self, stream: Stream) -> None:
            self.stream = stream
            handlers.append(weakref.ref(self))

        def on_message(self, message: bytes) -> None:
            if message == b"finish":
                self.stream.finish()
            elif message == b"fail":
                self.stream.fail(ApiError(3, "no"))

    gc.disable()
    request.addfinalizer(gc.enable)
    async with LocalServer("grpc", bidi("/t.S/In", Handler)) as server:
        for action in (b"finish", b"fail", b"cancel"):
            stream = await server.channel().bidi_stream("/t.S/In")
            await stream.send(action)
            await until(lambda: bool(handlers), "the handler")
            if action == b"cancel":
                await stream.cancel()
            await until(lambda: handlers[-1]() is None, "the handler to be freed")
            handlers.clear()


@pytest.mark.slow
async def test_unread_responses_pause_reading() -> None:
    """Unread responses apply backpressure to their own connection only."""
    async with LocalServer("grpc") as server:
        stalled: Any = server.channel()
        await stalled.connect()
        stalled._link.transport.pause_reading()
        request = b"500000".ljust(100_000)
        responses = asyncio.gather(*(stalled.unary(SIZED, request) for _ in range(200)))
        assert 0 < await stable_length(server.sizes) < 200
        await assert_echoes(server.channel())
        stalled._link.transport.resume_reading()
        assert {len(response) for response in await responses} == {500_000}


async def test_garbage_closes_only_its_connection() -> None:
    """Invalid input does not affect other connections."""
    tls_hello = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(100)
    async with LocalServer("grpc", http=HttpRoutes()) as server:
        channel = server.channel()
        for data in (PREFACE + b"\xff" * 100, PREFACE + bytes(9), bytes(64), tls_hello):
            await exchange(server.url, data, eof=True)
            await assert_echoes(channel)


async def test_idle_connections_do_not_delay_drain() -> None:
    """Draining closes idle connections promptly; later calls raise ``NotSent``."""
    async with LocalServer("grpc") as server, open_socket(server.url) as (reader, _):
        channel = server.channel()
        await assert_echoes(channel)
        await asyncio.wait_for(server.impl.drain(TIMEOUT_S), TIMEOUT_S / 2)
        assert await reader.read() == b""
        with pytest.raises(NotSent):
            await assert_echoes(channel)


@virtual
async def test_drain_does_not_wait_for_next_tick() -> None:
    """A client that ignores the drain ping is dropped exactly at the drain timeout."""
    limits = Limits(drain_timeout_s=2.0, tick_interval_s=15.0)
    link = GrpcServer({}, limits).make_link()
    attach(link, PREFACE + settings(()))
    await asyncio.sleep(1.0)
    assert link.drain()
    await link.closed
    assert link.loop.time() == 3.0


@virtual
async def test_ping_acks_are_batched() -> None:
    """Pings on several connections are acknowledged 50 ms after the first one."""
    server = VirtualServer("grpc").impl
    links = [server.make_link() for _ in range(2)]
    pipes = [attach(link, PREFACE + settings(())) for link in links]
    await asyncio.sleep(1.0)
    links[0].data_received(ping(b"abcdefgh", ack=False))
    await asyncio.sleep(0.01)
    links[1].data_received(ping(b"ijklmnop", ack=False))
    await asyncio.sleep(1.0)
    assert pipes[0].writes == [(1.05, ping(b"abcdefgh", ack=True))]
    assert pipes[1].writes == [(1.05, ping(b"ijklmnop", ack=True))]


@virtual
async def test_keepalive_timeout_is_reported() -> None:
    """A channel closed by a keepalive timeout reports the timeout as the reason."""
    limits = Limits(keepalive_interval_s=30.0, settings_timeout_s=100.0)
    link = ClientLink(ADDRESS, limits)
    attach(link, settings(()))
    await asyncio.wait_for(link.closed, 100.0)
    assert "keepalive ping timed out" in link.reason


@pytest.mark.parametrize("metadata", [{"bad name": "x"}, {"name": "a\nb"}])
async def test_invalid_metadata(metadata: dict[str, str]) -> None:
    """Invalid metadata fails the call, and the channel stays usable."""
    async with LocalServer("grpc") as server:
        channel = server.channel()
        error = await expect_failure(channel.unary(ECHO, b"x", metadata))
        assert error.code == Code.INTERNAL
        await assert_echoes(channel)


def test_bad_channel_urls() -> None:
    """An invalid URL is rejected when the channel is created."""
    for url in ("tcp://127.0.0.1:1", "http://", "unix://"):
        with pytest.raises(ConfigError, match="URL"):
            GrpcChannel(url)
