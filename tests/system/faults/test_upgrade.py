"""A rolling upgrade from an earlier release, under load."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

import revstore
from tests.support.cluster import Cluster, MemberProcess
from tests.support.faults.load import Load
from tests.support.faults.verify import verify_history
from tests.support.releases import RELEASE, release

pytestmark = [pytest.mark.etcd, pytest.mark.slow, pytest.mark.timeout(900)]

# On a busy machine, a shorter timeout would cause elections of its own.
FLAGS = ("--election-timeout=2000", "--snapshot-count=100")


def upgrade(cluster: Cluster, member: MemberProcess, leader: MemberProcess) -> None:
    """Restart a member on this release, and give the leadership back to ``leader``."""
    assert member.stop() == 0
    member.command = cluster.command(member)
    member.start()
    if (current := cluster.leader()) is not leader:
        cluster.ctl("move-leader", leader.member_id, on=current)


async def upgrade_under_load(
    cluster: Cluster, order: list[MemberProcess], leader: MemberProcess, requests: int
) -> None:
    load = Load([url for m in order for url in (m.tcp_url, m.client_url)], seed=1)
    load.start()
    try:
        await load.wait_for_successes(requests)
        for member in order:
            await asyncio.to_thread(upgrade, cluster, member, leader)
            # Clients stay with a member that works, so they may all have left this one.
            async with await revstore.aio.connect(
                member.tcp_url, timeout_s=60
            ) as client:
                await client.put(f"upgraded/{member.name}", "")
            await load.wait_for_successes(requests)
        await verify_history(load)
    finally:
        await load.close()


@pytest.mark.long
@pytest.mark.parametrize("leader_turn", ["first", "last"])
def test_upgrade_loses_nothing(
    tmp_path: Path, leader_turn: str, long_run: bool
) -> None:
    """No write, event or lease is lost, whichever release leads the mixed cluster."""
    old_program = release(RELEASE, tmp_path / "release")
    with Cluster(tmp_path, flags=FLAGS) as cluster:
        members = list(cluster.members.values())
        for member in members:
            member.command = [*old_program, *member.command[1:]]
        cluster.start()
        leader = cluster.leader()
        with revstore.connect(leader.tcp_url, timeout_s=60) as client:
            lease = client.lease(3600).id
            client.put("leased", "value", lease=lease)
        order = [member for member in members if member is not leader]
        order.insert(0 if leader_turn == "first" else 2, leader)
        asyncio.run(
            upgrade_under_load(cluster, order, leader, 2000 if long_run else 200)
        )
        for member in members:
            with revstore.connect(member.tcp_url, timeout_s=60) as client:
                assert client.count(prefix="upgraded/") == len(members)
                assert client.get("leased").lease == lease
                assert client.keep_alive(lease) == 3600
