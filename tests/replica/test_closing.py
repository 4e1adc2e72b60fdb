"""A stopping member closes within a limited time, even if other members do not
respond."""

from __future__ import annotations

import asyncio
from pathlib import Path
from random import Random

from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.replica.peers.peering import PeerSettings
from revstore.replica.settings import MemberSettings, PluginChoice
from revstore.requests import Tag
from revstore.server.asyncio_shell import AsyncNode
from revstore.types import ApplyResult
from revstore_tcp.transport import TcpTransport
from tests.support.etcd import free_ports

TIMEOUT_S = 30.0


async def open_member(
    urls: dict[str, tuple[str, ...]], path: Path, name: str
) -> AsyncNode:
    """Open a member of the cluster."""
    settings = MemberSettings(
        data_dir=path / name,
        name=name,
        backend=PluginChoice("memory"),
        consensus=PluginChoice("raft"),
        peer_urls=urls[name],
        initial_cluster=urls,
        heartbeat_s=0.02,
        election_timeout_s=0.1,
    )
    peers = PeerSettings(TcpTransport(), settings.peer_urls)
    return await AsyncNode.open(settings, random=Random(name), peers=peers)


async def open_cluster(path: Path) -> list[AsyncNode]:
    urls: dict[str, tuple[str, ...]] = {
        f"m{n}": (f"tcp://127.0.0.1:{port}",) for n, port in enumerate(free_ports(3))
    }
    return await asyncio.gather(*(open_member(urls, path, name) for name in urls))


def begin_put(node: AsyncNode) -> list[ApplyResult | ApiError]:
    """Propose a put; the result is added to the returned list."""
    results: list[ApplyResult | ApiError] = []
    request = rpc_pb2.PutRequest(key=b"a", value=b"1")
    node.replica.propose(Tag.PUT, request.SerializeToString(), request, results.append)
    node.replica.pump()
    return results


async def test_a_leader_without_a_quorum_closes(tmp_path: Path) -> None:
    """A pending write fails. Regression: the member waited forever for its result."""
    nodes = await open_cluster(tmp_path)
    leader = next(node for node in nodes if node.replica.is_leader)
    for node in nodes:
        if node is not leader:
            await node.close()
    results = begin_put(leader)
    assert leader.replica.busy()
    async with asyncio.timeout(TIMEOUT_S):
        await leader.close()
    assert isinstance(results[0], ApiError)


async def test_a_follower_closes_without_a_response_of_the_leader(
    tmp_path: Path,
) -> None:
    """A forwarded write fails if the leader was killed and never responds."""
    nodes = await open_cluster(tmp_path)
    follower = next(node for node in nodes if not node.replica.is_leader)
    follower.replica.send = lambda messages: None
    results = begin_put(follower)
    async with asyncio.timeout(TIMEOUT_S):
        await follower.close()
    assert isinstance(results[0], ApiError)
    for node in nodes:
        await node.close()


async def test_pending_writes_complete_before_a_member_closes(tmp_path: Path) -> None:
    """While a member closes, it continues to resend lost messages, so a pending write
    can complete."""
    nodes = await open_cluster(tmp_path)
    leader = next(node for node in nodes if node.replica.is_leader)
    send, leader.replica.send = leader.replica.send, lambda messages: None
    results = begin_put(leader)
    leader.replica.send = send
    async with asyncio.timeout(TIMEOUT_S):
        await leader.close()
    assert not isinstance(results[0], ApiError)
    for node in nodes:
        await node.close()
