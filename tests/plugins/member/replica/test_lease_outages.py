"""Time in which renewals cannot be served does not count against a lease."""

from __future__ import annotations

import pytest

from revstore_member.replica.settings import PluginChoice
from tests.plugins.member.replica.leases import (
    LEASE,
    KeepAliveStream,
    exists_after,
    grant,
)
from tests.support.members.virtual_cluster import MakeCluster, VirtualCluster

TTL = 3


def check_survives_then_expires(cluster: VirtualCluster) -> None:
    """The lease can be renewed, and expires on time if that is the last renewal."""
    client = KeepAliveStream(cluster["a"])
    cluster.until(client.responses)
    assert client.responses() == [(LEASE, TTL)]
    assert all(exists_after(cluster, TTL - 0.2))
    assert not any(exists_after(cluster, 1.2))


@pytest.mark.parametrize("members", [1, 3])
@pytest.mark.parametrize("ticks_first", [False, True])
def test_pause(make_cluster: MakeCluster, members: int, ticks_first: bool) -> None:
    """A lease survives a pause of every process, whatever runs first afterwards."""
    cluster = make_cluster(count=members)
    grant(cluster["a"], TTL)
    cluster.advance(TTL - 0.3)
    cluster.clock.time += 60
    cluster.advance(0.5 * ticks_first)
    check_survives_then_expires(cluster)


def test_lost_quorum(make_cluster: MakeCluster) -> None:
    """A lease survives on a leader that stays in office without a quorum."""
    cluster = make_cluster()
    leader = cluster["a"]
    leader.close()
    open_member = leader.open
    consensus = PluginChoice("raft", {"check_quorum": False})
    leader.open = lambda path, **rest: open_member(
        path, **rest | {"consensus": consensus}
    )
    leader.start()
    grant(cluster.elect("a"), TTL)
    cluster["b"].paused = cluster["c"].paused = True
    cluster.advance(4 * TTL)
    assert leader.replica.is_leader
    cluster["b"].paused = cluster["c"].paused = False
    cluster.advance(1.0)
    check_survives_then_expires(cluster)


def test_renewal_counts_from_its_arrival(cluster: VirtualCluster) -> None:
    """A renewal that arrives in time succeeds, even if it is confirmed too late."""
    grant(cluster["a"], TTL)
    cluster.advance(TTL - 0.1)
    client = KeepAliveStream(cluster["a"])
    cluster.clock.time += 0.2
    cluster.settle()
    assert client.responses() == [(LEASE, TTL)]
