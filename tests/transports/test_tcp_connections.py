"""Client connections over "tcp": addresses, TLS, keepalive and draining."""

from __future__ import annotations

import asyncio
import ssl
from pathlib import Path

from tests.transports.server_support import ServerFactory, tls_options
from tests.transports.tcp_support import raw, serving

from revstore.errors import ApiError
from revstore.interfaces.transport import Call
from revstore_conformance.transport.clients import (
    TIMEOUT_S,
    expect_failure,
    unary,
    until,
)
from revstore_net.tls import client_context
from revstore_tcp.client import TcpChannel
from revstore_tcp.framing import RecordType, record
from revstore_tcp.messages import GoAway, read_end, read_goaway, write_open
from revstore_tcp.transport import TcpTransport


async def test_unix_socket_in_missing_directory() -> None:
    """The error for a missing directory includes the URL and the reason."""
    url = "unix:///no/such/folder/socket"
    message = await ServerFactory(TcpTransport, "tcp").listen_error(url)
    assert "No such file" in message
    assert url in message


async def test_connection_refused() -> None:
    """Calling a closed port fails with UNAVAILABLE and reports the URL."""
    async with serving() as server:
        url = server.addresses()[0]
    async with TcpChannel(url) as client:
        error = await expect_failure(client.unary("/t.S/Echo", b""))
        assert error.code == 14
        assert url in error.message


async def test_drain_lets_running_call_finish() -> None:
    """Running calls finish within the grace period; new ones are rejected."""
    calls: list[Call] = []
    method = unary("/t.S/Park", lambda call, message: calls.append(call))
    async with (
        serving(method) as server,
        TcpChannel(server.addresses()[0]) as client,
        raw(server) as other,
    ):
        await other.until(RecordType.WELCOME)
        response = asyncio.create_task(client.unary("/t.S/Park", b""))
        await until(lambda: bool(calls), "the call")
        draining = asyncio.create_task(server.drain(TIMEOUT_S))
        code, text = read_goaway(await other.until(RecordType.GOAWAY))
        assert (code, text) == (GoAway.DRAIN, "etcdserver: server stopped")
        other.send(record(RecordType.OPEN, 1, write_open(b"/t.S/Park", b"", 0, b""), 2))
        error = read_end(await other.until(RecordType.END))
        assert error == ApiError(14, "etcdserver: server stopped")
        calls[0].reply(bytes(3_000_000))
        assert len(await response) == 3_000_000
        await draining


async def test_pings() -> None:
    """Pings are echoed; too many close the connection, as in gRPC."""
    async with serving(keepalive_min_time_s=1000.0) as server, raw(server) as client:
        client.send(record(RecordType.PING, 0, b"12345678"))
        assert await client.until(RecordType.PONG) == b"12345678"
        for _ in range(3):
            client.send(record(RecordType.PING, 0))
        code, reason = read_goaway(await client.until(RecordType.GOAWAY))
        assert (code, reason) == (GoAway.PINGS, "too_many_pings")
        await client.closed()


async def test_server_keepalive() -> None:
    """The server pings idle clients and drops only those that do not respond."""
    quick = {"keepalive_interval_s": 0.02, "keepalive_timeout_s": 0.5}
    async with (
        serving(**quick) as server,
        TcpChannel(server.addresses()[0]) as alive,
        raw(server) as silent,
    ):
        assert await alive.unary("/t.S/Echo", b"x") == b"x"
        await silent.until(RecordType.PING)
        await silent.closed()
        assert len(server._serving.links) == 1
        assert await alive.unary("/t.S/Echo", b"x") == b"x"


async def test_client_keepalive() -> None:
    """Keepalive lets a client detect an unresponsive server."""
    method = unary("/t.S/Park", lambda call, message: None)
    async with (
        serving(method) as server,
        TcpChannel(
            server.addresses()[0], keepalive_s=0.01, keepalive_timeout_s=0.05
        ) as client,
    ):
        task = asyncio.ensure_future(client.unary("/t.S/Park", b""))
        links = server._serving.links
        await until(lambda: any(link.calls for link in links), "the call")
        for link in links:
            assert link.transport is not None
            link.transport.pause_reading()
        error = await expect_failure(task)
        assert error.code == 14
        assert "does not respond to pings" in error.message


async def test_tls(certificates: Path) -> None:
    """Large messages work over TLS; an untrusted server is UNAVAILABLE."""
    async with serving(
        urls=["tcps://127.0.0.1:0"], tls=tls_options(certificates)
    ) as server:
        url = server.addresses()[0]
        assert url.startswith("tcps://127.0.0.1:")
        context = client_context(str(certificates / "ca.crt"))
        async with TcpChannel(url, context) as client:
            assert await client.unary("/t.S/Echo", bytes(900_000)) == bytes(900_000)
        async with TcpChannel(url, ssl.create_default_context()) as client:
            error = await expect_failure(client.unary("/t.S/Echo", b""))
            assert error.code == 14
