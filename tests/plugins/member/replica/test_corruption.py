"""Corruption checks find members whose data has diverged."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from revstore import errors
from revstore.proto import rpc_pb2 as r
from revstore_member.replica.cluster import corruption
from revstore_member.replica.cluster.blame import WHOLE_CLUSTER
from revstore_member.replica.cluster.corruption import (
    ComparisonResult,
    HashReport,
)
from revstore_member.replica.replica import Replica
from revstore_member.state.requests import Tag
from tests.support.members.virtual_cluster import MakeCluster, VirtualCluster

PERIOD_S = 10.0


HASHES_ONLY = {"compaction_sleep_s": 0.0, "backend": "lmdb", "digest_check_s": 0}


@pytest.fixture
def cluster(make_cluster: MakeCluster) -> VirtualCluster:
    return make_cluster(corrupt_check_s=PERIOD_S, **HASHES_ONLY)


def put(cluster: VirtualCluster, count: int = 1) -> None:
    for number in range(count):
        cluster["a"].write(b"k%d" % number)


def compact(cluster: VirtualCluster, revision: int) -> None:
    cluster["a"].request("KV/Compact", r.CompactionRequest(revision=revision))


def corrupt_puts(replica: Replica, *, drop: bool = False) -> None:
    """Make a member apply all future puts with the wrong value, or drop them."""
    machine: Any = replica.machine
    original = machine.begin

    def begin(tag: int, request: Any, info: Any) -> Any:
        if tag == Tag.PUT:
            if drop:
                return errors.KEY_NOT_FOUND
            request = r.PutRequest(key=request.key, value=b"changed")
        return original(tag, request, info)

    def apply_all(tag: int, requests: Any, info: Any, results: list[Any]) -> None:
        results += [machine.apply(tag, request, info) for request in requests]

    machine.begin, machine.apply_all = begin, apply_all


def alarms_after(cluster: VirtualCluster, seconds: float = PERIOD_S + 1) -> list[int]:
    """Advance the clock and return the IDs that have a CORRUPT alarm everywhere."""
    cluster.advance(seconds)
    first, *others = (member.replica.alarms.members(r.CORRUPT) for member in cluster.up)
    assert others == [first] * len(others)
    return [alarm.memberID for alarm in first]


def startup_check(cluster: VirtualCluster, name: str) -> str:
    results: list[str] = []
    cluster[name].replica.corruption.check_at_start(results.append)
    cluster.until(lambda: results)
    return results[0]


@pytest.mark.slow
def test_no_false_alarms(cluster: VirtualCluster) -> None:
    """Checks raise no alarms while keys are being written and compacted."""
    for number in range(40):
        cluster["a"].write(b"k%d" % (number % 7))
        if number % 10 == 9:
            compact(cluster, number)
        assert alarms_after(cluster, 1.0) == []


@pytest.mark.slow
@pytest.mark.parametrize("name", ["a", "b"])
def test_diverged_member(cluster: VirtualCluster, name: str) -> None:
    """Any diverged member, even the leader, is flagged. Writes fail; reads work."""
    corrupt_puts(cluster[name].replica)
    put(cluster)
    assert alarms_after(cluster, 0) == []
    assert alarms_after(cluster) == [cluster[name].id]
    call = cluster["a"].call("KV/Put", r.PutRequest(key=b"more"))
    assert cluster.wait(call) == errors.CORRUPT
    response = cluster["c"].request("KV/Range", r.RangeRequest(key=b"k0"))
    assert r.RangeResponse.FromString(response).count == 1
    assert alarms_after(cluster, 3 * PERIOD_S) == [cluster[name].id]


def test_missing_revision(cluster: VirtualCluster) -> None:
    """A member that has applied every entry but lacks a revision is corrupt."""
    corrupt_puts(cluster["b"].replica, drop=True)
    put(cluster)
    assert alarms_after(cluster) == [cluster["b"].id]


def test_extra_revision(cluster: VirtualCluster) -> None:
    """A member that is ahead of the leader is corrupt."""
    put(cluster)
    txn = cluster["c"].replica.store.begin()
    txn.put(b"extra", b"", 0)
    txn.commit()
    assert alarms_after(cluster) == [cluster["c"].id]


def test_leader_behind_the_majority(cluster: VirtualCluster) -> None:
    """If the others are ahead of the leader, only the leader is corrupt."""
    corrupt_puts(cluster["a"].replica, drop=True)
    cluster["a"].put(b"k")
    assert alarms_after(cluster) == [cluster["a"].id]


@pytest.mark.parametrize("name", ["a", "b"])
@pytest.mark.parametrize("error", [IndexError(), errors.CorruptionError("bad row")])
def test_member_that_cannot_hash_stops(
    cluster: VirtualCluster, name: str, error: Exception
) -> None:
    """It stops as damaged, and the others go on without an alarm."""
    put(cluster)
    replica = cluster[name].replica
    replica.store.hash_kv_steps = Mock(side_effect=error)
    cluster.advance(PERIOD_S + 1)
    assert isinstance(replica.damage, errors.CorruptionError)
    assert cluster["c"].replica.alarms.members() == []


def test_lack_of_memory_is_not_damage(cluster: VirtualCluster) -> None:
    """A member that runs out of memory while hashing stops, but keeps its files."""
    replica = cluster["b"].replica
    replica.store.hash_kv_steps = Mock(side_effect=MemoryError())
    cluster.advance(PERIOD_S + 1)
    assert isinstance(replica.failure, MemoryError)
    assert replica.damage is None


def test_peer_that_reports_a_failed_hash(cluster: VirtualCluster) -> None:
    """An older release keeps running after a failed hash, so it gets the alarm."""
    failure = errors.storage_failure(errors.CorruptionError("bad row"))
    cluster["b"].replica.corruption._hash = lambda request, done: done(failure)
    assert alarms_after(cluster) == [cluster["b"].id]


def test_no_majority(make_cluster: MakeCluster) -> None:
    """If the only two members disagree, the alarm covers the whole cluster."""
    cluster = make_cluster(count=2, corrupt_check_s=PERIOD_S, **HASHES_ONLY)
    corrupt_puts(cluster["b"].replica)
    put(cluster)
    assert alarms_after(cluster) == [WHOLE_CLUSTER]


@pytest.mark.slow
def test_unresponsive_member(cluster: VirtualCluster) -> None:
    """A member that is down is skipped, and the others are still compared."""
    put(cluster)
    cluster["c"].paused = True
    assert alarms_after(cluster, 3 * PERIOD_S) == []
    corrupt_puts(cluster["b"].replica)
    put(cluster)
    assert alarms_after(cluster, 2 * PERIOD_S) == [WHOLE_CLUSTER]


def test_lagging_member(cluster: VirtualCluster) -> None:
    """A lagging member catches up before it computes its hash."""
    cluster.drop_raft_messages_to("b")
    put(cluster)
    leader = cluster["a"].replica
    assert cluster["b"].replica.store.revision < leader.store.revision
    leader.corruption.check()
    cluster.settle()
    cluster.stop_dropping()
    assert alarms_after(cluster, PERIOD_S) == []


@pytest.mark.slow
def test_only_leader_starts_checks(cluster: VirtualCluster) -> None:
    """The leader asks each follower for one hash per check."""
    calls = cluster.record_calls()
    cluster.advance(2 * PERIOD_S + 1)
    assert [sender for sender, _ in calls] == [cluster["a"].id] * 4


@pytest.mark.slow
def test_compaction_hash_check(make_cluster: MakeCluster) -> None:
    """A matching compaction hash is checked only once; a mismatch raises the alarm."""
    cluster = make_cluster(compact_hash_check_s=5.0, **HASHES_ONLY)
    store, calls = cluster["a"].replica.store, cluster.record_calls()
    put(cluster, 5)
    compact(cluster, 4)
    assert alarms_after(cluster, 20.0) == []
    assert [item.hash_revision for item in store.compaction_hashes()] == [4]
    assert len(calls) == 2
    corrupt_puts(cluster["b"].replica)
    put(cluster)
    put(cluster)
    compact(cluster, store.revision - 1)
    assert alarms_after(cluster, 15.0) == [cluster["b"].id]


def test_compactions_are_hashed_on_demand(make_cluster: MakeCluster) -> None:
    """Without the check, a member hashes only the compactions after a peer has asked."""
    cluster = make_cluster(**HASHES_ONLY)
    put(cluster, 20)
    compact(cluster, 2)
    cluster.advance(1.0)
    asked, other = (cluster[name].replica for name in "ab")
    body = corruption.encode_hash_request(corruption.HashRequest(2, 0, compaction=True))
    asked.calls.serve_local(corruption.HASH_KV, body, respond := Mock())
    cluster.advance(0.2)
    respond.assert_called_once_with(corruption.NO_COMPACTION_HASH)
    for revision in range(3, 16):
        compact(cluster, revision)
        cluster.advance(0.2)
    hashed = [item.hash_revision for item in asked.store.compaction_hashes()]
    assert sorted(hashed) == list(range(3, 13))
    assert other.store.compaction_hashes() == []


def test_equal_check_intervals(make_cluster: MakeCluster) -> None:
    """Regression: with equal intervals, one check starved the other."""
    cluster = make_cluster(corrupt_check_s=5, compact_hash_check_s=5, **HASHES_ONLY)
    put(cluster, 3)
    compact(cluster, 3)
    calls = cluster.record_calls()
    cluster.advance(12.0)
    bodies = [payload.partition(b"HashKV")[2] for _, payload in calls]
    assert {corruption.decode_hash_request(body).revision for body in bodies} == {3, 4}


def test_startup_check_fails(cluster: VirtualCluster) -> None:
    """A restarted member that disagrees with the majority must not start."""
    corrupt_puts(cluster["c"].replica)
    put(cluster)
    cluster["c"].close()
    cluster["c"].start()
    cluster.advance(2.0)
    reason = startup_check(cluster, "c")
    assert "differs at revision 2" in reason
    assert "remove its data directory" in reason
    assert startup_check(cluster, "b") == ""


def test_startup_check_without_peers(cluster: VirtualCluster) -> None:
    """The check passes if no peer responds."""
    put(cluster)
    cluster.partition("c")
    assert startup_check(cluster, "c") == ""


def test_hashing_is_incremental(cluster: VirtualCluster) -> None:
    """Hashing spans several loop iterations, and is canceled if the member stops."""
    for number in range(300):
        cluster["a"].put(b"k%d" % number)
    cluster.advance(0.2)
    replica = cluster["b"].replica
    body = corruption.encode_hash_request(corruption.HashRequest(301, applied=0))
    results: list[Any] = []
    for stop in (False, True):
        replica.calls.serve_local(corruption.HASH_KV, body, results.append)
        replica.pump()
        assert len(results) == int(stop)
        if stop:
            replica.stop()
        cluster["b"].run_due()
    (report,) = map(corruption.decode_hash_report, results)
    assert report.hash == replica.store.hash_kv(0).hash


def test_bad_hash_requests(cluster: VirtualCluster) -> None:
    """Malformed requests, compacted revisions and excess requests are rejected."""
    put(cluster, 2)
    compact(cluster, 3)
    responses: list[Any] = []

    def send(request: object) -> None:
        body = corruption.encode_hash_request(request)
        calls = cluster["a"].replica.calls
        calls.call(cluster["b"].id, corruption.HASH_KV, body, 99.0, responses.append)
        cluster.settle()

    send("garbage")
    assert responses.pop().code == errors.Code.INVALID_ARGUMENT
    send(corruption.HashRequest(revision=2, applied=1))
    assert responses.pop() == errors.COMPACTED
    send(corruption.HashRequest(revision=2, applied=1, compaction=True))
    assert responses.pop() == corruption.NO_COMPACTION_HASH
    for _ in range(corruption.HASH_REQUESTS_MAX + 1):
        send(corruption.HashRequest(revision=9, applied=99))
    assert responses == [errors.TOO_MANY_REQUESTS]
    cluster.advance(8.0)
    assert (
        responses[1:]
        == [errors.TIMEOUT_WAIT_APPLIED_INDEX] * corruption.HASH_REQUESTS_MAX
    )


SAME, OTHER = HashReport(7, 4, 9), HashReport(8, 4, 9)


@pytest.mark.parametrize(
    ("peers", "size", "corrupt"),
    [
        ([SAME, SAME], 3, set()),
        ([OTHER, SAME], 3, {2}),
        ([OTHER, OTHER], 3, {1}),
        ([OTHER, HashReport(9, 4, 9)], 3, {WHOLE_CLUSTER}),
        ([OTHER], 3, {WHOLE_CLUSTER}),
        ([HashReport(8, 5, 9), SAME], 3, set()),
        ([HashReport(0, 5, 8, missing=True), SAME], 3, {2}),
        ([SAME, SAME, OTHER], 5, {4}),
        ([OTHER, SAME, OTHER], 4, {WHOLE_CLUSTER}),
    ],
)
def test_majority_wins(peers: list[HashReport], size: int, corrupt: set[int]) -> None:
    """The minority is deemed corrupt.

    Members with a different compact revision are left out of the comparison.
    """
    reports = dict(enumerate(peers, start=2))
    result = ComparisonResult(9, 1, SAME, reports, size, range(1, size + 1))
    assert result.corrupt_members() == corrupt


def test_members_ahead() -> None:
    """A member is ahead if its revision or compact revision exceeds the leader's."""
    reports = {2: HashReport(7, 4, 11), 3: HashReport(7, 6, 9), 4: HashReport(7, 4, 10)}
    result = ComparisonResult(9, 1, SAME, reports, 4, range(1, 5))
    assert result.members_ahead(10, 5) == {2, 3}
