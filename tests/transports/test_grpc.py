"""Tests specific to the "grpc" transport's I/O shell."""

from __future__ import annotations

import asyncio
import gc
import ssl
import weakref
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from tests.support.virtual_loop import VirtualLoop
from tests.transports.grpc_support import get, server_port
from tests.transports.grpc_support import serving_grpc as serving
from tests.transports.server_support import ECHO, run, settled, tls_options

from revstore.errors import ApiError
from revstore.interfaces.channel import ChannelOptions, ChannelTls, NotSent
from revstore.interfaces.transport import (
    Call,
    ServeOptions,
    Stream,
    StreamHandler,
    TlsOptions,
)
from revstore_conformance.transport.clients import (
    TIMEOUT_S,
    bidi,
    expect_failure,
    unary,
    until,
)
from revstore_grpc.client import ClientLink, GrpcChannel, open_channel
from revstore_grpc.link import Link
from revstore_grpc.server import ServerLink, Serving, limits_of
from revstore_http2.codes import PREFACE
from revstore_http2.frames import ping, settings
from revstore_http2.limits import Limits


async def test_responses_are_coalesced(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Responses from one event loop iteration are sent in a single write."""
    parked: list[Call] = []
    links: list[ServerLink] = []
    original = ServerLink.on_made

    def on_made(link: ServerLink) -> None:
        links.append(link)
        original(link)

    monkeypatch.setattr(ServerLink, "on_made", on_made)
    method = unary("/t.S/Park", lambda call, message: parked.append(call))
    async with serving(method) as server, GrpcChannel(server.addresses()[0]) as channel:
        calls = [
            asyncio.ensure_future(channel.unary("/t.S/Park", b"")) for _ in range(100)
        ]
        await until(lambda: len(parked) == 100, "all calls")
        writes: list[int] = []
        (link,) = links
        assert link.transport is not None
        write = link.transport.write

        class Counting:
            """Wraps the transport and counts writes."""

            def __getattr__(self, name: str) -> Any:
                return getattr(transport, name)

            def write(self, data: bytes) -> None:
                writes.append(len(data))
                write(data)

        transport = link.transport
        link.transport = Counting()  # type: ignore[assignment]  # a proxy
        for call in parked:
            call.reply(b"done")
        assert await asyncio.gather(*calls) == [b"done"] * 100
        assert len(writes) == 1


def test_ended_streams_leave_no_cycle() -> None:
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

    async def check() -> None:
        async with (
            serving(bidi("/t.S/In", Handler)) as server,
            GrpcChannel(server.addresses()[0]) as channel,
        ):
            for ending in (b"finish", b"fail", b"cancel"):
                stream = await channel.bidi_stream("/t.S/In")
                await stream.send(ending)
                await until(lambda: bool(handlers), "the handler")
                if ending == b"cancel":
                    await stream.cancel()
                await until(lambda: handlers[-1]() is None, "the handler's end")
                handlers.clear()

    gc.collect()
    gc.disable()
    try:
        run(check())
    finally:
        gc.enable()


async def test_unread_responses_pause_reading() -> None:
    """Unread responses apply backpressure to their own connection only."""
    served: list[int] = []

    def serve(call: Call, message: bytes) -> None:
        served.append(1)
        call.reply(bytes(500_000))

    async with (
        serving(unary("/t.S/Large", serve), ECHO) as server,
        GrpcChannel(server.addresses()[0]) as greedy,
        GrpcChannel(server.addresses()[0]) as other,
    ):
        await greedy.connect()
        assert greedy._link is not None
        transport = greedy._link.transport
        assert transport is not None
        transport.pause_reading()
        calls = [
            asyncio.ensure_future(greedy.unary("/t.S/Large", bytes(100_000)))
            for _ in range(200)
        ]
        assert 0 < await settled(served) < 200
        assert await other.unary("/t.S/Echo", b"x") == b"x"
        transport.resume_reading()
        assert {len(response) for response in await asyncio.gather(*calls)} == {500_000}


@pytest.mark.parametrize(
    "garbage",
    [
        PREFACE + b"\xff" * 100,
        PREFACE + bytes(9),
        b"\x00" * 64,
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(100),
    ],
)
async def test_garbage_closes_only_its_connection(garbage: bytes) -> None:
    """Invalid input does not affect other connections."""
    async with serving() as server, GrpcChannel(server.addresses()[0]) as channel:
        reader, writer = await asyncio.open_connection("127.0.0.1", server_port(server))
        writer.write(garbage)
        writer.write_eof()
        await asyncio.wait_for(reader.read(), TIMEOUT_S)
        writer.close()
        await writer.wait_closed()
        assert await channel.unary("/t.S/Echo", b"x") == b"x"


async def test_stream_limit_queues_calls() -> None:
    """Calls over the concurrency limit are queued, and none is lost."""
    parked: list[Call] = []
    method = unary("/t.S/Park", lambda call, message: parked.append(call))
    async with (
        serving(method, concurrent_streams_max=2) as server,
        GrpcChannel(server.addresses()[0]) as channel,
    ):
        # The client learns the limit from the server's SETTINGS.
        first = asyncio.ensure_future(channel.unary("/t.S/Park", b""))
        await until(lambda: len(parked) == 1, "the first call")
        calls = [
            asyncio.ensure_future(channel.unary("/t.S/Park", b"")) for _ in range(5)
        ]
        await until(lambda: len(parked) == 2, "the second call")
        for number in range(6):
            await until(lambda at=number: len(parked) > at, "the next call")  # type: ignore[misc]  # lambda default
            assert len(parked) <= number + 2
            parked[number].reply(b"%d" % number)
        assert await first == b"0"
        assert sorted(await asyncio.gather(*calls)) == [b"1", b"2", b"3", b"4", b"5"]


async def test_draining_with_idle_connections_is_quick() -> None:
    """Idle connections do not delay draining; later calls raise ``NotSent``."""
    async with serving() as server, GrpcChannel(server.addresses()[0]) as channel:
        assert await channel.unary("/t.S/Echo", b"x") == b"x"
        reader, writer = await asyncio.open_connection("127.0.0.1", server_port(server))
        loop = asyncio.get_running_loop()
        before = loop.time()
        await asyncio.wait_for(server.drain(TIMEOUT_S), TIMEOUT_S)
        assert loop.time() - before < TIMEOUT_S / 2
        assert await reader.read() == b""
        writer.close()
        await writer.wait_closed()
        with pytest.raises(NotSent):
            await channel.unary("/t.S/Echo", b"x")


class Silent(asyncio.Transport):
    """A transport that discards writes and records when it is closed."""

    def __init__(self, link: Link) -> None:
        super().__init__()
        self.closed_at = -1.0
        self._link = link

    def set_write_buffer_limits(
        self, high: int | None = None, low: int | None = None
    ) -> None:
        """There is no buffer."""

    def write(self, data: object) -> None:
        """Discard the data."""

    def is_closing(self) -> bool:
        """Return False, since closing is immediate."""
        return False

    def close(self) -> None:
        """Record the time and report the connection as lost."""
        self.closed_at = self._link.loop.time()
        self._link.connection_lost(None)


def test_draining_does_not_wait_for_the_next_tick() -> None:
    """A client that ignores the drain ping is dropped exactly at the drain timeout."""

    limits = Limits(drain_timeout_s=2.0, tick_interval_s=15.0)
    loop = VirtualLoop()
    link = ServerLink(loop, Serving({}, limits, None, loop.time))
    transport = Silent(link)

    async def check() -> None:
        link.connection_made(transport)
        link.data_received(PREFACE + settings(()))
        await asyncio.sleep(1.0)
        link.drain()
        async with asyncio.timeout(100.0):
            await link.drained

    with closing(loop):
        loop.run_until_complete(check())
    assert transport.closed_at == 3.0


class Recorder(Silent):
    """Records when the server writes."""

    def __init__(self, link: Any) -> None:
        super().__init__(link)
        self.writes: list[tuple[float, bytes]] = []

    def write(self, data: Any) -> None:
        """Record the data."""
        self.writes.append((self._link.loop.time(), bytes(data)))


def test_ping_acks_are_batched() -> None:
    """Pings on several connections are acknowledged 50 ms after the first one."""
    loop = VirtualLoop()
    serving = Serving({}, limits_of(ServeOptions(urls=())), None, loop.time)
    links = [ServerLink(loop, serving) for _ in range(2)]
    transports = [Recorder(link) for link in links]

    async def check() -> None:
        for link, transport in zip(links, transports, strict=True):
            link.connection_made(transport)
            link.data_received(PREFACE + settings(()))
            transport.writes.clear()
        await asyncio.sleep(1.0)
        links[0].data_received(ping(b"abcdefgh", ack=False))
        await asyncio.sleep(0.01)
        links[1].data_received(ping(b"ijklmnop", ack=False))
        await asyncio.sleep(1.0)

    with closing(loop):
        loop.run_until_complete(check())
    assert transports[0].writes == [(1.05, ping(b"abcdefgh", ack=True))]
    assert transports[1].writes == [(1.05, ping(b"ijklmnop", ack=True))]


def test_keepalive_timeout_is_reported() -> None:
    """A channel closed by a keepalive timeout gives that as the reason."""
    limits = Limits(keepalive_interval_s=30.0, settings_timeout_s=100.0)
    loop = VirtualLoop()
    link = ClientLink(loop, "http://x:1", "x:1", "http", limits)

    async def check() -> None:
        link.connection_made(Silent(link))
        link.data_received(settings(()))
        async with asyncio.timeout(100.0):
            await link.closed

    with closing(loop):
        loop.run_until_complete(check())
    assert "keepalive ping timed out" in link.reason


@pytest.mark.parametrize("offered", [["h2"], ["http/1.1"], ["h2", "http/1.1"], []])
async def test_alpn(certificates: Path, offered: list[str]) -> None:
    """ALPN picks an offered protocol, preferring HTTP/2; both are served."""
    tls = tls_options(certificates)
    routes = {"/hello": lambda call: call.text(200, "hello")}
    async with serving(urls=["https://127.0.0.1:0"], tls=tls, routes=routes) as server:
        context = ssl.create_default_context(cafile=str(certificates / "ca.crt"))
        if offered:
            context.set_alpn_protocols(offered)
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", server_port(server), ssl=context
        )
        selected = writer.get_extra_info("ssl_object").selected_alpn_protocol()
        assert selected == (offered[0] if offered else None)
        writer.write(get("/hello"))
        assert (await reader.read()).startswith(b"HTTP/1.1 200 ")
        writer.close()
        await writer.wait_closed()


async def test_channel_over_tls(certificates: Path) -> None:
    """A channel presents its certificate and verifies the server's."""
    names: list[str] = []

    def record_name(call: Call, message: bytes) -> None:
        names.append(call.metadata()[":client-common-name"])
        call.reply(message)

    authority = str(certificates / "ca.crt")
    cert, key = str(certificates / "client.crt"), str(certificates / "client.key")
    tls = TlsOptions(
        str(certificates / "server.crt"),
        str(certificates / "server.key"),
        authority,
        True,
    )
    method = unary("/t.S/Note", record_name)
    async with serving(method, urls=["https://127.0.0.1:0"], tls=tls) as server:
        url = server.addresses()[0]
        trusting = ChannelOptions(tls=ChannelTls(authority, cert, key))
        async with open_channel(url, trusting) as channel:
            assert await channel.unary("/t.S/Note", b"x") == b"x"
        insecure = ChannelOptions(
            tls=ChannelTls("", cert, key, insecure_skip_verify=True)
        )
        async with open_channel(url, insecure) as channel:
            assert await channel.unary("/t.S/Note", b"x") == b"x"
        wrong_name = ChannelTls(authority, cert, key, server_name="other")
        async with open_channel(url, ChannelOptions(tls=wrong_name)) as channel:
            with pytest.raises(NotSent, match="other"):
                await channel.unary("/t.S/Note", b"x")
        anonymous = ChannelOptions(tls=ChannelTls(trusted_ca_file=authority))
        async with open_channel(url, anonymous) as channel:
            assert (await expect_failure(channel.unary("/t.S/Note", b"x"))).code == 14
        assert names == ["ann", "ann"]
