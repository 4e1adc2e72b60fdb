"""gRPC peers: hostile callers and servers, invalid input and shutdown.

The transport contract itself is tested in ``tests/conformance``.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import grpc
import grpc.aio
import msgspec
import pytest
from tests.transports.grpc_peers_support import (
    FAKE,
    STRANGER,
    assert_undisturbed,
    calling,
    fake_peer,
    hang,
    make_hello,
)
from tests.transports.peers_support import connected_pair

from revstore.errors import TransportError
from revstore.interfaces.peers import Lane
from revstore_conformance.transport.members import (
    DEFAULT_CLUSTER,
    TIMEOUT_S,
    Cluster,
    captured_logs,
    was_logged,
)
from revstore_grpc.lanes.limits import PEER_FRAME_BYTES_MAX
from revstore_grpc.lanes.wire import (
    Messages,
    Metadata,
    Open,
    Part,
    Ping,
    encode,
    read_pong,
    write_welcome,
)
from revstore_grpcio.client import GrpcioClient

SEED = 20261122


async def test_garbage_on_the_port(cluster: Cluster) -> None:
    """P-13: invalid HTTP/2 closes only its own connection."""
    rng = random.Random(SEED)
    preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    settings = b"\x00\x00\x00\x04\x00\x00\x00\x00\x00"
    prefixes = (b"", b"PRI * HTTP/2.0\r\n", preface, preface + settings)
    _, m2 = await connected_pair(cluster)
    parts = urlsplit(m2.peers.addresses()[0])
    for prefix in prefixes:
        for _ in range(10):
            data = prefix + rng.randbytes(rng.choice((30, 300, 20_000)))
            reader, writer = await asyncio.open_connection(parts.hostname, parts.port)
            writer.write(data)
            with contextlib.suppress(OSError):
                writer.write_eof()
                await asyncio.wait_for(reader.read(), TIMEOUT_S)
            writer.close()
    await assert_undisturbed(cluster)


@pytest.mark.parametrize(
    ("hello", "reason"),
    [
        ((), "does not speak protocol 1"),
        ((("revstore-protocol", "2"),), "does not speak protocol 1"),
        ((("revstore-protocol", "1"),), "revstore-lane is missing or not a number"),
        ((("revstore-protocol", "1"), ("revstore-lane", "7")), "there is no lane 7"),
        (
            (*make_hello(9, 2)[:2], *make_hello(9, 2)[3:]),
            "revstore-sender is missing or not a number",
        ),
        (
            (*make_hello(9, 2)[:2], *make_hello(9, 2)[3:], ("revstore-sender", "-")),
            "revstore-sender is missing or not a number",
        ),
        (
            (
                *make_hello(9, 2)[:2],
                *make_hello(9, 2)[3:],
                ("revstore-sender", "f" * 17),
            ),
            "revstore-sender is missing or not a number",
        ),
    ],
)
async def test_invalid_hello(cluster: Cluster, hello: Metadata, reason: str) -> None:
    """A caller that fails to identify itself is rejected and logged."""
    _, m2 = await connected_pair(cluster)
    with captured_logs() as lines:
        async with calling(m2, hello) as caller:
            code, details = await caller.end()
    assert code is grpc.StatusCode.INVALID_ARGUMENT
    assert reason in details
    assert was_logged(lines, "connection ended", reason)
    await assert_undisturbed(cluster)


@pytest.mark.parametrize(
    ("hello", "reason"),
    [
        (make_hello(STRANGER, 2, cluster_id=0xBAD), "cluster id mismatch"),
        (make_hello(STRANGER, 3), "member id mismatch"),
        (make_hello(2, 2), "claims to be member 2"),
        (make_hello(0, 2), "claims to be member 0"),
    ],
)
@pytest.mark.parametrize("path", ["/revstore.Peers/Lane", "/revstore.Peers/Stream"])
async def test_wrong_identity(
    cluster: Cluster, hello: Metadata, reason: str, path: str
) -> None:
    """P-07: both lanes and streams reject and log a wrong cluster or member id."""
    _, m2 = await connected_pair(cluster)
    with captured_logs() as lines:
        async with calling(m2, hello, path) as caller:
            code, details = await caller.end()
    assert code is grpc.StatusCode.FAILED_PRECONDITION
    assert reason in details
    assert was_logged(lines, "rejected a member", reason)
    await assert_undisturbed(cluster)


async def test_client_calls_peer_url(cluster: Cluster) -> None:
    """A client that calls a peer URL gets an error that says so."""
    m2 = await cluster.start(2)
    client = GrpcioClient(m2.peers.addresses()[0])
    with pytest.raises(Exception, match="this is a peer URL"):
        await client.unary("/etcdserverpb.KV/Range", b"")
    await client.close()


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
    (encode(Part(4, b"12345")), "longer than the whole"),
]


@pytest.mark.parametrize(("data", "reason"), BAD_LANE_FRAMES)
async def test_garbage_on_a_lane(cluster: Cluster, data: bytes, reason: str) -> None:
    """P-13: an invalid frame is logged and ends the lane; earlier messages arrive."""
    _, m2 = await connected_pair(cluster)
    with captured_logs() as lines:
        async with calling(m2, make_hello(STRANGER, 2)) as caller:
            await caller.send(Messages([b"good"]), data)
            code, details = await caller.end()
    assert code is grpc.StatusCode.INVALID_ARGUMENT
    assert reason in details
    assert was_logged(lines, "connection ended", reason)
    assert (STRANGER, Lane.LOG, b"good") in m2.messages
    await assert_undisturbed(cluster)


async def test_mismatched_parts(cluster: Cluster) -> None:
    """Parts cannot be interleaved with other messages or their parts."""
    m2 = await cluster.start(2)
    for second, reason in (
        (Messages([b"x"]), "previous one was complete"),
        (Part(6, b"x"), "does not belong"),
    ):
        async with calling(m2, make_hello(STRANGER, 2)) as caller:
            await caller.send(Part(5, b"abc"), second)
            assert reason in (await caller.end())[1]
    async with calling(m2, make_hello(STRANGER, 2)) as caller:
        await caller.send(Part(5, b"abc"), Part(5, b"de"), Messages([b"x"]))
        await cluster.until(lambda: len(m2.messages) == 2, "both messages")
    assert m2.payloads(Lane.LOG) == [b"abcde", b"x"]


@pytest.mark.parametrize("size", [PEER_FRAME_BYTES_MAX + 1, 4 * PEER_FRAME_BYTES_MAX])
async def test_oversized_frame(cluster: Cluster, size: int) -> None:
    """A frame over the limit ends its call and disturbs no other connection."""
    _, m2 = await connected_pair(cluster)
    async with calling(m2, make_hello(STRANGER, 2)) as caller:
        with contextlib.suppress(grpc.aio.AioRpcError):
            await caller.send(bytes(size))
        code, _ = await caller.end()
    assert code is grpc.StatusCode.RESOURCE_EXHAUSTED
    await assert_undisturbed(cluster)


async def test_probe_flood(cluster: Cluster) -> None:
    """The latest probe gets a response, and unread responses do not pile up."""
    m2 = await cluster.start(2)
    async with calling(m2, make_hello(STRANGER, 2)) as caller:
        for number in range(2000):
            await caller.send(Ping(number))
        while (await caller.next(read_pong)).number != 1999:
            pass


async def test_reopened_lane_replaces_old_one(cluster: Cluster) -> None:
    """P-01: reopening a lane closes its previous call and no other."""
    m2 = await cluster.start(2)
    async with (
        calling(m2, make_hello(STRANGER, 2)) as older,
        calling(m2, make_hello(STRANGER, 2, Lane.CONTROL)) as other,
    ):
        await older.send(Messages([b"old"]))
        await other.send(Messages([b"other"]))
        await cluster.until(lambda: len(m2.messages) == 2, "both")
        async with calling(m2, make_hello(STRANGER, 2)) as newer:
            await newer.send(Messages([b"new"]))
            assert "newer connection" in (await older.end())[1]
            await other.send(Messages([b"still"]))
            await newer.send(Messages([b"too"]))
            await cluster.until(lambda: len(m2.messages) == 5, "the others")
    assert m2.payloads(Lane.LOG) == [b"old", b"new", b"too"]


async def test_half_closed_lane(cluster: Cluster) -> None:
    """A lane ends promptly once the caller half-closes it."""
    m2 = await cluster.start(2)
    async with calling(m2, make_hello(STRANGER, 2)) as caller:
        await caller.send(Messages([b"last"]))
        await caller.call.done_writing()
        assert "half-closed" in (await caller.end())[1]
    assert m2.payloads(Lane.LOG) == [b"last"]


async def test_one_connection_per_lane(cluster: Cluster) -> None:
    """P-05: each lane uses its own connection."""
    m1 = await cluster.start(1)
    peers: dict[str, str] = {}

    async def record(context: Any) -> None:
        metadata = dict(context.invocation_metadata())
        peers[metadata["revstore-lane"]] = context.peer()
        await hang(context)

    async with fake_peer(record) as urls:
        m1.peers.set_peer(FAKE, urls)
        m1.peers.send(FAKE, Lane.BULK, b"x")
        await cluster.until(lambda: len(peers) == 3, "three lanes")
        assert len(set(peers.values())) == 3
        await m1.peers.close()


async def test_probe_timeout(cluster: Cluster) -> None:
    """A probe timeout closes the connection and triggers a reconnect."""
    calls: list[str] = []

    async def count(context: Any) -> None:
        calls.append(context.peer())
        await hang(context)

    m1 = await cluster.start(1, probe_interval_s=0.01, probe_timeout_s=0.02)
    async with fake_peer(count) as urls:
        with captured_logs() as lines:
            m1.peers.set_peer(FAKE, urls)
            await cluster.logged(lines, "member cannot be reached", "no probe")
            await cluster.until(lambda: len(calls) > 4, "other attempts")
        assert FAKE in m1.unreachable
        assert m1.peers.stats(FAKE).round_trip_s is None
        await m1.peers.close()


async def test_connect_timeout(cluster: Cluster) -> None:
    """A connection attempt that gets no response times out."""
    m1 = await cluster.start(1, connect_timeout_s=0.05)
    # The kernel accepts connections, but nothing reads from them.
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        with captured_logs() as lines:
            m1.peers.set_peer(FAKE, [url])
            await cluster.logged(lines, "member cannot be reached", "no answer in time")
        with pytest.raises(TransportError, match="did not answer"):
            await cluster.transport.ask(url, b"?", None, 0.05)
        await m1.peers.close()


@pytest.mark.parametrize(
    ("welcome", "reason"),
    [
        (write_welcome(DEFAULT_CLUSTER, 3), "member 2 of cluster c1 was called, 3 of"),
        (write_welcome(0xBAD, FAKE), "of bad answered"),
        ((("other", "x"),), "revstore-cluster-id is missing"),
    ],
)
async def test_invalid_welcome(
    cluster: Cluster, welcome: Metadata, reason: str
) -> None:
    """P-07: the caller verifies the peer's identity before sending anything."""
    frames: list[bytes] = []

    async def record(context: Any) -> None:
        while (data := await context.read()) is not grpc.aio.EOF:
            frames.append(data)

    m1 = await cluster.start(1)
    async with fake_peer(record, welcome) as urls:
        with captured_logs() as lines:
            m1.peers.set_peer(FAKE, urls)
            m1.peers.send(FAKE, Lane.LOG, b"secret")
            await cluster.logged(lines, "member cannot be reached", reason)
        await m1.peers.close()
    assert not frames


async def test_garbage_from_server(cluster: Cluster) -> None:
    """P-13: an invalid response frame is logged and closes the connection."""

    async def send_garbage(context: Any) -> None:
        await context.write(b"\xc1garbage")
        await hang(context)

    m1 = await cluster.start(1)
    async with fake_peer(send_garbage) as urls:
        with captured_logs() as lines:
            m1.peers.set_peer(FAKE, urls)
            await cluster.logged(lines, "connection ended", "invalid frame")
        await m1.peers.close()


async def test_rejection_uses_maximum_backoff(cluster: Cluster) -> None:
    """P-06: a rejected member waits for the maximum back-off before retrying."""
    m1 = await cluster.start(1, retry_min_s=0.001, retry_max_s=5000.0)
    m2 = await cluster.start(2)
    m2.rejection_reasons[1] = "not now"
    m1.peers.set_peer(2, m2.peers.addresses())
    await cluster.until(lambda: len(m1.refused) == 2, "both lanes rejected")
    await cluster.settle()
    assert m1.refused == [(2, "not now")] * 2


async def test_unix_sockets(cluster: Cluster, tmp_path: Path) -> None:
    """Members on the same host can use Unix sockets."""
    m1 = await cluster.start(1, urls=[f"unix://{tmp_path}/one"])
    m2 = await cluster.start(2, urls=[f"unix://{tmp_path}/two"])
    cluster.introduce()
    await cluster.reach(m1, m2)
    await cluster.reach(m2, m1)


async def test_member_churn(cluster: Cluster) -> None:
    """P-12: closing members mid-traffic leaks no tasks and logs no warnings."""
    tasks = asyncio.all_tasks()
    for turn in range(8):
        m1, m2 = await cluster.pair()
        if turn % 2:
            await cluster.reach(m1, m2)
            writer = await m1.peers.open_stream(2, b"")
            with contextlib.suppress(TransportError):
                await asyncio.wait_for(writer.write(bytes(1_000_000)), TIMEOUT_S)
        for lane in Lane:
            m1.peers.send(2, lane, bytes(500_000))
        first, second = (m1, m2) if turn % 4 < 2 else (m2, m1)
        await asyncio.sleep(0.001 * turn)
        await first.peers.close()
        await second.peers.close()
        cluster.members.clear()
    await cluster.until(lambda: asyncio.all_tasks() <= tasks, "no tasks")
