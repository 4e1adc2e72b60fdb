"""Leases in a cluster: forwarding to the leader, and leader changes."""

from __future__ import annotations

import pytest

from revstore import errors
from revstore.proto import raft_internal_pb2
from revstore.proto import rpc_pb2 as r
from revstore.types import EntryType
from revstore_member.state.lease import lessor
from tests.plugins.member.replica.leases import (
    LEASE,
    UNKNOWN,
    KeepAliveStream,
    exists_after,
    grant,
)
from tests.support.members.virtual_cluster import (
    MakeCluster,
    VirtualCluster,
    VirtualMember,
)

APPEND = b"\x08\x03"
"""The prefix of an encoded MsgApp."""


def query(member: VirtualMember, lease_id: int) -> r.LeaseTimeToLiveResponse:
    call = member.call("Lease/LeaseTimeToLive", r.LeaseTimeToLiveRequest(ID=lease_id))
    member.cluster.settle()
    return r.LeaseTimeToLiveResponse.FromString(call.result())


def count_revocations(member: VirtualMember) -> int:
    """Count the revocations in a member's log, committed or not."""
    wal, parse = member.replica.wal, raft_internal_pb2.InternalRaftRequest.FromString
    return sum(
        entry.type is EntryType.NORMAL and parse(entry.data).HasField("lease_revoke")
        for entry in wal.read(wal.first_index(), wal.last_index() + 1)
    )


def fail_over(cluster: VirtualCluster) -> VirtualMember:
    """Pause the initial leader and return its successor."""
    cluster["a"].paused = True
    cluster.until(cluster.leaders)
    return cluster.leaders()[0]


def test_follower_forwards_requests(cluster: VirtualCluster) -> None:
    """A follower's clients can renew a lease and query its TTL."""
    grant(cluster["b"], ttl=4)
    client = KeepAliveStream(cluster["b"])
    for _ in range(4):
        cluster.advance(3.0)
        client.renew()
        cluster.settle()
    assert client.responses() == [(LEASE, 4)] * 5
    cluster.advance(0.8)
    response = query(cluster["c"], LEASE)
    assert (response.TTL, response.grantedTTL) == (3, 4)
    assert response.header.member_id == cluster["c"].id
    assert not any(exists_after(cluster, 6.0))


def test_unknown_lease(cluster: VirtualCluster) -> None:
    """A renewal returns TTL 0 and a query returns -1, rather than an error."""
    client = KeepAliveStream(cluster["b"], UNKNOWN)
    assert query(cluster["b"], UNKNOWN).TTL == -1
    assert client.responses() == [(UNKNOWN, 0)]


def expire_unnoticed(cluster: VirtualCluster) -> None:
    """Let the lease expire between two ticks."""
    grant(cluster["a"])
    cluster["a"].replica.lessor.shorten({LEASE: 0})


@pytest.mark.parametrize("name", ["a", "b"])
def test_late_renewal_waits_for_the_revocation(cluster: VirtualCluster, name) -> None:
    """A client that is told TTL 0 can use the ID again, and will not lose that lease."""
    expire_unnoticed(cluster)
    clients = [KeepAliveStream(cluster[name]) for _ in range(2)]
    cluster.settle()
    assert [client.responses() for client in clients] == [[(LEASE, 0)]] * 2
    grant(cluster[name])
    assert all(exists_after(cluster, 5.0))
    assert count_revocations(cluster["a"]) == 1


def test_late_renewal_goes_to_the_next_leader(cluster: VirtualCluster) -> None:
    """If the revocation is lost with its leader, the lease lives on."""
    expire_unnoticed(cluster)
    cluster.should_drop = lambda sender, to, data: data.startswith(APPEND)
    client = KeepAliveStream(cluster["a"])
    cluster.settle()
    assert count_revocations(cluster["a"]) == 1
    assert client.responses() == []
    cluster.partition("a")
    cluster.stop_dropping()
    cluster.until(lambda: set(cluster.leaders()) - {cluster["a"]})
    cluster.heal()
    cluster.advance(2.0)
    assert client.responses() == [(LEASE, 20)]


def test_single_member(make_cluster: MakeCluster) -> None:
    """A single member renews leases itself."""
    member = make_cluster(count=1)["a"]
    grant(member)
    client = KeepAliveStream(member)
    member.settle()
    assert client.responses() == [(LEASE, 20)]


def test_renewals_survive_failover(cluster: VirtualCluster) -> None:
    """Pending renewals complete on both the new leader and its follower."""
    grant(cluster["b"])
    cluster["a"].paused = True
    clients = [KeepAliveStream(cluster[name]) for name in "bc"]
    cluster.settle()
    assert not any(client.responses() for client in clients)
    fail_over(cluster)
    cluster.advance(2.0)
    assert [client.responses() for client in clients] == [[(LEASE, 20)]] * 2
    assert len(cluster.leaders()) == 1


def test_deposed_leader_forwards_renewals(cluster: VirtualCluster) -> None:
    """A renewal that was pending on the old leader goes to the new one."""
    grant(cluster["a"])
    cluster.partition("a")
    client = KeepAliveStream(cluster["a"])
    cluster.until(lambda: set(cluster.leaders()) - {cluster["a"]})
    cluster.heal()
    cluster.advance(2.0)
    assert client.responses() == [(LEASE, 20)]


def test_renewal_without_leader(cluster: VirtualCluster) -> None:
    """The renewal fails with NO_LEADER, but not before the request timeout."""
    grant(cluster["b"], ttl=50)
    cluster.partition("b")
    cluster.advance(5.0)
    assert cluster["b"].replica.leader == 0
    client = KeepAliveStream(cluster["b"])
    cluster.advance(cluster["b"].replica.settings.request_timeout_s - 0.3)
    assert client.responses() == []
    cluster.advance(0.5)
    assert client.stream.error == errors.NO_LEADER


def test_lost_renewal_is_retried(cluster: VirtualCluster) -> None:
    """A renewal that the network drops twice still succeeds."""
    grant(cluster["b"])
    drops = iter([True, True])
    cluster.should_drop = lambda sender, to, data: data[0] == 0 and next(drops, False)
    client = KeepAliveStream(cluster["b"])
    cluster.until(lambda: client.responses() == [(LEASE, 20)], 6.0)
    assert list(drops) == []


def test_lagging_follower_can_renew(cluster: VirtualCluster) -> None:
    """A follower forwards a renewal even before applying the grant (etcd #13932)."""
    cluster.drop_raft_messages_to("b")
    grant(cluster["a"])
    assert not cluster["b"].replica.store.system.lease_exists(LEASE)
    client = KeepAliveStream(cluster["b"])
    cluster.settle()
    assert client.responses() == [(LEASE, 20)]


def test_renewals_are_batched(cluster: VirtualCluster) -> None:
    """Concurrent renewals share messages, and each stream's responses stay in order."""
    grant(cluster["b"])
    grant(cluster["b"], lease_id=8)
    calls = cluster.record_calls()
    expected = [(LEASE, 20)] * 200 + [(UNKNOWN, 0)] * 200 + [(8, 20)] * 200
    clients = [KeepAliveStream(cluster["b"]) for _ in range(3)]
    for lease_id, _ in expected[1:]:
        for client in clients:
            client.renew(lease_id)
    cluster.settle()
    assert [client.responses() for client in clients] == [expected] * 3
    assert len(calls) == 2


def test_invalid_batch_response(cluster: VirtualCluster) -> None:
    """A malformed or incomplete response fails the batch's requests."""
    grant(cluster["b"])
    for response in (b"\xc1", b"\x90", b"\x91\x92\xcd\x12\x67\xa1x"):
        stream = KeepAliveStream(cluster["b"]).stream
        cluster["b"].run_due()
        _, _, request = cluster.wire.pop()
        payload = b"\x00\x02" + request[2:10] + response
        cluster["b"].replica.receive_call(cluster["a"].id, payload)
        assert stream.error is not None
        code = errors.Code.UNKNOWN if response[0] == 0x91 else errors.Code.INTERNAL
        assert stream.error.code == code


def test_stop_fails_forwarded_requests(cluster: VirtualCluster) -> None:
    """Requests that are waiting for the leader fail with STOPPED."""
    grant(cluster["b"])
    cluster.partition("b")
    client = KeepAliveStream(cluster["b"])
    cluster["b"].replica.stop()
    assert client.stream.error == errors.STOPPED


def test_new_leader_extends_leases(cluster: VirtualCluster) -> None:
    """A new leader has no record of renewals, so it resets every lease's TTL."""
    grant(cluster["b"], ttl=5)
    cluster.advance(4.0)
    leader = fail_over(cluster)
    cluster.advance(0.5)
    assert query(leader, LEASE).TTL >= 4
    assert all(exists_after(cluster, 4.0))
    assert not any(exists_after(cluster, 4.0))


@pytest.mark.parametrize("partitioned", [False, True])
def test_stale_leader_cannot_revoke(cluster: VirtualCluster, partitioned: bool) -> None:
    """A resumed leader must not revoke a lease its successor renewed (etcd #15247)."""
    grant(cluster["b"], ttl=3)
    client = KeepAliveStream(fail_over(cluster))
    for _ in range(4):
        client.renew()
        assert all(exists_after(cluster, 2.0))
    if partitioned:
        cluster.partition("a")
    cluster["a"].paused = False
    assert cluster["a"].replica.is_leader
    for _ in range(4):
        client.renew()
        cluster.advance(1.0)
    assert count_revocations(cluster["a"]) == 0
    cluster.heal()
    assert exists_after(cluster, 1.0) == [True] * 3
    assert client.stream.error is None


def test_partitioned_leader_cannot_revoke(cluster: VirtualCluster) -> None:
    """A leader without a quorum proposes no revocations, which could commit later."""
    grant(cluster["b"], ttl=3)
    cluster.advance(1.0)
    cluster.partition("a")
    assert exists_after(cluster, 6.0)[0]
    assert count_revocations(cluster["a"]) == 0


def test_uncommitted_revocation_is_dropped(cluster: VirtualCluster) -> None:
    """If the leader fails before the commit, its successor extends the lease."""
    grant(cluster["b"], ttl=3)
    # Heartbeats still get through, so the leader can confirm its leadership.
    cluster.should_drop = lambda sender, to, data: data.startswith(APPEND)
    cluster.until(lambda: count_revocations(cluster["a"]))
    cluster.stop_dropping()
    fail_over(cluster)
    cluster["a"].paused = False
    assert all(exists_after(cluster, 2.0))
    assert not any(exists_after(cluster, 5.0))


@pytest.mark.parametrize("renewed", [False, True])
def test_checkpoints(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch, renewed: bool
) -> None:
    """A new leader resumes from the checkpoint; a renewal resets it (etcd #13508)."""
    monkeypatch.setattr(lessor, "CHECKPOINT_INTERVAL_S", 2.0)
    cluster = make_cluster(lease_checkpoints=True)
    grant(cluster["b"], ttl=100)
    cluster.advance(10.0)
    if renewed:
        client = KeepAliveStream(cluster["c"])
        cluster.advance(0.5)
        assert client.responses() == [(LEASE, 100)]
    leader = fail_over(cluster)
    cluster.advance(0.5)
    ttl = query(leader, LEASE).TTL
    assert ttl >= 99 if renewed else 80 <= ttl <= 94
