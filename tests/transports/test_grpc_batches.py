"""The "grpc" transport's use of ``Method.batch``."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import pytest
from tests.transports.virtual import VirtualServer

from revstore.interfaces.transport import BatchFunction, Call, Method, MethodKind
from revstore.interfaces.transport_tools import INTERNAL_ERROR
from revstore_net import deadlines

pytestmark = pytest.mark.usefixtures("virtual_time")

PATH = "/t.S/Batch"


def make_server(batch: BatchFunction) -> VirtualServer:
    def unary(call: Call, message: bytes) -> None:
        call.reply(b"unary " + message)

    return VirtualServer("grpc", Method(PATH, MethodKind.UNARY, unary, batch=batch))


async def call_all(batch: BatchFunction, users: str) -> Sequence[object]:
    """Send numbered calls in one write, each with a user name as its metadata."""
    client = await make_server(batch).connect()
    calls = [client.call(PATH, b"%d" % n, {"user": u}) for n, u in enumerate(users)]
    return list(await asyncio.gather(*calls, return_exceptions=True))


async def test_batches_have_identical_metadata() -> None:
    """Only adjacent calls with the same metadata share a batch."""

    def batch(calls: Sequence[Call], messages: Sequence[bytes]) -> bool:
        for call in calls:
            call.reply(call.metadata()["user"].encode() + b"".join(messages))
        return True

    responses = await call_all(batch, "aabba")
    assert responses == [b"a01", b"a01", b"b23", b"b23", b"unary 4"]


async def test_declined_batch_is_served_call_by_call() -> None:
    """If the batch function returns False, each call goes to the unary function."""
    assert await call_all(lambda *_: False, "aa") == [b"unary 0", b"unary 1"]


async def test_exception_fails_the_unfinished_calls() -> None:
    """The calls are not served again, because they may have taken effect."""

    def batch(calls: Sequence[Call], messages: Sequence[bytes]) -> bool:
        calls[0].reply(b"done")
        raise ValueError

    assert await call_all(batch, "aab") == [b"done", INTERNAL_ERROR, b"unary 2"]


async def test_calls_are_tracked_individually() -> None:
    """Each call keeps its own deadline, and counts toward the memory limit."""

    def batch(calls: Sequence[Call], messages: Sequence[bytes]) -> bool:
        server.parked += calls
        return True

    server = make_server(batch)
    client = await server.connect()
    for timeout_s in (3.0, 1.0):
        client.start(PATH, bytes(2000), {}, timeout_s)
    await asyncio.sleep(2.0 + deadlines.GRACE_S)
    assert [call.cancelled() for call in server.parked] == [False, True]
    assert server.impl.requests.count == 2000
