"""Followers forward membership changes to the leader. See also ``test_leases``."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec import msgpack

from revstore import errors
from revstore.proto import rpc_pb2 as r
from tests.plugins.member.replica.leases import LEASE, KeepAliveStream, grant
from tests.support.members.virtual_cluster import MakeCluster, VirtualCluster

ADD, REMOVE = "Cluster/MemberAdd", "Cluster/MemberRemove"
VOTER = r.MemberAddRequest(peerURLs=["http://d:2380"])
LEARNER = r.MemberAddRequest(peerURLs=["http://d:2380"], isLearner=True)


def test_changes_via_follower(cluster: VirtualCluster) -> None:
    """The leader validates each change, and the follower applies it before replying."""
    added = r.MemberAddResponse.FromString(cluster["b"].request(ADD, LEARNER))
    assert added.member.peerURLs == ["http://d:2380"]
    assert added.member.isLearner
    assert len(added.members) == 4
    promote = r.MemberPromoteRequest(ID=added.member.ID)
    call = cluster["b"].call("Cluster/MemberPromote", promote)
    assert cluster.wait(call) == errors.LEARNER_NOT_READY
    response = cluster["c"].request(REMOVE, r.MemberRemoveRequest(ID=added.member.ID))
    assert len(r.MemberRemoveResponse.FromString(response).members) == 3


def test_leader_checks_quorum(cluster: VirtualCluster) -> None:
    """With one of three members down, removing another is rejected."""
    cluster["c"].paused = True
    cluster.advance(3.0)
    call = cluster["b"].call(REMOVE, r.MemberRemoveRequest(ID=cluster["b"].id))
    assert cluster.wait(call) == errors.UNHEALTHY


def test_healthy_cluster_is_healthy_at_every_tick(cluster: VirtualCluster) -> None:
    """Raft's quorum check forgets who was active, until the next responses arrive."""
    leader = cluster["a"].replica
    for _ in range(30):
        cluster.advance(2 * leader.settings.heartbeat_s)
        leader.consensus.tick()
        assert all(row.recent_active for row in leader.consensus.status().progress)
        assert leader.leadership.successors()


def test_single_member_can_grow(make_cluster: MakeCluster) -> None:
    """As in etcd, a second member can be added despite the temporary quorum loss."""
    response = make_cluster(count=1)["a"].request(ADD, VOTER)
    assert len(r.MemberAddResponse.FromString(response).members) == 2


def test_no_retry_after_lost_response(cluster: VirtualCluster) -> None:
    """The change times out, because a retry could execute it twice."""
    leader = cluster["a"]
    cluster.should_drop = lambda sender, to, data: sender == leader.id and data[0] == 0
    calls = cluster.record_calls()
    assert cluster.wait(cluster["b"].call(ADD, VOTER)) == errors.TIMEOUT
    assert len(calls) == 1
    assert len(cluster["b"].replica.members()) == 4


def test_no_retry_on_new_leader(cluster: VirtualCluster) -> None:
    """If the leader stops mid-change, the outcome is unknown, so there is no retry."""
    leader = cluster["a"]
    cluster.should_drop = lambda sender, to, data: sender == leader.id and data[0] != 0
    calls = cluster.record_calls()
    call = cluster["b"].call(ADD, VOTER)
    cluster.settle()
    assert call.outcome is None
    leader.replica.stop()
    cluster.settle()
    assert call.outcome == errors.STOPPED
    leader.paused = True
    cluster.advance(5.0)
    assert len(calls) == 1


def test_renewal_does_not_wait_for_a_ttl_query(
    cluster: VirtualCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A renewal is answered while the leader lists keys for the same follower."""
    grant(cluster["a"])
    monkeypatch.setattr(cluster["a"].replica.long_reads, "run", lambda *_: None)
    request = r.LeaseTimeToLiveRequest(ID=LEASE, keys=True)
    query = cluster["b"].call("Lease/LeaseTimeToLive", request)
    renewal = KeepAliveStream(cluster["b"])
    cluster.settle()
    assert (query.outcome, renewal.responses()) == (None, [(LEASE, 20)])


@pytest.mark.slow
def test_invalid_peer_requests(cluster: VirtualCluster) -> None:
    """Malformed or misdirected requests from a peer get an error."""
    calls, invalid = cluster["b"].replica.calls, errors.Code.INVALID_ARGUMENT

    def call(member: str, name: str, body: bytes) -> Any:
        responses: list[Any] = []
        calls.call(cluster[member].id, name, body, 1.0, responses.append)
        cluster.settle()
        return responses[0]

    assert call("a", "MemberChange", b"\xc1").code == invalid
    assert call("a", "Batch", b"\xc1").code == invalid
    batch = msgpack.encode([("MemberChange", b""), ("LeaseKeepAlive", b"\xff")])
    responses = msgpack.decode(call("a", "Batch", batch))
    assert [code for code, _ in responses] == [invalid] * 2
    assert call("c", "MemberChange", b"") == errors.NOT_LEADER
