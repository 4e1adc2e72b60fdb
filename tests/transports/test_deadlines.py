"""Server-side deadlines, in virtual time: the client always times out first."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from revstore.errors import ApiError
from revstore_grpc.client import GrpcClientStream
from revstore_net import deadlines
from revstore_tcp.client import TcpClientStream
from tests.transports.support import PARK, STREAM, grpc_and_tcp
from tests.transports.virtual import VirtualServer

pytestmark = [pytest.mark.usefixtures("virtual_time"), grpc_and_tcp]

DEADLINE_S = 0.05


def start_calls(kind: str, link: Any) -> list[asyncio.Future[bytes | None]]:
    """Start a unary call and a stream whose deadlines only the server enforces."""
    stream_id = link.start(STREAM, None, {}, DEADLINE_S)
    if kind == "grpc":
        call = GrpcClientStream(link, link.start(PARK, b"", {}, DEADLINE_S)).receive()
        stream = GrpcClientStream(link, stream_id).receive()
    else:
        call = link.call(PARK, b"", {}, DEADLINE_S)
        stream = TcpClientStream(link, stream_id).receive()
    return [asyncio.ensure_future(call), asyncio.ensure_future(stream)]


async def test_call_expires_after_grace_period(kind: str) -> None:
    """The server fails a call a few seconds after its deadline.

    etcd clients neither mistake the status for their own deadline nor retry a write.
    """
    server = VirtualServer(kind)
    responses = start_calls(kind, await server.connect())
    await asyncio.sleep(DEADLINE_S + deadlines.GRACE_S - 1e-6)
    assert not any(response.done() for response in responses)
    assert not server.parked[0].cancelled()
    assert not server.recorders[0].events
    await asyncio.sleep(2e-6)
    errors = [response.exception() for response in responses]
    assert errors == [ApiError(14, "etcdserver: request timed out")] * 2
    assert server.parked[0].cancelled()
    assert server.recorders[0].events == ["cancel"]
    server.parked[0].reply(b"too late")


async def test_late_response_is_sent(kind: str) -> None:
    """A client that is still waiting after the deadline gets the response."""
    server = VirtualServer(kind)
    response, _ = start_calls(kind, await server.connect())
    await asyncio.sleep(DEADLINE_S + 1.0)
    server.parked[0].reply(b"late")
    assert await response == b"late"
