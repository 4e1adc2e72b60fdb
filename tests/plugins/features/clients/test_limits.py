"""Limits on requests and watchers, on a virtual clock."""

import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from revstore import errors
from revstore.proto import health_pb2, rpc_pb2, v3election_pb2, v3lock_pb2
from revstore_features.clients import refusals
from revstore_features.clients.limiter import Limiter
from revstore_features.clients.roles import (
    LIMIT_MAX,
    LimitRole,
    effective_limits,
    limit_roles,
)
from tests.plugins.features.clients.limits import CREATE, PUT, limit, served
from tests.support.members.featured import ADDRESS

GET = rpc_pb2.RangeRequest(key=b"k")
REFUSED = "rpc error: code = Unknown desc = etcdserver: too many requests"


def lift(member, name, kind, amount):
    role = LimitRole(name, kind, amount).role
    member.ok("Auth/RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role=role))


def reasons(stream):
    responses = map(rpc_pb2.WatchResponse.FromString, stream.take_all())
    return [response.cancel_reason for response in responses if response.created]


@given(st.text(min_size=1), st.integers(0, LIMIT_MAX), st.integers(0, LIMIT_MAX))
def test_any_name_fits_in_a_role(name, first, second):
    """A role gives back its limit, and of two limits the lower holds."""
    limits = [LimitRole(name, "requests", first), LimitRole(name, "requests", second)]
    roles = [each.role for each in limits]
    assert limit_roles([name.replace("=", ""), *roles]) == limits
    assert effective_limits(roles) == {name: {"requests": min(first, second)}}


def test_no_frame_without_a_limit(member):
    """A call runs none of the feature's code before a limit, nor after it is lifted."""

    def frames():
        files = set()
        sys.setprofile(lambda frame, *_: files.add(frame.f_code.co_filename))
        try:
            member.begin("KV/Range", GET)
            member.batch("KV/Put", [PUT, PUT])
        finally:
            sys.setprofile(None)
        return [
            f for f in files if "revstore_features/clients" in f or "interception" in f
        ]

    assert not frames()
    limit(member, "ann", requests=1)
    assert frames()
    lift(member, "ann", "requests", 1)
    member.advance(0.1)
    assert not frames()


def test_one_budget_for_all_connections_logins_and_batches(member):
    """A user gets a second's requests in all, others are unaffected, and it refills."""
    limit(member, "ann", requests=10)
    bob = member.login("bob")
    for _ in range(2):
        revision = member.replica.store.revision
        calls = []
        for port in range(4):
            ann, address = member.login("ann"), f"10.0.0.1:{port}"
            calls += [member.begin("KV/Put", PUT, ann, address)]
            calls += member.batch("KV/Put", [PUT] * 5, ann, address)
        others = member.batch("KV/Put", [PUT] * 30, bob)
        assert (served(member, calls), served(member, others)) == (10, 30)
        assert member.replica.store.revision == revision + 40
    assert member.replica.components.find(Limiter).refused["requests"] == 28


@pytest.mark.parametrize("key", [":client-common-name", ":http-common-name"])
def test_certificate_counts_whoever_logs_in(member, key):
    """A limit on a certificate's name holds for each user behind it."""
    limit(member, "app", requests=3)
    logins = [member.login(name) | {key: "app"} for name in ("ann", "bob")]
    assert served(member, [member.begin("KV/Range", GET, m) for m in logins * 3]) == 3


@pytest.mark.parametrize("is_nested", [False, True])
def test_transaction_counts_its_operations(member, is_nested):
    """Thirty puts in one transaction use up three seconds at ten per second."""
    limit(member, "ann", requests=10)
    ann = member.login("ann")
    txn = rpc_pb2.TxnRequest(
        success=[{"request_put": {"key": b"%d" % n}} for n in range(30)]
    )
    if is_nested:
        txn = rpc_pb2.TxnRequest(failure=[{"request_txn": txn}])
    member.ok("KV/Txn", txn, ann)
    member.advance(1.9)
    assert served(member, [member.begin("KV/Range", GET, ann)]) == 0
    member.ok("KV/Range", GET, ann)


def test_what_is_never_limited(member):
    """At a limit of 0, root renews, probes, logs in, and lifts its own limit."""
    member.ok("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=1, TTL=60))
    limit(member, "root", requests=0)
    assert served(member, [member.begin("KV/Range", GET)]) == 0
    renewals = [rpc_pb2.LeaseKeepAliveRequest(ID=1)] * 20
    stream = member.stream("Lease/LeaseKeepAlive", *renewals)
    member.settle()
    assert len(stream.take_all()) == 20
    member.ok("/grpc.health.v1.Health/Check", health_pb2.HealthCheckRequest())
    member.ok("Maintenance/Status", rpc_pb2.StatusRequest())
    member.ok("Maintenance/Alarm", rpc_pb2.AlarmRequest())
    member.ok("KV/Range", rpc_pb2.RangeRequest(key=b"health"))
    member.root = member.login("root")
    member.ok("Auth/RoleList", rpc_pb2.AuthRoleListRequest())
    lift(member, "root", "requests", 0)
    member.ok("KV/Range", GET)


def test_only_root_is_exempt_from_auth_calls(member):
    """Other users cannot flood with the calls that lift a limit."""
    limit(member, "ann", requests=0)
    call = member.begin(
        "Auth/RoleList", rpc_pb2.AuthRoleListRequest(), member.login("ann")
    )
    assert served(member, [call]) == 0


def test_refusals_are_paced(member):
    """Refusals leave one at a time, and none waits for longer than the maximum."""
    limit(member, "ann", requests=0)
    ann = member.login("ann")
    calls = [member.begin("KV/Range", GET, ann) for _ in range(500)]
    member.advance(0.5)
    assert sum(call.outcome is not None for call in calls) in (49, 50)
    member.advance(refusals.DELAY_MAX_S - 0.4)
    assert {call.outcome for call in calls} == {errors.TOO_MANY_REQUESTS}


def test_client_that_does_not_wait_is_paused(member, monkeypatch):
    """Beyond the bound on waiting refusals, the connection is paused, once."""
    paused = []

    class Connection:
        pause = paused.append

    monkeypatch.setattr(refusals, "WAITING_MAX", 5)
    monkeypatch.setattr(
        refusals.ClientRegistry, "find", lambda _, at: [Connection] * (at == ADDRESS)
    )
    limit(member, "ann", requests=0)
    ann = member.login("ann")
    calls = [member.begin("KV/Range", GET, ann) for _ in range(8)]
    assert [call.outcome is None for call in calls] == [True] * 5 + [False] * 3
    assert paused == [refusals.PAUSE_S]


def test_watchers_over_all_streams(member):
    """Watchers from before the limit count, keep their events, and free their places."""
    ann = member.login("ann")
    old = member.stream("Watch/Watch", CREATE, CREATE, metadata=ann)
    limit(member, "ann", watchers=3)
    new = member.stream("Watch/Watch", CREATE, CREATE, metadata=member.login("ann"))
    old.push(CREATE.SerializeToString())
    member.advance(0.2)
    assert (reasons(old), reasons(new)) == (["", "", REFUSED], ["", REFUSED])
    member.ok("KV/Put", PUT)
    assert len(old.take_all()) == 2
    old.cancel()
    for _ in range(3):
        new.push(CREATE.SerializeToString())
    member.advance(0.2)
    assert reasons(new) == ["", "", REFUSED]
    assert member.replica.hub.watchers.count == 3


def test_responses_keep_their_order(member):
    """Requests wait behind a delayed refusal, so that clients can match the responses."""
    limit(member, "ann", watchers=1)
    cancel = rpc_pb2.WatchRequest(cancel_request={"watch_id": 0})
    stream = member.stream("Watch/Watch", *[CREATE] * 21, metadata=member.login("ann"))
    assert reasons(stream) == [""]
    stream.push(cancel.SerializeToString())
    stream.push(CREATE.SerializeToString())
    assert reasons(stream) == []
    member.advance(1)
    assert reasons(stream) == ["", *[REFUSED] * 20]


def test_requests_on_a_stream_count(member):
    """Each new watcher is one request, and opening its stream is no further one."""
    limit(member, "ann", requests=2)
    stream = member.stream("Watch/Watch", *[CREATE] * 5, metadata=member.login("ann"))
    member.advance(0.1)
    assert reasons(stream) == ["", "", REFUSED, REFUSED, REFUSED]
    late = member.stream("KV/RangeStream", GET, metadata=member.login("ann"))
    member.advance(0.1)
    assert late.error == errors.TOO_MANY_REQUESTS


def test_locks_and_elections(member):
    """A lock is one request, and an observer of an election is a watcher."""
    limit(member, "ann", requests=1, watchers=0)
    ann = member.login("ann")
    request = v3lock_pb2.LockRequest(name=b"lock")
    lock = member.stream("/v3lockpb.Lock/Lock", request, metadata=ann)
    member.advance(1)
    assert (lock.error, len(lock.take_all())) == (None, 1)
    request = v3election_pb2.LeaderRequest(name=b"e")
    observer = member.stream("/v3electionpb.Election/Observe", request, metadata=ann)
    member.advance(0.3)
    assert "too many requests" in observer.error.message


def test_lifting_checks_no_watcher(member):
    """Deleting a role that no user has does not go through every watcher."""
    limit(member, "ann", watchers=1)
    checks = []
    member.replica.auth.observers["test"] = lambda: checks.append(1)
    lift(member, "ann", "watchers", 1)
    assert not checks
    member.ok("Auth/RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role="all"))
    assert checks


def test_renewing_connection_is_never_paused(member, monkeypatch):
    """Renewals would wait behind the flood, so more refusals are delayed instead."""
    paused = []

    class Connection:
        pause = paused.append

    monkeypatch.setattr(refusals, "WAITING_MAX", 2)
    monkeypatch.setattr(refusals, "RENEWER_WAITING_MAX", 5)
    monkeypatch.setattr(refusals.ClientRegistry, "find", lambda *_: [Connection])
    limit(member, "ann", requests=0)
    ann = member.login("ann")
    renewals = member.stream("Lease/LeaseKeepAlive", metadata=ann)

    def count_delayed(address):
        calls = [member.begin("KV/Range", GET, ann, address) for _ in range(8)]
        delayed = sum(call.outcome is None for call in calls)
        assert served(member, calls) == 0
        return delayed

    assert (count_delayed(ADDRESS), len(paused)) == (5, 0)
    assert (count_delayed("10.0.0.2:1"), len(paused)) == (2, 1)
    renewals.cancel()
    assert (count_delayed(ADDRESS), len(paused)) == (2, 2)


@pytest.mark.parametrize(("requests", "kept"), [(4, 10), (0, 0)])
def test_resumed_watchers_wait_for_the_rate(member, requests, kept):
    """Clients that reconnect together keep as many watchers as they may have."""
    limit(member, "ann", requests=requests, watchers=10)
    resume = rpc_pb2.WatchRequest(create_request={"key": b"k", "start_revision": 1})
    ann = member.login("ann")
    streams = [
        member.stream("Watch/Watch", *[resume] * 6, metadata=ann) for _ in range(2)
    ]
    member.advance(0.1)
    assert member.replica.hub.watchers.count == requests
    for _ in range(20):
        member.advance(0.1)
    outcomes = sorted(reason for stream in streams for reason in reasons(stream))
    assert outcomes == [""] * kept + [REFUSED] * (12 - kept)
