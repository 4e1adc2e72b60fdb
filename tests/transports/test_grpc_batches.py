"""The "grpc" transport's use of ``Method.batch``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from itertools import product
from typing import Any

import pytest

from revstore.interfaces.transport import (
    BATCH_CALLS_MAX,
    BatchFunction,
    Call,
    CallBatch,
    Method,
    MethodKind,
)
from revstore.interfaces.transport_tools import INTERNAL_ERROR
from revstore_net import deadlines
from tests.transports.virtual import VirtualServer

pytestmark = pytest.mark.usefixtures("virtual_time")

PATH = "/t.S/Batch"
STEPS: dict[str, Callable[[CallBatch, asyncio.Future[bytes], Any], object]] = {
    "reply": lambda batch, call, client: batch.reply([b"a", b"b", b"c"]),
    "large": lambda batch, call, client: batch.reply([b"a", bytes(100_000), b"c"]),
    "fail": lambda batch, call, client: batch.split()[0].fail(INTERNAL_ERROR),
    "cancel": lambda batch, call, client: call.cancel(),
    "disconnect": lambda batch, call, client: client.abort(),
}


def make_server(batch: BatchFunction) -> VirtualServer:
    def unary(call: Call, message: bytes) -> None:
        call.reply(b"unary " + message)

    return VirtualServer("grpc", Method(PATH, MethodKind.UNARY, unary, batch=batch))


def make_parking_server() -> tuple[VirtualServer, list[CallBatch]]:
    """Return a server that leaves its batches unanswered, and the list of them."""
    parked: list[CallBatch] = []

    def batch(calls: CallBatch, messages: Sequence[bytes]) -> bool:
        parked.append(calls)
        return True

    return make_server(batch), parked


async def call_all(batch: BatchFunction, users: str) -> Sequence[object]:
    """Send numbered calls in one write, each with a user name as its metadata."""
    client = await make_server(batch).connect()
    calls = [client.call(PATH, b"%d" % n, {"user": u}) for n, u in enumerate(users)]
    return list(await asyncio.gather(*calls, return_exceptions=True))


async def test_batches_have_identical_metadata() -> None:
    """Only adjacent calls with the same metadata share a batch."""

    def batch(calls: CallBatch, messages: Sequence[bytes]) -> bool:
        response = calls.metadata()["user"].encode() + b"".join(messages)
        calls.reply([response] * len(messages))
        return True

    responses = await call_all(batch, "aabba")
    assert responses == [b"a01", b"a01", b"b23", b"b23", b"unary 4"]


async def test_declined_batch_is_served_call_by_call() -> None:
    """If the batch function returns False, each call goes to the unary function."""
    assert await call_all(lambda *_: False, "aa") == [b"unary 0", b"unary 1"]


async def test_exception_fails_the_unfinished_calls() -> None:
    """The calls are not served again, because they may have taken effect."""

    def batch(calls: CallBatch, messages: Sequence[bytes]) -> bool:
        calls.split()[0].reply(b"done")
        raise ValueError

    assert await call_all(batch, "aab") == [b"done", INTERNAL_ERROR, b"unary 2"]


@pytest.mark.parametrize(("size", "counted"), [(2000, 2000), (10, 0)])
async def test_calls_are_tracked_individually(size: int, counted: int) -> None:
    """Each call keeps its own deadline, and if large, counts toward the memory limit."""
    server, parked = make_parking_server()
    client = await server.connect()
    for timeout_s in (3.0, 1.0):
        client.start(PATH, bytes(size), {}, timeout_s)
    await asyncio.sleep(2.0 + deadlines.GRACE_S)
    assert [call.cancelled() for call in parked[0].split()] == [False, True]
    assert server.impl.requests.count == counted


@pytest.mark.parametrize("step", STEPS)
async def test_large_requests_stay_one_batch(step: str) -> None:
    """A batch of large requests counts toward the memory limit until it has ended."""
    server, parked = make_parking_server()
    client = await server.connect()
    calls = [asyncio.ensure_future(client.call(PATH, bytes(2000), {})) for _ in "abc"]
    await asyncio.sleep(0.001)
    (link,) = server.impl.links
    assert (len(link.batches), server.impl.requests.count) == (1, 6000)
    for name in (step, "reply"):
        STEPS[name](parked[0], calls[1], client)
        await asyncio.sleep(0.001)
        assert server.impl.requests.count == 2000 * len(link.calls)
    await asyncio.gather(*calls, return_exceptions=True)
    assert server.impl.requests.count == 0


async def test_batch_size_is_limited() -> None:
    """A long run of calls is served as several batches."""

    def batch(calls: CallBatch, messages: Sequence[bytes]) -> bool:
        calls.reply([b"%d" % len(messages)] * len(messages))
        return True

    responses = await call_all(batch, "a" * (BATCH_CALLS_MAX + 2))
    assert responses == [b"%d" % BATCH_CALLS_MAX] * BATCH_CALLS_MAX + [b"2", b"2"]


@pytest.mark.parametrize("steps", list(product(STEPS, repeat=3)), ids="-".join)
async def test_each_call_ends_once(steps: Sequence[str]) -> None:
    """In any order of events, each call is counted once and then forgotten (T-01)."""
    server, parked = make_parking_server()
    client = await server.connect()
    calls = [asyncio.ensure_future(client.call(PATH, b"", {})) for _ in range(3)]
    await asyncio.sleep(0.001)
    (link,) = server.impl.links
    for step in (*steps, "reply"):
        STEPS[step](parked[0], calls[1], client)
        await asyncio.sleep(0.001)
    responses = await asyncio.gather(*calls, return_exceptions=True)
    counts = server.table[PATH].counts
    assert counts.succeeded == sum(type(response) is bytes for response in responses)
    assert counts.succeeded + sum(counts.failed.values()) == counts.started == 3
    assert not link.calls
    assert not link.batches
