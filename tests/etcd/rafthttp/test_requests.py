"""Forwarding requests to the leader in a mixed etcd and revstore cluster."""

from __future__ import annotations

from pathlib import Path

from tests.support.process import wait_for
from tests.support.servers.content import Api, fill
from tests.support.servers.mixed_cluster import ETCD, NEEDS_ETCD, MixedCluster

pytestmark = NEEDS_ETCD

CHECK_FINISHED = "finished peer corruption check"


def test_followers_forward_to_leader(tmp_path: Path) -> None:
    """Lease renewal, promotion and the corruption check work under either leader."""
    flags = ("--corrupt-check-time=300ms", "--bcrypt-cost=4")
    with MixedCluster(tmp_path, (ETCD, "lmdb"), *flags) as cluster:
        cluster.start()
        first, second = cluster.members.values()
        cluster.ctl("lease", "grant", "600", on=first)
        lease = cluster.ctl("lease", "list", on=first).split()[-1]
        for leader, follower in ((first, second), (second, first)):
            cluster.make_leader(leader)
            for member in (leader, follower):
                output = cluster.ctl("lease", "keep-alive", "--once", lease, on=member)
                assert "keepalived with TTL(600)" in output
            learner = cluster.join(f"x{leader.name}", "memory", voter=False)
            cluster.promote(learner, through=follower)
            cluster.leave(learner)
            wait_for(lambda m=leader: CHECK_FINISHED in m.log_text, CHECK_FINISHED)  # type: ignore[misc] # mypy cannot infer a lambda's default
        assert cluster.ctl("alarm", "list") == ""


def test_promotion_with_auth(tmp_path: Path) -> None:
    """With auth enabled, a follower forwards the caller's token to an etcd leader."""
    with MixedCluster(tmp_path, (ETCD, "lmdb"), "--bcrypt-cost=4") as cluster:
        cluster.start()
        learner = cluster.join("c", "memory", voter=False)
        member_id = int(cluster.hex_id(learner), 16)
        cluster.make_leader(cluster.members["a"])
        leader = Api(cluster.members["a"].address)
        with Api(cluster.members["b"].address) as api, leader:
            fill(api)
            leader.log_in()  # Ensures the leader has applied the earlier login too.
            response = api("Cluster/MemberPromote", ID=member_id)
        assert not any(member.isLearner for member in response.members)
