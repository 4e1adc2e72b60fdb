"""gRPC peers: hostile callers, hostile servers and invalid input.

The transport contract itself is tested in ``tests/conformance``.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Iterator
from typing import Any

import grpc
import grpc.aio
import hpack
import msgspec
import pytest
from google_crc32c import value as crc32c

from revstore.errors import ApiError, Code, TransportError
from revstore.interfaces.channel import NotSent
from revstore.interfaces.peers import Lane
from revstore_conformance.transport.members import (
    DEFAULT_CLUSTER,
    TIMEOUT_S,
    PeerGroup,
    captured_logs,
    was_logged,
)
from revstore_conformance.transport.server import until
from revstore_grpc.client import ClientLink
from revstore_grpc.peer_wire import (
    LANE_PATH,
    META_BYTES_MAX,
    PEER_FRAME_BYTES_MAX,
    STREAM_PATH,
    Accepted,
    Credit,
    Finish,
    Messages,
    Metadata,
    Open,
    Part,
    Ping,
    Pong,
    Rejected,
    encode,
    read_pong,
    read_response,
    write_welcome,
)
from revstore_grpcio.client import GrpcioClient
from revstore_http2.codes import PREFACE, FrameType
from revstore_net import unread_responses
from tests.support.http2 import wire
from tests.transports.grpc_peers_support import (
    FAKE,
    RAW_CALLER,
    VALID_HELLO,
    assert_unaffected,
    fake_peer,
    hang,
    make_hello,
    raw_call,
    raw_stream,
)
from tests.transports.support import (
    Logs,
    assert_no_library_warnings,
    assert_read_fails,
    connected_pair,
    exchange,
    make_cluster,
    open_socket,
)

NO_SENDER = tuple(pair for pair in VALID_HELLO if pair[0] != "revstore-sender")
BAD_SENDER = "revstore-sender is missing or not a number"


@pytest.fixture
def cluster(logs: Logs) -> Iterator[PeerGroup]:
    yield make_cluster("grpc")
    assert_no_library_warnings(logs)


async def test_garbage_on_peer_port(cluster: PeerGroup) -> None:
    """P-13: invalid HTTP/2 closes only its own connection."""
    rng = random.Random(20261122)
    settings = b"\x00\x00\x00\x04\x00\x00\x00\x00\x00"
    _, m2 = await connected_pair(cluster)
    for prefix in (b"", b"PRI * HTTP/2.0\r\n", PREFACE, PREFACE + settings) * 10:
        data = prefix + rng.randbytes(rng.choice((30, 300, 20_000)))
        with contextlib.suppress(OSError):
            await exchange(m2.peers.addresses()[0], data, eof=True)
    await assert_unaffected(cluster)


@pytest.mark.parametrize(
    ("hello", "reason"),
    [
        ((), "does not speak protocol 1"),
        ((("revstore-protocol", "2"),), "does not speak protocol 1"),
        ((("revstore-protocol", "1"),), "revstore-lane is missing or not a number"),
        ((("revstore-protocol", "1"), ("revstore-lane", "7")), "unknown lane 7"),
        (NO_SENDER, BAD_SENDER),
        ((*NO_SENDER, ("revstore-sender", "-")), BAD_SENDER),
        ((*NO_SENDER, ("revstore-sender", "f" * 17)), BAD_SENDER),
    ],
)
async def test_invalid_hello(cluster: PeerGroup, hello: Metadata, reason: str) -> None:
    """A caller that fails to identify itself is rejected and logged."""
    _, m2 = await connected_pair(cluster)
    with captured_logs() as lines:
        async with raw_call(m2, hello) as caller:
            await caller.expect_status(Code.INVALID_ARGUMENT, reason)
    assert was_logged(lines, "connection ended", reason)
    await assert_unaffected(cluster)


@pytest.mark.parametrize(
    ("hello", "reason"),
    [
        (make_hello(cluster_id=0xBAD), "cluster id mismatch"),
        (make_hello(to=3), "member id mismatch"),
        (make_hello(sender=2), "claims to be member 2"),
        (make_hello(sender=0), "claims to be member 0"),
    ],
)
@pytest.mark.parametrize("path", ["/revstore.Peers/Lane", "/revstore.Peers/Stream"])
async def test_wrong_identity(
    cluster: PeerGroup, hello: Metadata, reason: str, path: str
) -> None:
    """P-07: both lanes and streams reject and log a wrong cluster or member id."""
    _, m2 = await connected_pair(cluster)
    with captured_logs() as lines:
        async with raw_call(m2, hello, path) as caller:
            await caller.expect_status(Code.FAILED_PRECONDITION, reason)
    assert was_logged(lines, "rejected a member", reason)
    await assert_unaffected(cluster)


async def test_client_calls_peer_url(cluster: PeerGroup) -> None:
    """A client that calls a peer URL gets an error explaining the mistake."""
    m2 = await cluster.start(2)
    async with GrpcioClient(m2.peers.addresses()[0]) as client:
        with pytest.raises(ApiError, match="this is a peer URL"):
            await client.unary("/etcdserverpb.KV/Range", b"")


BAD_LANE_FRAMES = [
    (b"", "invalid frame"),
    (b"\xc1garbage", "invalid frame"),
    (b"\x91" * 5000, "invalid frame"),
    (msgspec.msgpack.encode([1, ["text"]]), "invalid frame"),
    (msgspec.msgpack.encode([3, -1]), "invalid frame"),
    (msgspec.msgpack.encode([77, b""]), "invalid frame"),
    (encode(Open(b"")), "invalid frame"),
    (encode(Messages([b"x"])) + b"more", "invalid frame"),
    (encode(Part(1 << 40, b"x")), "over the limit"),
    (encode(Part(4, b"")), "does not belong"),
    (encode(Part(4, b"12345")), "longer than its declared length"),
]


@pytest.mark.parametrize(("data", "reason"), BAD_LANE_FRAMES)
async def test_garbage_on_a_lane(cluster: PeerGroup, data: bytes, reason: str) -> None:
    """P-13: an invalid frame is logged and ends the lane; earlier messages arrive."""
    _, m2 = await connected_pair(cluster)
    with captured_logs() as lines:
        async with raw_call(m2) as caller:
            await caller.send(Messages([b"good"]), data)
            await caller.expect_status(Code.INVALID_ARGUMENT, reason)
    assert was_logged(lines, "connection ended", reason)
    assert (RAW_CALLER, Lane.LOG, b"good") in m2.messages
    await assert_unaffected(cluster)


async def test_mismatched_parts(cluster: PeerGroup) -> None:
    """Parts cannot be interleaved with other messages or their parts."""
    m2 = await cluster.start(2)
    for second, reason in (
        (Messages([b"x"]), "previous one was complete"),
        (Part(6, b"x"), "does not belong"),
    ):
        async with raw_call(m2) as caller:
            await caller.send(Part(5, b"abc"), second)
            await caller.expect_status(Code.INVALID_ARGUMENT, reason)
    async with raw_call(m2) as caller:
        await caller.send(Part(5, b"abc"), Part(5, b"de"), Messages([b"x"]))
        await until(lambda: len(m2.messages) == 2, "both messages")
    assert m2.payloads(Lane.LOG) == [b"abcde", b"x"]


@pytest.mark.parametrize("size", [PEER_FRAME_BYTES_MAX + 1, 4 * PEER_FRAME_BYTES_MAX])
async def test_oversized_frame(cluster: PeerGroup, size: int) -> None:
    """A frame over the limit fails its call without affecting other connections."""
    _, m2 = await connected_pair(cluster)
    async with raw_call(m2) as caller:
        with contextlib.suppress(grpc.aio.AioRpcError):
            await caller.send(bytes(size))
        await caller.expect_status(Code.RESOURCE_EXHAUSTED)
    await assert_unaffected(cluster)


@pytest.mark.slow
async def test_probe_flood(cluster: PeerGroup) -> None:
    """Every probe of a flood gets its response, in order."""
    m2 = await cluster.start(2)
    async with raw_call(m2) as caller:
        for number in range(2000):
            await caller.send(Ping(number))
        numbers = [(await caller.next(read_pong)).number for _ in range(2000)]
    assert numbers == list(range(2000))


@pytest.mark.slow
async def test_unread_probe_responses(
    cluster: PeerGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Responses do not pile up for a caller that sends probes and never reads."""
    limit = unread_responses.STREAM_QUEUE_BYTES_FLOOR
    monkeypatch.setattr(unread_responses, "STREAM_QUEUE_BYTES_MAX", limit)
    m2 = await cluster.start(2)
    head = hpack.Encoder().encode(wire.call_fields(LANE_PATH, *VALID_HELLO))
    probes = wire.data(1, wire.message(encode(Ping(2**40))) * 100)
    no_credit = wire.settings((4, 0))
    async with open_socket(m2.peers.addresses()[0]) as (reader, writer):

        async def send(data: bytes) -> None:
            """Send frames, and wait for the acknowledgement of a SETTINGS after them."""
            writer.write(data + no_credit)
            ack = wire.frame(FrameType.SETTINGS, wire.ACK, 0)
            await asyncio.wait_for(reader.readuntil(ack), TIMEOUT_S)

        await send(PREFACE)
        await send(wire.frame(FrameType.HEADERS, wire.END_HEADERS, 1, head))
        connection = m2.peers.inbound[RAW_CALLER, Lane.LOG].stream.link.connection
        queued = []
        for _ in range(4 * limit // (10 * len(probes))):
            await send(10 * probes)
            queued.append(connection.queued_bytes)
    assert limit / 2 < max(queued) < 2 * limit


async def test_reopened_lane_replaces_old_one(cluster: PeerGroup) -> None:
    """P-01: reopening a lane closes only that lane's previous call."""
    m2 = await cluster.start(2)
    async with (
        raw_call(m2) as older,
        raw_call(m2, make_hello(lane=Lane.CONTROL)) as other,
    ):
        await older.send(Messages([b"old"]))
        await other.send(Messages([b"other"]))
        await until(lambda: len(m2.messages) == 2, "both messages")
        async with raw_call(m2) as newer:
            await newer.send(Messages([b"new"]))
            await older.expect_status(Code.UNAVAILABLE, "newer connection")
            await other.send(Messages([b"still"]))
            await newer.send(Messages([b"too"]))
            await until(lambda: len(m2.messages) == 5, "the remaining messages")
    assert m2.payloads(Lane.LOG) == [b"old", b"new", b"too"]


async def test_half_closed_lane(cluster: PeerGroup) -> None:
    """A lane ends promptly once the caller half-closes it."""
    m2 = await cluster.start(2)
    async with raw_call(m2) as caller:
        await caller.send(Messages([b"last"]))
        await caller.call.done_writing()
        await caller.expect_status(Code.INVALID_ARGUMENT, "half-closed")
    assert m2.payloads(Lane.LOG) == [b"last"]


async def test_one_connection_per_lane(cluster: PeerGroup) -> None:
    """P-05: each lane uses its own connection."""
    m1 = await cluster.start(1)
    peers: dict[str, str] = {}

    async def record(context: Any) -> None:
        metadata = dict(context.invocation_metadata())
        peers[metadata["revstore-lane"]] = context.peer()
        await hang(context)

    async with fake_peer(m1, record):
        m1.peers.send(FAKE, Lane.BULK, b"x")
        await until(lambda: len(peers) == 3, "three lanes")
        assert len(set(peers.values())) == 3


async def test_probe_timeout(cluster: PeerGroup) -> None:
    """A probe timeout closes the connection and triggers a reconnect."""
    calls: list[str] = []

    async def count(context: Any) -> None:
        calls.append(context.peer())
        await hang(context)

    m1 = await cluster.start(1, probe_interval_s=0.01, probe_timeout_s=0.02)
    async with fake_peer(m1, count):
        with captured_logs() as lines:
            await cluster.logged(lines, "member is unreachable", "no probe response")
            await until(lambda: len(calls) > 4, "more attempts")
        assert FAKE in m1.unreachable
        assert m1.peers.stats(FAKE).round_trip_s is None


@pytest.mark.parametrize(
    ("welcome", "reason"),
    [
        (write_welcome(DEFAULT_CLUSTER, 3), "2 in cluster c1, but reached member 3"),
        (write_welcome(0xBAD, FAKE), "in cluster bad"),
        ((("other", "x"),), "revstore-cluster-id is missing"),
    ],
)
async def test_invalid_welcome(
    cluster: PeerGroup, welcome: Metadata, reason: str
) -> None:
    """P-07: the caller verifies the peer's identity before sending anything."""
    frames: list[bytes] = []

    async def record(context: Any) -> None:
        while (data := await context.read()) is not grpc.aio.EOF:
            frames.append(data)

    m1 = await cluster.start(1)
    async with fake_peer(m1, record, welcome):
        with captured_logs() as lines:
            m1.peers.send(FAKE, Lane.LOG, b"secret")
            await cluster.logged(lines, "member is unreachable", reason)
    assert not frames


async def test_garbage_from_server(cluster: PeerGroup) -> None:
    """P-13: an invalid response frame is logged and closes the connection."""

    async def send_garbage(context: Any) -> None:
        await context.write(b"\xc1garbage")
        await hang(context)

    m1 = await cluster.start(1)
    async with fake_peer(m1, send_garbage):
        with captured_logs() as lines:
            await cluster.logged(lines, "connection ended", "invalid frame")


async def test_stream_without_credit(cluster: PeerGroup) -> None:
    """P-09: a writer that exceeds its credit is cut off, so memory stays bounded."""
    m2 = await cluster.start(2, stream_window_bytes=100_000)
    with captured_logs() as lines:
        async with raw_stream(m2) as caller:
            await caller.send(Open(b"meta"))
            assert (await caller.next(read_response)) == Credit(100_000)
            await caller.send(*[Messages([bytes(60_000)])] * 3)
            await caller.expect_status(Code.INVALID_ARGUMENT, "without credit")
    assert was_logged(lines, "connection ended", "without credit")
    await assert_read_fails(m2, "without credit")


async def test_large_chunk_without_credit(cluster: PeerGroup) -> None:
    """P-09: credit for a fragmented chunk is checked at its first part."""
    m2 = await cluster.start(2, stream_window_bytes=1000)
    async with raw_stream(m2) as caller:
        await caller.send(Open(b""), Messages([bytes(1000)]), Part(9000, b"x"))
        await caller.expect_status(Code.INVALID_ARGUMENT, "without credit")


@pytest.mark.parametrize(
    ("frames", "reason"),
    [
        ([Messages([b"x"])], "must start with an Open"),
        ([Open(b""), Open(b"")], "opened twice"),
        ([Open(b""), Ping(1)], "invalid frame"),
        ([Open(b""), Part(5, b"x"), Finish(0, 0)], "mid-chunk"),
        ([Open(b""), Finish(0, 0), Messages([b"x"])], "after the end"),
        ([Open(bytes(META_BYTES_MAX + 1))], "too large"),
    ],
)
async def test_garbage_on_a_stream(
    cluster: PeerGroup, frames: list[Any], reason: str
) -> None:
    """P-13: a protocol violation is logged and ends the stream."""
    _, m2 = await connected_pair(cluster)
    with captured_logs() as lines:
        async with raw_stream(m2) as caller:
            await caller.send(*frames)
            await caller.expect_status(Code.INVALID_ARGUMENT, reason)
    assert was_logged(lines, "connection ended", reason)
    await assert_unaffected(cluster)


async def test_checksum_mismatch(cluster: PeerGroup) -> None:
    """P-10: a checksum mismatch fails the stream on both ends."""
    m2 = await cluster.start(2)
    async with raw_stream(m2) as caller:
        crc = crc32c(b"chunk")
        await caller.send(Open(b""), Messages([b"chunk"]), Finish(crc ^ 1, 5))
        assert isinstance(await caller.next(read_response), Credit)
        result = await caller.next(read_response)
        assert result == Rejected("checksum or length mismatch")
        await caller.expect_status(Code.ABORTED)
    await assert_read_fails(m2, "checksum")


async def test_premature_accept(cluster: PeerGroup) -> None:
    """P-10: accepting a stream before it ends is an error."""

    async def accept(context: Any) -> None:
        metadata = dict(context.invocation_metadata())
        if metadata["revstore-lane"] == str(int(Lane.BULK)):
            await context.write(encode(Accepted(b"") if streams else Pong(0)))
            streams.append(1)
        await hang(context)

    streams: list[int] = []
    m1 = await cluster.start(1)
    async with fake_peer(m1, accept):
        writer = await m1.peers.open_stream(FAKE, b"")
        with pytest.raises(TransportError, match="prematurely"):
            await asyncio.wait_for(writer.write(b"x"), TIMEOUT_S)


async def test_stream_ends_with_its_lane(cluster: PeerGroup) -> None:
    """P-10: a stream requires its connection's bulk lane and ends with it.

    This is how a reader learns that the writer abandoned a stalled connection.
    """
    m2 = await cluster.start(2)
    older = make_hello(lane=Lane.BULK, link=1)
    newer = make_hello(lane=Lane.BULK, link=2)
    async with raw_call(m2, older, STREAM_PATH) as orphan:
        await orphan.expect_status(Code.UNAVAILABLE, "lane is closed")
    async with raw_call(m2, older) as lane:
        await lane.call.initial_metadata()
        async with raw_call(m2, newer, STREAM_PATH) as other:
            await other.expect_status(Code.UNAVAILABLE, "lane is closed")
        async with raw_call(m2, older, STREAM_PATH) as caller:
            await caller.send(Open(b""), Messages([b"x"]))
            await until(lambda: bool(m2.streams), "the stream")
            async with raw_call(m2, newer) as replacement:
                await replacement.call.initial_metadata()
                await caller.expect_status(Code.UNAVAILABLE, "newer connection")
                await assert_read_fails(m2, "newer connection")


async def test_connection_is_closed_if_lane_cannot_start(
    cluster: PeerGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reconnecting to a peer that is not accepting calls does not leak sockets."""
    links: list[ClientLink] = []

    def reject(link: ClientLink, *_: object) -> int:
        links.append(link)
        raise NotSent("not accepting new calls")

    monkeypatch.setattr(ClientLink, "start", reject)
    m1, m2 = await cluster.start(1), await cluster.start(2)
    m1.peers.set_peer(2, m2.peers.addresses())
    await until(lambda: bool(links), "a connection")
    assert links[0].closing
