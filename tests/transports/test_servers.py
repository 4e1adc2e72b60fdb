"""Behavior common to all transports: addresses, limits, cancellation and shutdown."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from revstore.errors import ApiError, Code
from revstore.interfaces.channel import Channel
from revstore_conformance.transport.server import (
    TIMEOUT_S,
    bidi,
    expect_failure,
    receive,
    until,
)
from tests.transports.support import (
    ECHO,
    PARK,
    STREAM,
    LocalServer,
    Recorder,
    all_servers,
    assert_echoes,
    grpc_and_tcp,
    listen_error,
    local_url,
    stable_length,
)
from tests.transports.virtual import VirtualServer


def connect(server: LocalServer, url: str = "") -> Channel:
    """Open a channel, using grpcio as an independent client where possible."""
    return server.channel("tcp" if server.kind == "tcp" else "grpcio", url)


@all_servers
async def test_addresses_report_bound_port(kind: str) -> None:
    """Port 0 picks a free port, and every URL is served, including etcd-style ones."""
    urls = [local_url(kind), "http://localhost:0"]
    async with LocalServer(kind, urls=urls) as server:
        for url, actual in zip(urls, server.impl.addresses(), strict=True):
            assert actual != url
            assert actual.startswith(url.removesuffix("0"))
            await assert_echoes(connect(server, actual))


@all_servers
async def test_unix_socket(kind: str, tmp_path: Path) -> None:
    """A Unix socket that is in use is rejected; a stale one is replaced."""
    urls = [f"unix://{tmp_path}/socket"]
    with socket.socket(socket.AF_UNIX) as stale:
        stale.bind(f"{tmp_path}/socket")
    async with LocalServer(kind, urls=urls) as server:
        assert list(server.impl.addresses()) == urls
        await assert_echoes(connect(server))
        assert "another server" in await listen_error(kind, urls=urls)
    assert not (tmp_path / "socket").exists()


@grpc_and_tcp
async def test_unix_socket_in_missing_directory(kind: str) -> None:
    """The error for a missing directory includes the URL and the reason."""
    url = "unix:///no/such/directory/socket"
    assert f"{url!r}: No such file" in await listen_error(kind, urls=[url])


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("127.0.0.1:2379", "scheme"),
        ("ftp://127.0.0.1:2379", "scheme"),
        ("{}://127.0.0.1", "no port"),
        ("{}://:2379", "no host"),
        ("{}://127.0.0.1:99999", "Port"),
        ("{}://127.0.0.1:2379/path", "only a host and port"),
        ("unix://", "no path"),
        ("{}://no..name:2379", "label"),
        ("{}://no-such-host.invalid:2379", "cannot resolve"),
        ("{}://192.0.2.1:0", "cannot listen on"),
        ("{}s://127.0.0.1:0", "certificate"),
        ("https://127.0.0.1:0", "certificate"),
    ],
)
@all_servers
async def test_bad_urls(kind: str, url: str, reason: str) -> None:
    """The error for an invalid listen URL includes the URL and the reason."""
    url = url.format(urlsplit(local_url(kind)).scheme)
    message = await listen_error(kind, urls=[url])
    assert reason in message
    assert url in message


@all_servers
async def test_no_urls(kind: str) -> None:
    """A server needs at least one URL."""
    assert "at least one" in await listen_error(kind, urls=[])


@all_servers
async def test_drain_fails_open_streams(kind: str) -> None:
    """Draining fails open streams with etcd's "server stopped" error."""
    async with LocalServer(kind) as server:
        stream = await connect(server).bidi_stream(STREAM)
        await stream.send(b"x")
        error = asyncio.create_task(expect_failure(stream.receive()))
        await until(lambda: bool(server.recorders), "the stream")
        await server.impl.drain(TIMEOUT_S)
        assert await error == ApiError(14, "etcdserver: server stopped")


@grpc_and_tcp
async def test_cancellation_reaches_server(kind: str) -> None:
    """Cancelled and expired calls are cleaned up on both sides."""
    async with LocalServer(kind) as server:
        client: Any = server.channel()
        call = asyncio.ensure_future(client.unary(PARK, b""))
        await server.wait_parked()
        call.cancel()
        await until(server.parked[0].cancelled, "the cancellation")
        error = await expect_failure(client.unary(PARK, b"", timeout_s=0.02))
        assert error == ApiError(4, "context deadline exceeded")
        await server.wait_parked(2)
        await until(server.parked[1].cancelled, "the expiry")
        server.parked[1].reply(b"late")
        assert await client.unary(ECHO, b"x", timeout_s=10) == b"x"
        stream = await client.bidi_stream(STREAM)
        await until(lambda: bool(server.recorders), "the stream")
        await stream.cancel()
        await stream.cancel()
        assert (await expect_failure(stream.receive())).code == Code.CANCELLED
        await until(server.recorders[0].stream.cancelled, "the stream cancellation")
        assert client._link.unary == client._link.streams == {}


@grpc_and_tcp
async def test_concurrency_limit_queues_calls(kind: str) -> None:
    """Calls over the server's concurrency limit are queued, and all complete."""
    async with LocalServer(kind, concurrent_streams_max=2) as server:
        client = server.channel()
        await assert_echoes(client)  # Make sure the client has learned the limit.
        responses = asyncio.gather(*(client.unary(PARK, b"") for _ in range(7)))
        await server.wait_parked(2)
        for i in range(7):
            await server.wait_parked(i + 1)
            assert len(server.parked) <= i + 2
            server.parked[i].reply(b"%d" % i)
        assert sorted(await responses) == [b"%d" % i for i in range(7)]


@all_servers
async def test_oversized_requests(kind: str) -> None:
    """A message at the limit is accepted; a larger one gets gRPC's standard error."""
    async with LocalServer(kind, request_bytes_max=1000) as server:
        client = connect(server)
        assert len(await client.unary(ECHO, bytes(1000))) == 1000
        error = await expect_failure(client.unary(ECHO, bytes(1001)))
        text = "grpc: received message larger than max (1001 vs. 1000)"
        assert error == ApiError(8, text)
        for size in (100_000, 5_000_000):
            error = await expect_failure(client.unary(ECHO, bytes(size)))
            assert error.code == 8
            assert f"larger than max ({size} vs. " in error.message


@pytest.mark.parametrize("size", [11, 1_000_000])
@all_servers
async def test_oversized_stream_messages(kind: str, size: int) -> None:
    """An oversized message ends its stream and cancels the handler."""

    async with LocalServer(kind, request_bytes_max=10) as server:
        client = connect(server)
        stream = await client.bidi_stream(STREAM)
        await stream.send(bytes(10))
        await stream.send(bytes(size))
        error = await expect_failure(stream.receive())
        assert error.code == 8
        assert f"larger than max ({size} vs. " in error.message
    assert server.recorders[0].events == ["message 10", "cancel"]


@all_servers
async def test_unread_responses_pause_reading(kind: str) -> None:
    """A client that only sends is throttled when its queue fills; nothing is lost."""
    seen: list[int] = []

    class Amplifier(Recorder):
        def on_message(self, message: bytes) -> None:
            seen.append(len(message))
            self.stream.send(bytes(200_000))

    async with LocalServer(kind, bidi("/t.S/Amplify", Amplifier)) as server:
        # grpcio's window grows with the bandwidth that it measures; ours is fixed.
        client = server.channel("tcp" if kind == "tcp" else "grpc")
        stream = await client.bidi_stream("/t.S/Amplify")

        async def send_all() -> None:
            for _ in range(200):
                await stream.send(b"more")

        sender = asyncio.create_task(send_all())
        assert await stable_length(seen) < 100
        for count in range(200):
            assert len(await receive(stream) or b"") == 200_000
            assert len(seen) < count + 150
        await sender
        assert len(seen) == 200


@all_servers
async def test_stalled_stream_does_not_block_others(kind: str) -> None:
    """Other calls on the connection proceed, and the stalled stream loses nothing."""
    sent: list[int] = []

    class Flood(Recorder):
        def on_message(self, message: bytes) -> None:
            self.on_writable()

        def on_writable(self) -> None:
            while self.stream.writable() and len(sent) < 500:
                self.stream.send(b"%04d" % len(sent) + bytes(50_000))
                sent.append(1)
                if len(sent) == 500:
                    self.stream.finish()

    class Chat(Recorder):
        def on_message(self, message: bytes) -> None:
            self.stream.send(message)

    methods = bidi("/t.S/Flood", Flood), bidi("/t.S/Chat", Chat)
    async with LocalServer(kind, *methods) as server:
        client = connect(server)
        stalled = await client.bidi_stream("/t.S/Flood")
        await stalled.send(b"begin")
        assert await stable_length(sent) < 500, "no backpressure"
        chat = await client.bidi_stream("/t.S/Chat")
        for number in range(20):
            await chat.send(b"%d" % number)
            assert await receive(chat) == b"%d" % number
            await assert_echoes(client)
        for number in range(500):
            assert (await receive(stalled) or b"")[:4] == b"%04d" % number
        assert await receive(stalled) is None


@grpc_and_tcp
def test_interrupt_on_entry_to_flush(kind: str) -> None:
    """A call is still sent if KeyboardInterrupt hits just as the client flushes."""

    async def call() -> None:
        link = await VirtualServer(kind).connect()

        def interrupt_once() -> None:
            del link.flush
            raise KeyboardInterrupt

        await link.call(ECHO, b"")
        link.flush = interrupt_once
        assert await asyncio.wait_for(link.call(ECHO, b"x"), TIMEOUT_S) == b"x"

    with asyncio.Runner() as runner:
        loop = runner.get_loop()
        task = loop.create_task(call())
        with pytest.raises(KeyboardInterrupt):
            loop.run_until_complete(task)
        loop.run_until_complete(task)
