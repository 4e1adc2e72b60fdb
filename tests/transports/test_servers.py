"""Server behavior common to all transports: addresses, TLS, limits and shutdown."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path
from typing import Any

import pytest
from tests.transports.server_support import ECHO, ServerFactory, settled, tls_options

from revstore.errors import ApiError
from revstore.interfaces.transport import Stream, StreamHandler
from revstore_conformance.transport.clients import (
    TIMEOUT_S,
    bidi,
    expect_failure,
    receive,
    until,
)
from revstore_grpc.transport import GrpcTransport
from revstore_grpcio.transport import GrpcioTransport
from revstore_tcp.client import TcpChannel
from revstore_tcp.transport import TcpTransport

FACTORIES = {
    "grpc": ServerFactory(GrpcTransport),
    "grpcio": ServerFactory(GrpcioTransport),
    "tcp": ServerFactory(TcpTransport, "tcp", TcpChannel),
}


@pytest.fixture(params=FACTORIES)
def factory(request: pytest.FixtureRequest) -> ServerFactory:
    """Return a server factory for each transport."""
    return FACTORIES[request.param]


async def test_addresses_have_the_real_port(factory: ServerFactory) -> None:
    """Port 0 picks a free port, and every URL is served, including etcd-style ones."""
    async with factory.serving(urls=[factory.local, "http://localhost:0"]) as server:
        first, second = server.addresses()
        assert first != second
        assert first.startswith(f"{factory.scheme}://127.0.0.1:")
        assert not first.endswith(":0")
        assert second.startswith("http://localhost:")
        for url in (first, second):
            async with factory.channel(url) as client:
                assert await client.unary("/t.S/Echo", b"x") == b"x"


async def test_unix_socket(factory: ServerFactory, tmp_path: Path) -> None:
    """A Unix socket that is in use is rejected; a stale one is replaced."""
    url = f"unix://{tmp_path}/socket"
    async with factory.serving(urls=[url]) as server, factory.channel(url) as client:
        assert list(server.addresses()) == [url]
        assert await client.unary("/t.S/Echo", b"x") == b"x"
        assert "another server" in await factory.listen_error(url)
    assert not (tmp_path / "socket").exists()
    with socket.socket(socket.AF_UNIX) as stale:
        stale.bind(f"{tmp_path}/left")
    async with factory.serving(urls=[f"unix://{tmp_path}/left"]):
        pass


async def test_port_in_use(factory: ServerFactory) -> None:
    """A port in use is never shared; the error includes the address."""
    async with factory.serving() as server:
        url = server.addresses()[0]
        assert url in await factory.listen_error(url)


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("127.0.0.1:2379", "scheme"),
        ("ftp://127.0.0.1:2379", "scheme"),
        ("{}://127.0.0.1", "no port"),
        ("{}://:2379", "no host"),
        ("{}://127.0.0.1:99999", "Port"),
        ("{}://127.0.0.1:2379/path", "more than host and port"),
        ("unix://", "no path"),
        ("{}://no..name:2379", "label"),
        ("{}://no-such-host.invalid:2379", "no address"),
        ("{}://192.0.2.1:0", "cannot listen on"),
        ("{}s://127.0.0.1:0", "certificate"),
        ("https://127.0.0.1:0", "certificate"),
    ],
)
async def test_bad_urls(factory: ServerFactory, url: str, reason: str) -> None:
    """The error for an invalid listen URL includes the URL and the reason."""
    url = url.format(factory.scheme)
    message = await factory.listen_error(url)
    assert reason in message
    assert url in message


async def test_no_urls(factory: ServerFactory) -> None:
    """A server needs at least one URL."""
    assert "at least one" in await factory.listen_error()


async def test_drained_streams_get_etcds_error(factory: ServerFactory) -> None:
    """Draining fails open streams with "server stopped"."""

    opened: list[Stream] = []

    def open_stream(stream: Stream) -> StreamHandler:
        opened.append(stream)
        return StreamHandler()

    async with (
        factory.serving(bidi("/t.S/In", open_stream)) as server,
        factory.channel(server.addresses()[0]) as client,
    ):
        stream = await client.bidi_stream("/t.S/In")
        await stream.send(b"x")
        waiting = asyncio.create_task(expect_failure(stream.receive()))
        await until(lambda: bool(opened), "the stream")
        await server.drain(TIMEOUT_S)
        assert await waiting == ApiError(14, "etcdserver: server stopped")


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"cert_file": "none.crt"}, "none.crt"),
        ({"key_file": "none.key"}, "none.key"),
        ({"key_file": "ca.key"}, "cannot be used together"),
        ({"trusted_ca_file": "none.crt"}, "none.crt"),
        ({"trusted_ca_file": "ca.key"}, "contains no certificate"),
        ({"client_cert_auth": True}, "without a trusted CA file"),
    ],
)
async def test_bad_certificates(
    factory: ServerFactory, certificates: Path, changes: dict[str, Any], reason: str
) -> None:
    """Unusable files are reported before the listener opens."""
    paths = {
        name: str(certificates / value) if isinstance(value, str) else value
        for name, value in changes.items()
    }
    message = await factory.listen_error(
        f"{factory.scheme}s://127.0.0.1:0", tls=tls_options(certificates, **paths)
    )
    assert reason in message


async def test_requests_over_the_limit(factory: ServerFactory) -> None:
    """A message at the limit is accepted; a larger one gets gRPC's standard error."""
    async with (
        factory.serving(request_bytes_max=1000) as server,
        factory.channel(server.addresses()[0]) as client,
    ):
        assert len(await client.unary("/t.S/Echo", bytes(1000))) == 1000
        error = await expect_failure(client.unary("/t.S/Echo", bytes(1001)))
        text = "grpc: received message larger than max (1001 vs. 1000)"
        assert error == ApiError(8, text)
        for size in (100_000, 5_000_000):
            error = await expect_failure(client.unary("/t.S/Echo", bytes(size)))
            assert error.code == 8
            assert f"larger than max ({size} vs. " in error.message


@pytest.mark.parametrize("size", [11, 1_000_000])
async def test_stream_messages_over_the_limit(
    factory: ServerFactory, size: int
) -> None:
    """An oversized message ends its stream and cancels the handler."""
    events: list[str] = []

    class Recorder(StreamHandler):
        def on_message(self, message: bytes) -> None:
            events.append(f"message {len(message)}")

        def on_cancel(self) -> None:
            events.append("cancel")

    method = bidi("/t.S/In", lambda _: Recorder())
    async with (
        factory.serving(method, request_bytes_max=10) as server,
        factory.channel(server.addresses()[0]) as client,
    ):
        stream = await client.bidi_stream("/t.S/In")
        await stream.send(bytes(10))
        await stream.send(bytes(size))
        error = await expect_failure(stream.receive())
        assert error.code == 8
        assert f"larger than max ({size} vs. " in error.message
    assert events == ["message 10", "cancel"]


async def test_unread_responses_pause_reading(factory: ServerFactory) -> None:
    """A client that only sends is throttled when its queue fills; nothing is lost."""
    seen: list[int] = []

    class Amplify(StreamHandler):
        def __init__(self, stream: Stream) -> None:
            self.stream = stream

        def on_message(self, message: bytes) -> None:
            seen.append(len(message))
            self.stream.send(bytes(200_000))

    async with (
        factory.serving(bidi("/t.S/Amplify", Amplify)) as server,
        factory.channel(server.addresses()[0]) as client,
    ):
        stream = await client.bidi_stream("/t.S/Amplify")

        async def send_all() -> None:
            for _ in range(200):
                await stream.send(b"more")

        sending = asyncio.create_task(send_all())
        assert await settled(seen) < 100
        for count in range(200):
            assert len(await receive(stream) or b"") == 200_000
            assert len(seen) < count + 150
        await sending
        assert len(seen) == 200


async def test_stalled_stream_does_not_block_others(factory: ServerFactory) -> None:
    """Other calls on the connection proceed, and the stalled stream loses nothing."""
    sent: list[int] = []

    class Flood(StreamHandler):
        def __init__(self, stream: Stream) -> None:
            self.stream = stream

        def on_message(self, message: bytes) -> None:
            self.on_writable()

        def on_writable(self) -> None:
            while self.stream.writable() and len(sent) < 500:
                self.stream.send(b"%04d" % len(sent) + bytes(50_000))
                sent.append(1)
                if len(sent) == 500:
                    self.stream.finish()

    class Talk(StreamHandler):
        def __init__(self, stream: Stream) -> None:
            self.on_message = stream.send  # type: ignore[method-assign] # echoes

    async with (
        factory.serving(
            bidi("/t.S/Flood", Flood), bidi("/t.S/Talk", Talk), ECHO
        ) as server,
        factory.channel(server.addresses()[0]) as client,
    ):
        stalled = await client.bidi_stream("/t.S/Flood")
        await stalled.send(b"begin")
        assert await settled(sent) < 500, "nothing held the stream back"
        talk = await client.bidi_stream("/t.S/Talk")
        for number in range(20):
            await talk.send(b"%d" % number)
            assert await receive(talk) == b"%d" % number
            assert await client.unary("/t.S/Echo", b"x") == b"x"
        for number in range(500):
            assert (await receive(stalled) or b"")[:4] == b"%04d" % number
        assert await receive(stalled) is None
