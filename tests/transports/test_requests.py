"""Memory accounting for in-flight requests, in virtual time."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from tests.transports.virtual_server import BYTES_MAX, Server

from revstore.interfaces.transport import Call
from revstore_conformance.transport.clients import unary
from revstore_net.backlog import STALL_S
from revstore_net.requests import (
    CONNECTION_BYTES_FLOOR,
    CONNECTION_BYTES_MAX,
    REQUESTS_BYTES_MAX,
    OpenRequests,
    RequestTotal,
)
from revstore_tcp.framing import RecordType, cut
from revstore_tcp.messages import write_open

pytestmark = pytest.mark.usefixtures("virtual_time")

REQUEST_BYTES = 1_000_000
PART_BYTES = 200_000


@pytest.mark.parametrize("kind", ["grpc", "tcp"])
async def test_too_many_open_requests_pause_reading(kind: str) -> None:
    """The client is throttled, not rejected, and other connections are unaffected."""
    parked: list[Call] = []
    server = Server(
        kind,
        unary("/t.S/Park", lambda call, message: parked.append(call)),
        unary("/t.S/Echo", lambda call, message: call.reply(message)),
    )
    client = server.connect()
    await asyncio.sleep(0.001)
    body = bytes(REQUEST_BYTES)
    calls = []
    for _ in range(100):
        calls.append(asyncio.ensure_future(_call(server, client, body)))
        await asyncio.sleep(0.001)
    total = server.serving.requests
    assert total.count == len(parked) * REQUEST_BYTES
    assert CONNECTION_BYTES_MAX < total.count < 1.5 * CONNECTION_BYTES_MAX
    assert await server.call("/t.S/Echo") == 0
    completed = 0
    while completed < len(calls):
        for call in parked[completed:]:
            call.reply(b"")
            completed += 1
        await asyncio.sleep(0.001)
    assert await asyncio.gather(*calls) == [b""] * len(calls)
    assert total.count == 0


async def _call(server: Server, client: Any, body: bytes) -> bytes:
    if server.kind == "grpc":
        return bytes(await client.call("/t.S/Park", body))
    return bytes(await server.start(client, "/t.S/Park", body))


@pytest.mark.parametrize("kind", ["grpc", "tcp"])
async def test_partial_requests_share_a_limit(kind: str) -> None:
    """Clients that stall mid-request are disconnected under memory pressure."""
    server = Server(kind, unary("/t.S/Park", lambda call, message: None))
    clients = []
    for _ in range(100):
        client = server.connect()
        await asyncio.sleep(0.001)
        _send_partial(server, client)
        await asyncio.sleep(0.001)
        assert server.unfinished.total <= 2 * BYTES_MAX
        clients.append(client)
    assert not clients[-1].closing
    await asyncio.sleep(STALL_S)
    _send_partial(server, server.connect())
    await asyncio.sleep(0.001)
    assert server.unfinished.total <= BYTES_MAX


def _send_partial(server: Server, client: Any) -> None:
    """Send part of a large request."""
    body = bytes(PART_BYTES + 1000)
    if server.kind == "grpc":
        number = client.connection.call("/t.S/Park", None)
        # The length prefix announces more bytes than are sent.
        client.connection._sender.enqueue(
            client.connection._streams.find(number),
            (len(body).to_bytes(5, "big"), body[:PART_BYTES]),
            PART_BYTES + 5,
        )
        client.wake()
        return
    payload = write_open(b"/t.S/Park", b"", 0, body)
    parts = list(cut(RecordType.OPEN, 1, payload, 2))
    for part in parts[:-1]:
        client.add(part)


def test_light_connections_are_never_paused() -> None:
    """At the global limit, only connections above the floor are paused."""
    total = RequestTotal()
    total.count = REQUESTS_BYTES_MAX
    few, many = OpenRequests(total), OpenRequests(total)
    few.add(CONNECTION_BYTES_FLOOR)
    many.add(CONNECTION_BYTES_FLOOR + 1)
    assert not few.are_too_many()
    assert many.are_too_many()
    assert not many.are_few()
    many.add(-CONNECTION_BYTES_FLOOR // 2 - 1)
    assert many.are_few()
