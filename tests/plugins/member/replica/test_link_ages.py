"""Membership changes need members that have been connected for a while."""

from __future__ import annotations

import pytest

from revstore import errors
from revstore.proto import rpc_pb2
from tests.support.members.virtual_cluster import MakeCluster


@pytest.mark.parametrize("change", ["MemberAdd", "MemberRemove"])
def test_changes_wait_for_steady_links(make_cluster: MakeCluster, change: str) -> None:
    """The interval starts when a link opens, and again after each interruption."""
    cluster = make_cluster(health_interval_s=5.0)
    down = {member.id for member in cluster.up}
    cluster["a"].is_reachable = lambda member: member not in down
    cluster.advance(0.1)
    down.clear()
    request = {
        "MemberAdd": rpc_pb2.MemberAddRequest(peerURLs=["http://d:2380"]),
        "MemberRemove": rpc_pb2.MemberRemoveRequest(ID=cluster["b"].id),
    }[change]

    def attempt_after(seconds: float) -> object:
        cluster.advance(seconds)
        return cluster.wait(cluster["a"].call(f"Cluster/{change}", request))

    assert attempt_after(4) == errors.UNHEALTHY
    down.add(cluster["c"].id)
    cluster.advance(0.5)
    down.clear()
    assert attempt_after(4) == errors.UNHEALTHY
    assert isinstance(attempt_after(1.5), bytes)
