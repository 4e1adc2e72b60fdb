"""Peer behavior shared by "grpc" and "tcp" that the conformance suite doesn't cover."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from revstore.errors import TransportError
from revstore.interfaces.peers import Lane
from revstore_conformance.transport.members import PeerGroup, captured_logs, was_logged
from revstore_conformance.transport.server import TIMEOUT_S, until
from revstore_grpc.peer_wire import META_BYTES_MAX
from revstore_net.peers.streams import PEER_STREAMS_MAX
from tests.transports.support import (
    Logs,
    assert_no_library_warnings,
    connected_pair,
    grpc_and_tcp,
    make_cluster,
)

pytestmark = grpc_and_tcp


@pytest.fixture
def cluster(kind: str, logs: Logs) -> Iterator[PeerGroup]:
    yield make_cluster(kind)
    assert_no_library_warnings(logs)


async def test_connect_timeout(cluster: PeerGroup) -> None:
    """A connection attempt that gets no response times out."""
    m1 = await cluster.start(1, connect_timeout_s=0.05)
    # The kernel accepts connections, but nothing reads from them.
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        with captured_logs() as lines:
            m1.peers.set_peer(2, [url])
            await cluster.logged(lines, "member is unreachable", "timed out")
        with pytest.raises(TransportError, match="did not respond"):
            await cluster.transport.ask(url, b"?", None, 0.05)
        await m1.peers.close()


async def test_rejection_uses_maximum_backoff(cluster: PeerGroup) -> None:
    """P-06: a rejected member waits for the maximum back-off before retrying."""
    m1 = await cluster.start(1, retry_min_s=0.001, retry_max_s=5000.0)
    m2 = await cluster.start(2)
    m2.rejection_reasons[1] = "not now"
    m1.peers.set_peer(2, m2.peers.addresses())
    await until(lambda: len(m1.refused) == 2, "both lanes to be rejected")
    await cluster.settle()
    assert m1.refused == [(2, "not now")] * 2


async def test_unix_sockets(cluster: PeerGroup, tmp_path: Path) -> None:
    """Members on the same host can use Unix sockets."""
    m1 = await cluster.start(1, urls=[f"unix://{tmp_path}/one"])
    m2 = await cluster.start(2, urls=[f"unix://{tmp_path}/two"])
    cluster.introduce()
    await cluster.reach(m1, m2)
    await cluster.reach(m2, m1)


async def test_member_churn(cluster: PeerGroup) -> None:
    """P-12: closing members mid-traffic leaks no tasks and logs no warnings."""
    tasks = asyncio.all_tasks()
    for i in range(8):
        m1, m2 = await cluster.pair()
        if i % 2:
            await cluster.reach(m1, m2)
            writer = await m1.peers.open_stream(2, b"")
            with contextlib.suppress(TransportError):
                await asyncio.wait_for(writer.write(bytes(1_000_000)), TIMEOUT_S)
        for lane in Lane:
            m1.peers.send(2, lane, bytes(500_000))
        first, second = (m1, m2) if i % 4 < 2 else (m2, m1)
        await asyncio.sleep(0.001 * i)
        await first.peers.close()
        await second.peers.close()
        cluster.members.clear()
    await until(lambda: asyncio.all_tasks() <= tasks, "all tasks to finish")


async def test_too_many_streams(cluster: PeerGroup) -> None:
    """Streams over the per-member limit are rejected until a slot frees up."""
    m1, m2 = await connected_pair(cluster)
    writers = [await m1.peers.open_stream(2, b"") for _ in range(PEER_STREAMS_MAX)]
    await until(lambda: len(m2.streams) == PEER_STREAMS_MAX, "all streams")
    for _ in range(150):  # Rejected streams must not use up any slots.
        extra = await m1.peers.open_stream(2, b"")
        with pytest.raises(TransportError, match="streams at once"):
            await asyncio.wait_for(extra.finish(), TIMEOUT_S)
    assert len(m2.streams) == PEER_STREAMS_MAX
    m2.streams[0].refuse("enough")
    with pytest.raises(TransportError, match="enough"):
        await asyncio.wait_for(writers[0].finish(), TIMEOUT_S)
    await m1.peers.open_stream(2, b"")
    await until(lambda: len(m2.streams) == PEER_STREAMS_MAX + 1, "another stream")
    with pytest.raises(TransportError, match="too large"):
        await m1.peers.open_stream(2, bytes(META_BYTES_MAX + 1))


async def test_unexpected_dial_error(
    cluster: PeerGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    """P-06: any exception while connecting is logged, and the attempt is retried."""
    broken = Mock(side_effect=RuntimeError("unexpected"))

    m1, m2 = await cluster.start(1), await cluster.start(2)
    with captured_logs() as lines, monkeypatch.context() as patch:
        patch.setattr("revstore_net.peers.dialer.dial", broken)
        m1.peers.set_peer(2, m2.peers.addresses())
        await until(lambda: broken.call_count > 4, "another attempt")
    assert was_logged(lines, "unhandled exception in a peer connection", "")
    m2.peers.set_peer(1, m1.peers.addresses())
    await cluster.reach(m1, m2)
