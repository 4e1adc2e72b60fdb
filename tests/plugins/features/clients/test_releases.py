"""A client over its limit can release what it holds, and can do nothing more."""

from contextlib import closing

import pytest

from revstore import errors
from revstore.proto import rpc_pb2
from revstore_features.clients import refusals, releases
from revstore_features.clients.plugin import attach_member
from revstore_features.clients.roles import LimitRole
from revstore_member.api.inprocess import invoke
from revstore_member.api.messages import message_types
from revstore_member.api.service import build_table
from tests.plugins.features.clients.limits import CREATE, limit, served
from tests.support.members.featured import full_path
from tests.support.members.virtual_cluster import VirtualCluster

LOCK, DATA, ABSENT = b"lock/1", b"data", b"absent"
DELETE = {"request_delete_range": {"key": LOCK}}
IS_OURS = {"key": LOCK, "target": "LEASE", "lease": 1}
RELEASES = {
    "unlock": (releases.UNLOCK, {"key": LOCK}),
    "resign": (releases.RESIGN, {"leader": {"key": LOCK, "rev": 2}}),
    "revoke": (releases.REVOKE, {"ID": 1}),
    "delete": (releases.DELETE, {"key": LOCK, "prev_kv": True}),
    "compare and delete": ("KV/Txn", {"compare": [IS_OURS], "success": [DELETE]}),
    "with a read and a key that is gone": (
        "KV/Txn",
        {
            "success": [DELETE, {"request_delete_range": {"key": ABSENT}}],
            "failure": [{"request_range": {"key": LOCK}}],
        },
    ),
}
BESIDE = {
    "put": {"request_put": {"key": b"new"}},
    "data": {"request_delete_range": {"key": DATA}},
    "range": {"request_delete_range": {"key": ABSENT, "range_end": b"e"}},
    "listing": {"request_range": {"key": b"a", "range_end": b"z"}},
    "nested": {"request_txn": {"success": [{"request_put": {"key": b"new"}}]}},
}
OTHERS = {
    "unlock of data": (releases.UNLOCK, {"key": DATA}),
    "resign of data": (releases.RESIGN, {"leader": {"key": DATA, "rev": 3}}),
    "delete of data": (releases.DELETE, {"key": DATA}),
    "delete of nothing": (releases.DELETE, {"key": ABSENT}),
    "delete of no key": (releases.DELETE, {}),
    "delete of a range": (releases.DELETE, {"key": LOCK, "range_end": b"\0"}),
    "revoke of nothing": (releases.REVOKE, {"ID": 2}),
    "comparison of a range": (
        "KV/Txn",
        {"compare": [{"key": b"a", "range_end": b"z"}], "failure": [DELETE]},
    ),
    **{name: ("KV/Txn", {"success": [DELETE, op]}) for name, op in BESIDE.items()},
}


def hold(member):
    member.ok("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=1, TTL=600))
    member.ok("KV/Put", rpc_pb2.PutRequest(key=LOCK, lease=1))


def begin(member, path, fields, metadata):
    """Start a call, and return a function that gives its error."""
    request = message_types(full_path(path))[0](**fields)
    if member.table[full_path(path)].unary:
        call = member.begin(path, request, metadata)
        return lambda: None if isinstance(call.outcome, bytes) else call.outcome
    stream = member.stream(path, request, metadata=metadata)
    return lambda: stream.error


@pytest.mark.parametrize("requests", [0, 2])
@pytest.mark.parametrize("name", RELEASES)
def test_release_passes_at_once(member, name, requests):
    """It waits neither for a token, nor behind a debt or the client's refusals."""
    hold(member)
    limit(member, "ann", requests=requests)
    ann = member.login("ann")
    reads = [{"request_range": {"key": DATA}}] * 100
    for _ in range(300):
        member.begin("KV/Txn", rpc_pb2.TxnRequest(success=reads), ann)
    error = begin(member, *RELEASES[name], ann)
    member.settle()
    assert (error(), member.replica.store.get(LOCK)) == (None, None)


@pytest.mark.parametrize("name", OTHERS)
def test_nothing_passes_as_a_release(member, name):
    """No write, read or other deletion gets through with it, or in its place."""
    hold(member)
    revision = member.replica.store.revision + 1
    member.ok("KV/Put", rpc_pb2.PutRequest(key=DATA))
    limit(member, "ann", requests=0)
    error = begin(member, *OTHERS[name], member.login("ann"))
    member.advance(0.1)
    assert error() == errors.TOO_MANY_REQUESTS
    assert member.replica.store.revision == revision


def test_release_that_changes_nothing_is_limited(member):
    """A flood of them is refused, and leaves other users their own passes."""
    hold(member)
    limit(member, "ann", requests=0)
    limit(member, "bob", requests=0)
    ann, bob = member.login("ann"), member.login("bob")
    futile = rpc_pb2.TxnRequest(compare=[IS_OURS], failure=[DELETE])
    calls = [member.begin("KV/Txn", futile, ann) for _ in range(50)]
    member.ok("KV/Txn", futile, bob)
    for _ in range(8):
        member.advance(0.1)
    assert served(member, calls) == releases.PASSES_MAX
    member.ok("KV/Txn", futile, ann)


@pytest.mark.parametrize("name", ["delete", "revoke"])
def test_same_lock_again_and_again(member, name):
    """Each acquisition has its own release, even under the same key or lease ID."""
    limit(member, "ann", requests=0)
    ann = member.login("ann")
    for _ in range(2 * releases.PASSES_MAX):
        hold(member)
        error = begin(member, *RELEASES[name], ann)
        member.settle()
        assert (error(), member.replica.store.get(LOCK)) == (None, None)
        member.begin(releases.REVOKE, rpc_pb2.LeaseRevokeRequest(ID=1))
        member.settle()


def test_refusal_shows_nothing_of_a_forbidden_key(member):
    """A user without the permission cannot tell a held lock from an absent one."""
    hold(member)
    member.ok("Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name="eve", password="p"))
    limit(member, "eve", requests=0)
    error = begin(member, *RELEASES["delete"], member.login("eve"))
    member.advance(0.1)
    assert error() == errors.TOO_MANY_REQUESTS


def test_release_with_an_expired_token(member):
    """A limited certificate gets the error after which a client logs in again."""
    hold(member)
    limit(member, "app", requests=0)
    stale = {"token": "expired.1", ":client-common-name": "app"}
    assert begin(member, *RELEASES["delete"], stale)() == errors.INVALID_AUTH_TOKEN


def test_cancellation_does_not_wait_for_the_rate(member):
    """It overtakes the watchers that are being resumed on its stream."""
    limit(member, "ann", requests=1)
    resume = rpc_pb2.WatchRequest(create_request={"key": b"k", "start_revision": 1})
    cancel = rpc_pb2.WatchRequest(cancel_request={"watch_id": 0})
    ann = member.login("ann")
    stream = member.stream("Watch/Watch", CREATE, *[resume] * 9, cancel, metadata=ann)
    responses = map(rpc_pb2.WatchResponse.FromString, stream.take_all())
    assert [response.canceled for response in responses] == [False, True]


def test_release_on_a_member_that_lags(tmp_path):
    """It catches up before it refuses the release of a lease that it does not know."""
    with closing(VirtualCluster(tmp_path)) as cluster:
        leader, follower = cluster.elect("a"), cluster["b"]
        for component in attach_member(follower.replica):
            follower.replica.attach(component)
        table = build_table(follower.replica)
        role = LimitRole("app", "requests", 0).role
        leader.request("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name=role))
        cluster.advance(0.2)
        cluster.drop_raft_messages_to("b")
        leader.request("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=1, TTL=600))
        metadata = {":client-common-name": "app"}
        requests = [
            rpc_pb2.LeaseRevokeRequest(ID=n).SerializeToString() for n in (1, 2)
        ]
        held, absent = (invoke(table, releases.REVOKE, r, metadata) for r in requests)
        cluster.advance(10 * refusals.GAP_S)
        assert 1 not in follower.replica.lessor
        cluster.stop_dropping()
        assert isinstance(cluster.wait(held), bytes)
        assert cluster.wait(absent) == errors.TOO_MANY_REQUESTS
