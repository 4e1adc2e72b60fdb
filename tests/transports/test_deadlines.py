"""Server-side deadlines, in virtual time: the client always times out first."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable

import pytest
from tests.transports.virtual import join

from revstore.errors import ApiError
from revstore.interfaces.transport import (
    Call,
    ServeOptions,
    ServiceTable,
    StreamHandler,
)
from revstore_conformance.transport.clients import bidi, make_table, unary
from revstore_grpc.client import ClientLink as GrpcClientLink
from revstore_grpc.client import GrpcClientStream
from revstore_grpc.server import ServerLink as GrpcServerLink
from revstore_grpc.server import Serving as GrpcServing
from revstore_grpc.server import limits_of
from revstore_http2.limits import Limits
from revstore_net import deadlines
from revstore_tcp.client import ClientLink as TcpClientLink
from revstore_tcp.client import TcpClientStream
from revstore_tcp.server import ServerLink as TcpServerLink
from revstore_tcp.server import Serving as TcpServing

pytestmark = pytest.mark.usefixtures("virtual_time")

OPTIONS = ServeOptions(urls=())
TIMEOUT_S = 0.05


async def _connect_grpc(table: ServiceTable) -> GrpcClientLink:
    loop = asyncio.get_running_loop()
    client = GrpcClientLink(loop, "http://x:1", "x:1", "http", Limits())
    serving = GrpcServing(table, limits_of(OPTIONS), None, loop.time)
    join(loop, client, GrpcServerLink(loop, serving))
    await asyncio.sleep(0)
    return client


async def _connect_tcp(table: ServiceTable) -> TcpClientLink:
    loop = asyncio.get_running_loop()
    client = TcpClientLink(loop, "tcp://x:1", 0, 0, 0)
    join(loop, client, TcpServerLink(loop, TcpServing(table, OPTIONS, loop.time)))
    await client.welcome
    return client


async def _open(kind: str, table: ServiceTable) -> list[asyncio.Future[bytes | None]]:
    """Start a unary call and a stream whose deadlines only the server enforces."""
    responses: list[Awaitable[bytes | None]] = []
    if kind == "grpc":
        link = await _connect_grpc(table)
        for path, message in (("/t.S/Park", b""), ("/t.S/In", None)):
            number = link.start(path, message, {}, TIMEOUT_S)
            stream = link.streams[number] = GrpcClientStream(link, number)
            responses.append(stream.receive())
    else:
        tcp = await _connect_tcp(table)
        timeout_ms = round(TIMEOUT_S * 1000)
        number = tcp.open("/t.S/Park", b"", timeout_ms, b"")
        response = tcp.unary[number] = asyncio.get_running_loop().create_future()
        responses.append(response)
        number = tcp.open_bare("/t.S/In", b"", timeout_ms)
        other = tcp.streams[number] = TcpClientStream(tcp, number)
        responses.append(other.receive())
    return [asyncio.ensure_future(response) for response in responses]


@pytest.mark.parametrize("kind", ["grpc", "tcp"])
async def test_call_expires_after_grace_period(kind: str) -> None:
    """The server fails a call a few seconds after its deadline.

    etcd clients neither mistake the status for their own deadline nor retry a write.
    """
    parked: list[Call] = []
    cancelled: list[float] = []

    class Recorder(StreamHandler):
        def on_cancel(self) -> None:
            cancelled.append(asyncio.get_running_loop().time())

    loop = asyncio.get_running_loop()
    table = make_table(
        unary("/t.S/Park", lambda call, message: parked.append(call)),
        bidi("/t.S/In", lambda stream: Recorder()),
    )
    start = loop.time()
    responses = await _open(kind, table)
    await asyncio.sleep(TIMEOUT_S + deadlines.GRACE_S - 0.001)
    assert not any(response.done() for response in responses)
    assert not parked[0].cancelled()
    assert not cancelled
    results = await asyncio.gather(*responses, return_exceptions=True)
    assert results == [ApiError(14, "etcdserver: request timed out")] * 2
    assert parked[0].cancelled()
    assert cancelled[0] - start == pytest.approx(TIMEOUT_S + deadlines.GRACE_S)
    parked[0].reply(b"too late")


@pytest.mark.parametrize("kind", ["grpc", "tcp"])
async def test_late_response_is_sent(kind: str) -> None:
    """A client that is still waiting after the deadline gets the response."""
    parked: list[Call] = []
    table = make_table(
        unary("/t.S/Park", lambda call, message: parked.append(call)),
        bidi("/t.S/In", lambda stream: StreamHandler()),
    )
    response, _ = await _open(kind, table)
    await asyncio.sleep(TIMEOUT_S + 1.0)
    parked[0].reply(b"late")
    assert await response == b"late"
