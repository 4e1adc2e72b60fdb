"""Large responses wait for room, and slow clients cannot keep it, in virtual time."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Any
from unittest.mock import Mock

import hpack
import msgspec
import pytest

from revstore.errors import STOPPED, ApiError
from revstore.interfaces.transport import Call, Method, MethodKind
from revstore_http2.codes import PREFACE, FrameType
from revstore_member.api.http import HttpCall, HttpRoutes
from revstore_net import deadlines, inflight_requests
from revstore_net.response_room import NO_ROOM, Claim
from revstore_net.unread_responses import STALL_S, Backlog
from tests.support.http2.wire import END_BOTH, frame, settings
from tests.transports.support import ECHO, PARK, STREAM, grpc_and_tcp
from tests.transports.virtual import BACKLOG_BYTES, VirtualServer, attach

pytestmark = pytest.mark.usefixtures("virtual_time")

LIST = "/t.S/List"
LIST_BYTES = 1_000_000


class Lists:
    """Responds with the requested number of bytes, as soon as there is room."""

    def __init__(self, kind: str) -> None:
        self.server = VirtualServer(kind, Method(LIST, MethodKind.UNARY, self.serve))
        self.backlog = self.server.backlog
        self.peak_bytes = 0
        self.built = 0
        if kind == "grpc":
            impl: Any = self.server.impl
            impl.limits = msgspec.structs.replace(
                impl.limits, queued_bytes_max=BACKLOG_BYTES
            )

    def serve(self, call: Call, message: bytes, error: ApiError | None = None) -> None:
        if error is not None:
            call.fail(error)
        elif call.claim_room(int(message), lambda e: self.serve(call, message, e)):
            self.built += 1
            call.reply(bytes(int(message)))
            self.peak_bytes = max(self.peak_bytes, self.backlog.total)

    def block(self) -> Claim:
        """Take all the room. Releasing the result lets calls proceed in turn."""
        room = self.backlog.room
        self.backlog.add(room.capacity)
        claim = Claim(room, "blocker")
        assert claim.request(LIST_BYTES, Mock())
        return claim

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
    blocker = lists.block()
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
    blocker.release()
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
    assert room.waiting == 5
    assert BACKLOG_BYTES <= server.backlog.total <= room.capacity + LIST_BYTES
    for pipe in pipes:
        pipe.close()
    await asyncio.sleep(0.001)
    assert (room.waiting, room.claimed, server.backlog.total) == (0, 0, 0)


def padded(size: int) -> bytes:
    """Return a request of a megabyte for a response of ``size`` bytes."""
    return (b"%d" % size).ljust(1_000_000)


@grpc_and_tcp
@pytest.mark.parametrize("claims_at_once", [True, False])
async def test_waiting_requests_do_not_stop_reading(
    kind: str, claims_at_once: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Small calls and flow-control credit get through, so every call is answered."""
    monkeypatch.setattr(inflight_requests, "CONNECTION_BYTES_MAX", 4_500_000)
    lists = Lists(kind)
    blocker = lists.block()
    client, calls = await lists.server.connect(), []
    for _ in range(8):
        path = LIST if claims_at_once else PARK
        calls.append(asyncio.ensure_future(client.call(path, padded(LIST_BYTES))))
        await asyncio.sleep(0.001)
    for _ in range(2):  # The first five calls have stopped the reading.
        while lists.server.parked:
            lists.serve(lists.server.parked.pop(), padded(LIST_BYTES))
        await asyncio.sleep(0.001)
    async with asyncio.timeout(1):
        assert await client.call(ECHO, b"renewal") == b"renewal"
        assert lists.backlog.room.waiting == len(calls)
        blocker.release()
        assert set(map(len, await asyncio.gather(*calls))) == {LIST_BYTES}
    (link,) = lists.server.impl.links
    assert (link.requests.count, link.requests.waiting) == (0, 0)


@grpc_and_tcp
async def test_waiting_requests_are_bounded(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The calls beyond the server's limit are rejected, and the others answered."""
    monkeypatch.setattr(inflight_requests, "REQUESTS_BYTES_MAX", 5_500_000)
    lists = Lists(kind)
    blocker = lists.block()
    client, calls = await lists.server.connect(), []
    for _ in range(8):
        calls.append(asyncio.ensure_future(client.call(LIST, padded(70_000))))
        await asyncio.sleep(2 * inflight_requests.PACING_S)
        assert lists.server.impl.requests.count <= 5_500_000
    blocker.release()
    outcomes = await asyncio.gather(*calls, return_exceptions=True)
    assert outcomes == [bytes(70_000)] * 5 + [NO_ROOM] * 3


@grpc_and_tcp
@pytest.mark.slow
async def test_client_is_paced_while_its_calls_complete(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """None is rejected, although they come faster and add up to over the limit."""
    monkeypatch.setattr(inflight_requests, "REQUESTS_BYTES_MAX", 16_000_000)
    loop = asyncio.get_running_loop()

    def write(call: Call, _: object) -> None:
        def commit(error: ApiError | None = None) -> None:
            if error is None:
                loop.call_later(0.1, call.reply, b"")
            else:
                call.fail(error)

        if call.claim_room(BACKLOG_BYTES, commit):
            commit()

    server = VirtualServer(kind, Method(LIST, MethodKind.UNARY, write))
    server.impl.partial_requests = Backlog(loop.time)
    if kind == "grpc":
        impl: Any = server.impl
        impl.limits = msgspec.structs.replace(impl.limits, unfinished_bytes_max=3 << 20)
    client, calls = await server.connect(), []
    for _ in range(50):
        calls.append(asyncio.ensure_future(client.call(LIST, padded(0))))
        await asyncio.sleep(0.02)
    if kind == "grpc":
        async with asyncio.timeout(0.01):
            assert await client.call(ECHO, b"renewal") == b"renewal"
    assert await asyncio.gather(*calls) == [b""] * 50


@grpc_and_tcp
async def test_pacing_ends_when_calls_stop_completing(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The credit that they wait for may be queued behind a large request."""
    monkeypatch.setattr(inflight_requests, "REQUESTS_BYTES_MAX", 9_000_000)
    lists = Lists(kind)
    lists.block()
    client = await lists.server.connect()
    for path in [PARK] + [LIST] * 5:
        client.start(path, padded(LIST_BYTES), {})
        await asyncio.sleep(0.001)
    lists.server.parked.pop().reply(b"")
    client.start(PARK, padded(0), {})
    await asyncio.sleep(inflight_requests.PACING_S / 2)
    assert not lists.server.parked
    await asyncio.sleep(inflight_requests.PACING_S)
    assert lists.server.parked


@pytest.mark.parametrize("ending", ["resume", "disconnect"])
async def test_our_pause_is_not_the_clients_stall(
    ending: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A client whose credit we do not read has its full time once we read again."""
    monkeypatch.setattr(inflight_requests, "CONNECTION_BYTES_MAX", 500_000)
    monkeypatch.setattr(inflight_requests, "CONNECTION_BYTES_FLOOR", 100_000)
    lists = Lists("grpc")
    client = await lists.server.connect()
    client.start(PARK, padded(0), {})
    await asyncio.sleep(0.001)
    (link,) = lists.server.impl.links
    lists.backlog.set(link, BACKLOG_BYTES)
    await asyncio.sleep(10 * STALL_S)
    lists.backlog.evict_slow_clients()
    assert not link.closing
    if ending == "disconnect":
        client.abort()
        await asyncio.sleep(0.001)
        assert not lists.backlog._paused_at
        return
    lists.server.parked.pop().reply(b"")
    await asyncio.sleep(STALL_S - 1)
    lists.backlog.evict_slow_clients()
    assert not link.closing
    await asyncio.sleep(2)
    lists.backlog.evict_slow_clients()
    assert link.closing


@grpc_and_tcp
async def test_drain_fails_waiting_calls(kind: str) -> None:
    """They do not use up the grace period, even if they begin to wait during it."""
    lists = Lists(kind)
    lists.block()
    client = await lists.server.connect()
    calls = [asyncio.ensure_future(client.call(p, b"70000")) for p in (LIST, PARK)]
    await asyncio.sleep(0.001)
    async with asyncio.timeout(3):
        drain = asyncio.ensure_future(lists.server.impl.drain(60))
        await asyncio.sleep(0.001)
        lists.serve(lists.server.parked.pop(), b"70000")
        assert await asyncio.gather(*calls, return_exceptions=True) == [STOPPED] * 2
        await drain
