"""Opening and closing members on a real event loop."""

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest.mock import patch

import pytest

from revstore.errors import ApiError, Code, ConfigError, CorruptionError
from revstore_member.replica.cluster.corruption import Corruption
from revstore_member.replica.settings import MemberSettings, PluginChoice
from revstore_member.server.asyncio_shell import AsyncNode
from revstore_member.state.requests import MemberChange, MemberChangeKind
from revstore_member.state.snapshot import format as layout
from tests.support.members.nodes import (
    TIMEOUT_S,
    make_urls,
    open_alone,
    open_node,
    put,
)


async def open_cluster(path: Path) -> list[AsyncNode]:
    """Open three members and return them, leader first."""
    urls = make_urls("a", "b", "c")
    nodes = await asyncio.gather(*(open_node(path, name, urls) for name in urls))
    return sorted(nodes, key=lambda node: not node.replica.is_leader)


async def close(*nodes: AsyncNode) -> None:
    for node in nodes:
        await asyncio.wait_for(node.close(), TIMEOUT_S)


@pytest.mark.parametrize("consensus", ["solo", "raft"])
async def test_open_publishes_attributes(tmp_path: Path, consensus: str) -> None:
    """The member list has the name and client URLs by the time ``open`` returns."""
    urls = ("http://10.0.0.1:2379",)
    settings = MemberSettings(
        data_dir=tmp_path, name="m", consensus=PluginChoice(consensus), client_urls=urls
    )
    for _ in range(2):
        node = await open_alone(settings)
        (member,) = node.replica.members()
        await node.close()
        assert (member.name, tuple(member.clientURLs)) == ("m", urls)


async def test_initial_corruption_check(tmp_path: Path) -> None:
    """A failed check raises and releases the lock; a single member always passes.

    The first start has no data to check.
    """
    settings = MemberSettings(data_dir=tmp_path, initial_corrupt_check=True)
    with patch.object(Corruption, "check_at_start", lambda _, done: done("it differs")):
        await (await open_alone(settings)).close()
        with pytest.raises(CorruptionError, match="it differs"):
            await open_alone(settings)
    node = await open_alone(settings)
    await node.close()
    assert node.replica.applied > 0


async def test_peers_require_pyarrow(tmp_path: Path) -> None:
    """Without pyarrow, only a single member starts, and it cannot add another."""
    with patch.object(layout, "find_spec", return_value=None):
        with pytest.raises(ConfigError, match="pip install"):
            await open_node(tmp_path, "a", make_urls("a", "b"))
        node = await open_node(tmp_path, "c", make_urls("c"))
        outcomes: list[ApiError | None] = []
        change = MemberChange(MemberChangeKind.ADD, peer_urls=("tcp://b:2380",))
        node.replica.change_members(change, outcomes.append)
        await node.close()
    assert outcomes[0] is not None
    assert outcomes[0].code == Code.FAILED_PRECONDITION
    assert "pip install" in outcomes[0].message


async def test_leader_closes_without_quorum(tmp_path: Path) -> None:
    """A pending write fails instead of blocking shutdown forever."""
    leader, *followers = await open_cluster(tmp_path)
    await close(*followers)
    write = put(leader)
    assert leader.replica.busy()
    await close(leader)
    assert isinstance(write.result(), ApiError)


async def test_follower_closes_without_leader(tmp_path: Path) -> None:
    """A forwarded write fails if the leader never responds."""
    *others, follower = await open_cluster(tmp_path)
    follower.peering.send = lambda messages: None
    write = put(follower)
    await close(follower, *others)
    assert isinstance(write.result(), ApiError)


async def test_close_drains_pending_writes(tmp_path: Path) -> None:
    """A closing member keeps resending lost messages, so the write completes."""
    leader, *followers = await open_cluster(tmp_path)
    with patch.object(leader.peering, "send"):
        write = put(leader)
    await close(leader, *followers)
    assert not isinstance(write.result(), ApiError)
