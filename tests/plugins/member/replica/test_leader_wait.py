"""Without a leader, calls wait for one, unless the client asks to fail fast."""

from __future__ import annotations

import pytest

from revstore import errors
from revstore.common.call_metadata import FAIL_FAST
from revstore.proto import rpc_pb2 as r
from revstore.proto.v3lock_pb2 import LockRequest
from revstore_member.api import leader_wait
from revstore_member.api.inprocess import invoke, open_stream
from tests.support.members.virtual_cluster import MakeCluster, VirtualCluster

PUT = r.PutRequest(key=b"k")
GET = r.RangeRequest(key=b"k")
LOCAL_GET = r.RangeRequest(key=b"k", serializable=True)
LEASE = 7
WAITING = [
    ("KV/Put", PUT),
    ("KV/Range", GET),
    ("KV/DeleteRange", r.DeleteRangeRequest(key=b"other")),
    ("KV/Txn", r.TxnRequest(success=[r.RequestOp(request_range=GET)])),
    ("Lease/LeaseGrant", r.LeaseGrantRequest(TTL=60)),
    ("Lease/LeaseTimeToLive", r.LeaseTimeToLiveRequest(ID=LEASE)),
    ("Auth/RoleAdd", r.AuthRoleAddRequest(name="role")),
    ("Cluster/MemberList", r.MemberListRequest(linearizable=True)),
    ("Maintenance/Alarm", r.AlarmRequest()),
]


@pytest.fixture
def cluster(make_cluster: MakeCluster) -> VirtualCluster:
    """Return a cluster whose member c is cut off, and has no leader."""
    cluster = make_cluster()
    cluster["a"].request("Lease/LeaseGrant", r.LeaseGrantRequest(ID=LEASE, TTL=600))
    cluster.partition("c")
    cluster.advance(3.0)
    assert not cluster["c"].replica.leader
    return cluster


def puts_after_healing(cluster: VirtualCluster) -> int:
    cluster.heal()
    cluster.advance(2.0)
    response = r.RangeResponse.FromString(cluster["c"].request("KV/Range", GET))
    return sum(pair.version for pair in response.kvs)


def test_calls_outlast_an_outage(cluster: VirtualCluster) -> None:
    """Every kind of call succeeds once the leader is back, and a put is applied once."""
    member = cluster["c"]
    calls = [member.call(path, request) for path, request in WAITING]
    streams = [member.stream("KV/RangeStream")]
    streams[0].push(GET.SerializeToString())
    streams.append(open_stream(member.table, "/v3lockpb.Lock/Lock"))
    streams[1].push(LockRequest(name=b"lock", lease=LEASE).SerializeToString())
    cluster.advance(3.0)
    assert [call.outcome for call in calls] == [None] * len(calls)
    assert puts_after_healing(cluster) == 1
    assert [type(call.outcome) for call in calls] == [bytes] * len(calls)
    assert [(s.error, len(s.queue)) for s in streams] == [(None, 1)] * 2


def test_no_method_reports_the_lack_of_a_leader(cluster: VirtualCluster) -> None:
    """Each unary method either waits, or is served without a leader."""
    table = cluster["c"].table
    calls = {path: invoke(table, path, b"") for path in table if table[path].unary}
    cluster.advance(1.0)
    assert [p for p, call in calls.items() if call.outcome == errors.NO_LEADER] == []


def test_local_calls_do_not_wait(cluster: VirtualCluster) -> None:
    """Serializable reads and the member's own status need no leader."""
    member = cluster["c"]
    txn = r.TxnRequest(success=[r.RequestOp(request_range=LOCAL_GET)])
    calls = [
        member.call("KV/Range", LOCAL_GET),
        member.call("KV/Txn", txn),
        member.call("Cluster/MemberList", r.MemberListRequest()),
        member.call("Maintenance/Status", r.StatusRequest(), {FAIL_FAST: "true"}),
    ]
    stream = member.stream("KV/RangeStream")
    stream.push(LOCAL_GET.SerializeToString())
    cluster.settle()
    assert [type(call.outcome) for call in calls] == [bytes] * len(calls)
    assert (stream.error, len(stream.queue)) == (None, 1)


@pytest.mark.parametrize("name", ["hasleader", FAIL_FAST])
def test_fail_fast(cluster: VirtualCluster, name: str) -> None:
    """A client that asks for it gets NO_LEADER at once."""
    calls = [cluster["c"].call(*each, {name: "true"}) for each in WAITING[:2]]
    cluster.settle()
    assert [call.outcome for call in calls] == [errors.NO_LEADER] * 2


def test_ended_calls_never_run(cluster: VirtualCluster) -> None:
    """A put has no effect once it has timed out, or its client has gone."""
    member = cluster["c"]
    late = member.call("KV/Put", PUT)
    cluster.advance(member.replica.settings.request_timeout_s - 0.2)
    assert late.outcome is None
    member.call("KV/Put", PUT).cancel()
    cluster.advance(0.4)
    assert late.outcome == errors.TIMEOUT
    assert puts_after_healing(cluster) == 0


def test_memory_is_bounded(
    cluster: VirtualCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Calls beyond the limit fail, and those whose clients have gone make room."""
    limit = 4 * leader_wait.CALL_OVERHEAD_BYTES
    monkeypatch.setattr(leader_wait, "WAITING_BYTES_MAX", limit)
    monkeypatch.setattr(leader_wait, "CALLS_PER_TURN", 2)
    calls = [cluster["c"].call("KV/Put", PUT) for _ in range(4)]
    assert [call.outcome for call in calls] == [None, None, None, errors.NO_LEADER]
    calls[1].cancel()
    cluster.advance(0.2)
    assert cluster["c"].call("KV/Put", PUT).outcome is None
    assert puts_after_healing(cluster) == 3


def test_shutdown(cluster: VirtualCluster) -> None:
    """At shutdown, a waiting call gets an error that makes a retry safe."""
    call = cluster["c"].call("KV/Put", PUT)
    cluster["c"].table.leader_wait.close()
    cluster.settle()
    assert call.outcome == errors.NO_LEADER
