"""Large responses wait for room, and slow clients cannot keep it, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from random import Random
from typing import Any
from unittest.mock import Mock

import hpack
import msgspec
import pytest

from revstore.api.http import HttpCall, HttpRoutes
from revstore.errors import ApiError
from revstore.interfaces.transport import Call, Method, MethodKind
from revstore_http2.codes import PREFACE, FrameType
from revstore_net import deadlines, response_room
from revstore_net.response_room import NO_ROOM, STUCK_S, Claim
from revstore_net.unread_responses import STALL_S, Backlog
from tests.support.http2.wire import END_BOTH, frame, settings
from tests.transports.support import ECHO, STREAM, grpc_and_tcp
from tests.transports.virtual import BACKLOG_BYTES, VirtualServer, attach

pytestmark = pytest.mark.usefixtures("virtual_time")

LIST = "/t.S/List"
LIST_BYTES = 1_000_000


class Lists:
    """Responds with the requested number of bytes, as soon as there is room."""

    def __init__(self, kind: str) -> None:
        self.server = VirtualServer(kind, Method(LIST, MethodKind.UNARY, self._serve))
        self.backlog = self.server.backlog
        self.peak_bytes = 0
        self.built = 0
        if kind == "grpc":
            impl: Any = self.server.impl
            impl.limits = msgspec.structs.replace(
                impl.limits, queued_bytes_max=BACKLOG_BYTES
            )

    def _serve(self, call: Call, message: bytes, error: ApiError | None = None) -> None:
        if error is not None:
            call.fail(error)
        elif call.claim_room(int(message), lambda e: self._serve(call, message, e)):
            self.built += 1
            call.reply(bytes(int(message)))
            self.peak_bytes = max(self.peak_bytes, self.backlog.total)

    async def fill(self, clients: int) -> list[Any]:
        return [
            await self.server.call_and_stall(LIST, LIST_BYTES) for _ in range(clients)
        ]


@grpc_and_tcp
@pytest.mark.slow
async def test_fast_readers_get_every_response(kind: str, long_run: bool) -> None:
    """Any mix of sizes succeeds, even above the limit, and memory stays bounded."""
    sizes = (100, 70_000, 600_000, 1_500_000, 6_000_000)
    for seed in range(100 if long_run else 3):
        random, lists = Random(seed), Lists(kind)
        clients = [await lists.server.connect() for _ in range(random.choice((1, 5)))]
        wanted = random.choices(sizes, k=25)
        calls = [random.choice(clients).call(LIST, b"%d" % size) for size in wanted]
        assert list(map(len, await asyncio.gather(*calls))) == wanted, f"seed {seed}"
        assert lists.peak_bytes <= BACKLOG_BYTES + 2 * max(wanted), f"seed {seed}"
        await asyncio.sleep(0.001)
        assert (lists.backlog.total, lists.backlog.room.claimed) == (0, 0)


@grpc_and_tcp
async def test_small_calls_pass_waiting_ones(kind: str) -> None:
    """They pass even on the same connection, and so do modest responses."""
    lists = Lists(kind)
    await lists.fill(6)
    client = await lists.server.connect()
    large = asyncio.ensure_future(client.call(LIST, b"%d" % LIST_BYTES))
    assert await client.call(ECHO, b"small") == b"small"
    assert len(await client.call(LIST, b"60000")) == 60_000
    assert not large.done()
    assert len(await large) == LIST_BYTES


async def test_tcp_reads_requests_while_large_responses_are_sent() -> None:
    """Otherwise a lease renewal would wait until all lists were read."""
    pipe = await Lists("tcp").server.call_and_stall(LIST, 8_000_000)
    assert pipe._reading


@grpc_and_tcp
async def test_newcomer_does_not_wait_for_a_crowd(kind: str) -> None:
    """Clients that never read lose their room, and most are not served before it."""
    lists, loop = Lists(kind), asyncio.get_running_loop()
    stalled = await lists.fill(60)
    started_at = loop.time()
    client = await lists.server.connect()
    for _ in range(3):
        assert len(await client.call(LIST, b"%d" % LIST_BYTES)) == LIST_BYTES
    assert loop.time() - started_at < 3 * STALL_S
    assert stalled[0].is_closing()
    assert lists.peak_bytes <= BACKLOG_BYTES + 2 * LIST_BYTES


@grpc_and_tcp
@pytest.mark.parametrize("ending", ["cancel", "deadline", "disconnect"])
async def test_ended_call_leaves_the_queue(kind: str, ending: str) -> None:
    """Its response is never built."""
    lists = Lists(kind)
    lists.backlog.add(BACKLOG_BYTES)
    client = await lists.server.connect()
    stream_id = client.start(LIST, b"%d" % LIST_BYTES, {}, 1.0)
    await asyncio.sleep(0.001)
    assert lists.backlog.room.waiting == 1
    if ending == "cancel":
        client.unary[stream_id] = asyncio.get_running_loop().create_future()
        client.cancel(stream_id)
    elif ending == "disconnect":
        client.abort()
    await asyncio.sleep(deadlines.lifetime_s(1.0) + 1 if ending == "deadline" else 0.1)
    assert lists.backlog.room.waiting == 0
    lists.backlog.add(-BACKLOG_BYTES)
    await asyncio.sleep(1)
    assert lists.built == 0


async def test_partly_sent_responses_count_in_full() -> None:
    """A client that reads all but the end of each response cannot hide their memory."""
    lists = Lists("grpc")
    client = await lists.server.connect(reads=False)
    client.start(LIST, b"%d" % LIST_BYTES, {})
    await asyncio.sleep(0.001)
    (link,) = lists.server.impl.links
    assert link.connection.queued_bytes < LIST_BYTES <= lists.backlog.total


@grpc_and_tcp
@pytest.mark.parametrize("ending", ["send", "finish", "cancel"])
async def test_stream_claims_one_message(kind: str, ending: str) -> None:
    """The room is free again once the stream has sent that message, or has ended."""
    server = VirtualServer(kind)
    await server.call_and_stall(STREAM)
    stream: Any = server.recorders[0].stream
    assert stream.claim_room(LIST_BYTES, Mock())
    assert server.backlog.room.claimed == LIST_BYTES
    getattr(stream, ending)(*([bytes(LIST_BYTES)] if ending == "send" else []))
    assert server.backlog.room.claimed == 0


GET = [(":method", "GET"), (":scheme", "http"), (":path", "/"), (":authority", "x")]
HTTP_REQUESTS = {
    "1.1": b"GET / HTTP/1.1\r\nhost: x\r\n\r\n",
    "2": PREFACE
    + settings()
    + frame(FrameType.HEADERS, END_BOTH, 1, hpack.Encoder().encode(GET)),
}


@pytest.mark.parametrize("version", HTTP_REQUESTS)
async def test_plain_http_responses_wait(version: str) -> None:
    """They share the room with gRPC's, and leave the queue with their client."""

    def serve(call: HttpCall) -> None:
        if call.claim_room(LIST_BYTES, lambda _: serve(call)):
            call.respond(200, {}, bytes(LIST_BYTES))

    routes = HttpRoutes()
    routes.register("/", serve)
    server = VirtualServer("grpc", http=routes)
    server.impl.http = routes
    pipes = []
    for _ in range(10):
        pipes.append(attach(server.impl.make_link(), HTTP_REQUESTS[version]))
        await asyncio.sleep(0.001)
    room = server.backlog.room
    assert room.waiting >= 6
    assert room.budget <= server.backlog.total <= room.budget + LIST_BYTES
    for pipe in pipes:
        pipe.close()
    await asyncio.sleep(0.001)
    assert (room.waiting, room.claimed, server.backlog.total) == (0, 0, 0)


def make_backlog() -> Backlog:
    return Backlog(asyncio.get_running_loop().time, 64_000_000)


def wait_for_room(backlog: Backlog, client: object = "c") -> list[ApiError | None]:
    """Queue a large claim; return the list that receives its outcome."""
    outcomes: list[ApiError | None] = []
    assert not Claim(backlog.room, client).request(10_000_000, outcomes.append)
    return outcomes


@pytest.mark.parametrize(("bytes_per_s", "is_evicted"), [(1, True), (300_000, False)])
async def test_a_trickle_is_not_progress(bytes_per_s: int, is_evicted: bool) -> None:
    """A client on a slow link keeps its room, but not one that reads single bytes."""
    backlog, client = make_backlog(), Mock()
    backlog.set(client, 60_000_000)
    outcomes = wait_for_room(backlog)
    for second in range(20):
        if not client.abort.called:
            backlog.set(client, 60_000_000 - second * bytes_per_s)
        await asyncio.sleep(1)
    assert client.abort.called == is_evicted
    assert outcomes == [None] * is_evicted


async def test_stuck_queue_fails_its_calls() -> None:
    """Calls do not wait forever for clients that cannot be disconnected."""
    backlog = make_backlog()
    backlog.add(60_000_000)
    outcomes = wait_for_room(backlog)
    await asyncio.sleep(STUCK_S - 1)
    assert outcomes == []
    await asyncio.sleep(2)
    assert (outcomes, backlog.room.waiting) == ([NO_ROOM], 0)


async def test_waiting_calls_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """The connection that fills the queue is refused, and others still get in."""
    monkeypatch.setattr(response_room, "WAITING_MAX", 5)
    backlog = make_backlog()
    backlog.add(60_000_000)
    outcomes = [wait_for_room(backlog, client) for client in "aaaaaab"]
    await asyncio.sleep(0)
    assert outcomes == [[]] * 5 + [[NO_ROOM], []]


async def test_modest_responses_pass_within_a_limit() -> None:
    """Responses that pass the queue and are not read cannot add up without end."""
    backlog, passed = make_backlog(), 0
    backlog.add(60_000_000)
    ignore: Callable[[object], None] = Mock()
    for _ in range(100):
        claim = Claim(backlog.room, "c")
        if claim.request(500_000, ignore) and backlog.maybe_accept(500_000, claim):
            backlog.add(500_000)
            passed += 500_000
    assert passed == 64_000_000 // 8
