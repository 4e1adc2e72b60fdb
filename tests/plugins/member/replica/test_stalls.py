"""Members whose storage stalls, on a virtual clock."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from unittest import mock

import msgspec
import pytest

from revstore import errors
from revstore.proto import rpc_pb2 as r
from revstore_member.api.inprocess import DirectCall
from revstore_member.replica.mode import Mode
from revstore_member.replica.storage.stalls import Part
from tests.plugins.member.replica.leases import (
    LEASE,
    KeepAliveStream,
    exists_after,
    grant,
)
from tests.support.members.virtual_cluster import (
    MakeCluster,
    VirtualCluster,
    VirtualMember,
)

TTL = 2
HANDOVER_S = {Part.LOG: 1.3, Part.APPLY: 2.3, Part.FLUSH: 10.0}


@contextmanager
def stalled(member: VirtualMember, part: Part = Part.LOG) -> Iterator[None]:
    """Stall a part of a member, from the next write on."""
    replica = member.replica
    with ExitStack() as stack:
        if part is Part.LOG:
            stack.enter_context(mock.patch.object(member, "sync", replica.pump))
        else:
            stack.enter_context(mock.patch.object(member, "run_thread_work"))
        if part is Part.APPLY:
            full = mock.patch.object(replica.store.flushes, "overloaded")
            stack.enter_context(full).return_value = True
        replica.flusher.sync_soon()
        yield


def put(member: VirtualMember) -> DirectCall:
    return member.call("KV/Put", r.PutRequest(key=b"k"))


def renew_for(member: VirtualMember, seconds: int) -> None:
    """Renew the lease once a second; every renewal must succeed in the end."""
    client = KeepAliveStream(member)
    for _ in range(seconds):
        member.cluster.advance(1.0)
        client.renew()
    member.cluster.settle()
    assert client.responses() == [(LEASE, TTL)] * (seconds + 1)


def has_new_leader(cluster: VirtualCluster) -> Callable[[], bool]:
    return lambda: cluster["b"].replica.is_leader or cluster["c"].replica.is_leader


@pytest.mark.parametrize("part", Part)
def test_stalled_leader_hands_over(cluster: VirtualCluster, part: Part) -> None:
    """Another member takes over and completes the write; the old leader recovers."""
    old = cluster["a"].replica
    with stalled(cluster["a"], part):
        write = put(cluster["b"])
        cluster.until(has_new_leader(cluster), HANDOVER_S[part])
        assert old.stalls.part is part
        assert f"revstore: {old.stall}" in old.status().errors
        assert isinstance(cluster.wait(write), bytes)
        cluster["c"].write(b"later")
    cluster.advance(0.5)
    assert (old.stall, old.stalls.count, old.store.revision) == ("", 1, 3)


@pytest.mark.parametrize("through", "ab")
def test_leases_survive_a_stalled_leader(cluster: VirtualCluster, through: str) -> None:
    """Renewals succeed through every member, even the stalled one."""
    grant(cluster["a"], TTL)
    with stalled(cluster["a"]):
        put(cluster["c"])
        renew_for(cluster[through], 8)
    assert all(exists_after(cluster, 0.5))
    assert not any(exists_after(cluster, TTL))


def test_leader_that_cannot_transfer_falls_silent(cluster: VirtualCluster) -> None:
    """Without the capability, the others hold an election, despite reads and writes."""
    consensus = cluster["a"].replica.consensus
    plain = msgspec.structs.replace(consensus.capabilities, transfer_leader=False)
    consensus.capabilities = plain

    def is_replaced() -> bool:
        put(cluster["a"])
        cluster["a"].replica.read(lambda error: None)
        return has_new_leader(cluster)()

    with stalled(cluster["a"]), mock.patch.object(consensus, "transfer_leader") as call:
        cluster.until(is_replaced, 6.0)
    call.assert_not_called()
    cluster["a"].write(b"later")


@pytest.mark.parametrize("other", ["down", "stalled"])
def test_leader_stays_if_no_other_can_win(cluster: VirtualCluster, other: str) -> None:
    """Without a healthy quorum, the leader goes on serving renewals."""
    grant(cluster["a"], TTL)
    term = cluster["a"].replica.term
    cluster["b"].paused = other == "down"
    with stalled(cluster["a"]), stalled(cluster["b"]):
        put(cluster["a"])
        renew_for(cluster["c"], 5)
    assert {member.replica.term for member in cluster.up} == {term}


def test_single_member_holds_its_leases(make_cluster: MakeCluster) -> None:
    """A holder that waits for a stalled write keeps its lease."""
    cluster = make_cluster(count=1)
    grant(cluster["a"], TTL)
    with stalled(cluster["a"]):
        put(cluster["a"])
        cluster.advance(5 * TTL)
    renew_for(cluster["a"], 1)
    assert not any(exists_after(cluster, TTL + 0.2))


def test_slow_disk_is_not_a_stall(cluster: VirtualCluster) -> None:
    """A leader that is always busy but syncs now and then stays in office."""
    leader = cluster["a"]
    with stalled(leader):
        for _ in range(5):
            put(leader)
            cluster.advance(0.8)
            leader.replica.wal.sync()
    assert leader.replica.is_leader
    assert leader.replica.stalls.count == 0


@pytest.mark.parametrize("victim", "bc")
def test_stalled_follower_does_not_lead(cluster: VirtualCluster, victim: str) -> None:
    """It holds nobody up, refuses a handover, and only votes in the next election."""
    healthy = cluster["c" if victim == "b" else "b"]
    with stalled(cluster[victim], Part.FLUSH):
        cluster["a"].write(b"k")
        cluster.until(lambda: cluster[victim].replica.stall)
        cluster["a"].replica.leadership.hand_over(cluster[victim].id)
        cluster.advance(1.2)
        assert cluster.leaders() == [cluster["a"]]
        cluster["a"].paused = True
        cluster.until(cluster.leaders)
        assert cluster.leaders() == [healthy]


def test_stalled_members_elect_a_leader_at_last(cluster: VirtualCluster) -> None:
    """If all flushes hang, writes are still served, even after a leader has failed."""
    with ExitStack() as stack:
        for member in cluster.up:
            stack.enter_context(stalled(member, Part.FLUSH))
        cluster["a"].write(b"k")
        cluster.until(lambda: all(member.replica.stall for member in cluster.up))
        cluster["b"].write(b"k")
        cluster["a"].paused = True
        cluster.until(cluster.leaders)
        cluster["b"].write(b"k")


def test_requests_to_a_stalled_member_time_out(cluster: VirtualCluster) -> None:
    """Reads and queued writes do not wait for the disk forever."""
    member = cluster["b"]
    member.replica.proposer._mode = Mode(uses_steps=True, wakes_shell=True)
    with stalled(member):
        cluster["a"].write(b"k")
        calls = [put(member), member.call("KV/Range", r.RangeRequest(key=b"k"))]
        cluster.advance(member.replica.settings.request_timeout_s + 0.5)
    assert [call.outcome for call in calls] == [errors.TIMEOUT] * 2


def test_marker_waits_for_a_late_log(make_cluster: MakeCluster) -> None:
    """The loop does not start a sync behind one that is already overdue."""
    member = make_cluster(snapshot_count=1)["b"]
    with mock.patch.object(member, "run_thread_work"):
        member.replica.flusher.sync_soon()
        member.write(b"k")
    with stalled(member), mock.patch.object(member.replica.wal, "sync") as sync:
        with mock.patch.object(member, "run_thread_work"):
            member.cluster["a"].write(b"k")
            member.cluster.advance(0.4)
        assert member.replica.flusher.running
        member.cluster.advance(0.4)
        sync.assert_not_called()


@pytest.mark.parametrize("delay", range(12))
def test_handover_costs_no_request(cluster: VirtualCluster, delay: int) -> None:
    """At whichever message of a handover they arrive, requests succeed at once."""
    cluster["a"].replica.leadership.hand_over(cluster["b"].id)
    for _ in range(delay):
        for member in cluster.up:
            member.sync()
        cluster.deliver_some(1)
    metadata, calls = {"hasleader": "true"}, []
    for member in cluster.up:
        calls.append(member.call("KV/Put", r.PutRequest(key=b"k"), metadata))
        calls.append(member.call("KV/Range", r.RangeRequest(key=b"k")))
    cluster.settle()
    assert [type(call.outcome) for call in calls] == [bytes] * 6
    assert cluster.leaders() == [cluster["b"]]
    assert cluster["b"].replica.store.revision == 4
