"""Streams between members over gRPC, with hostile writers and readers (P-09, P-10)."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from google_crc32c import value as crc32c
from tests.transports.grpc_peers_support import (
    FAKE,
    STRANGER,
    assert_undisturbed,
    calling,
    fake_peer,
    hang,
    make_hello,
    streaming,
)
from tests.transports.peers_support import connected_pair

from revstore.errors import TransportError
from revstore.interfaces.peers import Lane
from revstore_conformance.transport.members import (
    TIMEOUT_S,
    Cluster,
    captured_logs,
    was_logged,
)
from revstore_grpc.lanes.limits import PEER_META_BYTES_MAX, PEER_STREAMS_MAX
from revstore_grpc.lanes.wire import (
    STREAM_PATH,
    Accepted,
    Credit,
    Finish,
    Messages,
    Open,
    Part,
    Ping,
    Pong,
    Refused,
    encode,
    read_answer,
)


async def test_stream_without_credit(cluster: Cluster) -> None:
    """P-09: a writer that exceeds its credit is cut off, so memory stays bounded."""
    m2 = await cluster.start(2, stream_window_bytes=100_000)
    with captured_logs() as lines:
        async with streaming(m2, STRANGER) as caller:
            await caller.send(Open(b"meta"))
            assert (await caller.next(read_answer)) == Credit(100_000)
            await caller.send(*[Messages([bytes(60_000)])] * 3)
            assert "without credit" in (await caller.end())[1]
    assert was_logged(lines, "connection ended", "without credit")
    (stream,) = m2.streams
    with pytest.raises(TransportError, match="without credit"):
        [chunk async for chunk in stream.chunks()]


async def test_long_chunk_without_credit(cluster: Cluster) -> None:
    """P-09: credit for a fragmented chunk is checked at its first part."""
    m2 = await cluster.start(2, stream_window_bytes=1000)
    async with streaming(m2, STRANGER) as caller:
        await caller.send(Open(b""), Messages([bytes(1000)]), Part(9000, b"x"))
        assert "without credit" in (await caller.end())[1]


@pytest.mark.parametrize(
    ("frames", "reason"),
    [
        ([Messages([b"x"])], "does not open it"),
        ([Open(b""), Open(b"")], "opened twice"),
        ([Open(b""), Ping(1)], "invalid frame"),
        ([Open(b""), Part(5, b"x"), Finish(0, 0)], "before all parts"),
        ([Open(b""), Finish(0, 0), Messages([b"x"])], "after the end"),
        ([Open(bytes(PEER_META_BYTES_MAX + 1))], "too many"),
    ],
)
async def test_garbage_on_a_stream(
    cluster: Cluster, frames: list[Any], reason: str
) -> None:
    """P-13: a protocol violation is logged and ends the stream."""
    _, m2 = await connected_pair(cluster)
    with captured_logs() as lines:
        async with streaming(m2, STRANGER) as caller:
            await caller.send(*frames)
            assert reason in (await caller.end())[1]
    assert was_logged(lines, "connection ended", reason)
    await assert_undisturbed(cluster)


async def test_checksum_mismatch(cluster: Cluster) -> None:
    """P-10: a checksum mismatch fails the stream on both ends."""
    m2 = await cluster.start(2)
    async with streaming(m2, STRANGER) as caller:
        crc = crc32c(b"chunk")
        await caller.send(Open(b""), Messages([b"chunk"]), Finish(crc ^ 1, 5))
        assert isinstance(await caller.next(read_answer), Credit)
        assert await caller.next(read_answer) == Refused(
            "what arrived is not what was written"
        )
        await caller.end()
    (stream,) = m2.streams
    with pytest.raises(TransportError, match="not what was written"):
        [chunk async for chunk in stream.chunks()]


async def test_premature_accept(cluster: Cluster) -> None:
    """P-10: accepting a stream before it ends is an error."""

    async def accept(context: Any) -> None:
        metadata = dict(context.invocation_metadata())
        if metadata["revstore-lane"] == str(int(Lane.BULK)):
            await context.write(encode(Accepted(b"") if streams else Pong(0)))
            streams.append(1)
        await hang(context)

    streams: list[int] = []
    m1 = await cluster.start(1)
    async with fake_peer(accept) as urls:
        m1.peers.set_peer(FAKE, urls)
        writer = await m1.peers.open_stream(FAKE, b"")
        with pytest.raises(TransportError, match="before its end"):
            await asyncio.wait_for(writer.write(b"x"), TIMEOUT_S)
        await m1.peers.close()


async def test_stream_ends_with_its_lane(cluster: Cluster) -> None:
    """P-10: a stream requires its connection's bulk lane and ends with it.

    This is how a reader learns that the writer abandoned a stalled connection.
    """
    m2 = await cluster.start(2)
    older = make_hello(STRANGER, 2, Lane.BULK, link=1)
    newer = make_hello(STRANGER, 2, Lane.BULK, link=2)
    async with calling(m2, older, STREAM_PATH) as orphan:
        assert "lane of the stream is gone" in (await orphan.end())[1]
    async with calling(m2, older) as lane:
        await lane.call.initial_metadata()
        async with calling(m2, newer, STREAM_PATH) as other:
            assert "lane of the stream is gone" in (await other.end())[1]
        async with calling(m2, older, STREAM_PATH) as caller:
            await caller.send(Open(b""), Messages([b"x"]))
            await cluster.until(lambda: bool(m2.streams), "the stream")
            async with calling(m2, newer) as replacing:
                await replacing.call.initial_metadata()
                assert "newer connection" in (await caller.end())[1]
                with pytest.raises(TransportError, match="newer connection"):
                    [chunk async for chunk in m2.streams[0].chunks()]


async def test_too_many_streams(cluster: Cluster) -> None:
    """Streams over the per-member limit are rejected until a slot frees up."""
    m1, m2 = await cluster.pair()
    await cluster.reach(m1, m2)
    writers = [await m1.peers.open_stream(2, b"") for _ in range(PEER_STREAMS_MAX)]
    await cluster.until(lambda: len(m2.streams) == PEER_STREAMS_MAX, "all that fit")
    # Repeat, because one in ten used to fail with "Internal error from Core".
    for _ in range(150):
        extra = await m1.peers.open_stream(2, b"")
        with pytest.raises(TransportError, match="streams at once"):
            await asyncio.wait_for(extra.finish(), TIMEOUT_S)
    m2.streams[0].refuse("enough")
    with pytest.raises(TransportError, match="enough"):
        await asyncio.wait_for(writers[0].finish(), TIMEOUT_S)
    await m1.peers.open_stream(2, b"")
    await cluster.until(lambda: len(m2.streams) == PEER_STREAMS_MAX + 1, "another one")
    with pytest.raises(TransportError, match="too many"):
        await m1.peers.open_stream(2, bytes(PEER_META_BYTES_MAX + 1))
