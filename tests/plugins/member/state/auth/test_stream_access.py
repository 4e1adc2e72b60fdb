"""Long streams end with their user's permission, and with nothing else."""

import pytest

from revstore import errors
from revstore.proto import rpc_pb2 as r
from revstore.proto import v3election_pb2, v3lock_pb2
from revstore.proto.auth_pb2 import Permission
from revstore_member.api.stream_access import LOGIN_REQUIRED
from revstore_member.replica.settings import PluginChoice
from revstore_member.state.apply.requests import PARSERS
from revstore_member.state.auth.store import CERTIFICATE_NAME, GATEWAY_HEADER
from revstore_member.state.requests import Tag
from revstore_member.state.watch.visits import Visits
from tests.plugins.member.state.auth.support import apply, change_password
from tests.support.members.virtual_cluster import UNSYNCED_LOG, VirtualCluster

SPAN = {"key": b"k/", "range_end": b"k0"}
DENIED = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"


def grant(member, kind, role="reader", **span):
    perm = Permission(permType=kind, **(span or SPAN))
    apply(member, Tag.AUTH_ROLE_GRANT_PERMISSION, name=role, perm=perm)


def revoke_role(member):
    apply(member, Tag.AUTH_USER_REVOKE_ROLE, name="u", role="reader")


def replace_role(member):
    member.add_role("b", token=member.log_in("root", "rp"))
    grant(member, Permission.READ, "b")
    apply(member, Tag.AUTH_USER_GRANT_ROLE, user="u", role="b")
    revoke_role(member)


def expire_token(member):
    member.clock.time += 1000
    apply(member, Tag.AUTH_ROLE_DELETE, role="other")


def toggle_auth(member):
    apply(member, Tag.AUTH_DISABLE)
    apply(member, Tag.AUTH_ENABLE)


def revoke_while_disabled(member):
    apply(member, Tag.AUTH_DISABLE)
    revoke_role(member)
    apply(member, Tag.AUTH_ENABLE)


LOSSES = {
    "role revoked": revoke_role,
    "role deleted": lambda m: apply(m, Tag.AUTH_ROLE_DELETE, role="reader"),
    "user deleted": lambda m: apply(m, Tag.AUTH_USER_DELETE, name="u"),
    "permission revoked": lambda m: apply(
        m, Tag.AUTH_ROLE_REVOKE_PERMISSION, role="reader", **SPAN
    ),
    "made write-only": lambda m: grant(m, Permission.WRITE),
    "revoked while disabled": revoke_while_disabled,
}
HARMLESS = {
    "token expired": expire_token,
    "password changed": lambda m: (change_password(m, "u"), grant(m, Permission.READ)),
    "made read-only": lambda m: grant(m, Permission.READ),
    "role replaced": replace_role,
    "disabled and enabled": toggle_auth,
}
CHANGES = LOSSES | HARMLESS


@pytest.fixture
def users(member):
    """The user u may use k/ as a reader and o as another; authentication is off."""
    member.auth._certificate_users = True
    member.add_role("reader", (Permission.READWRITE, b"k/", b"k0"))
    member.add_role("other", (Permission.READ, b"o", b""))
    member.add_user("u", "pw", "reader", "other")


def log_in(member, kind="token"):
    member.enable_auth()
    if kind == "token":
        return {"token": member.log_in("u", "pw")}
    return {CERTIFICATE_NAME: "u"}


def put(member, key, value=b""):
    request = r.PutRequest(key=key, value=value).SerializeToString()
    member.apply(Tag.PUT, PARSERS[Tag.PUT](request), member.info("root"))


def open_watch(member, metadata, capacity=64):
    return member.stream("Watch/Watch", r.WatchRequest(), metadata, capacity)


def create(stream, **fields):
    stream.push(r.WatchRequest(create_request=fields).SerializeToString())


def read_all(member, stream):
    messages = []
    while member.hub.step() or stream.queue:
        messages += stream.take_all()
    return list(map(r.WatchResponse.FromString, messages))


def keys(responses):
    return [event.kv.key for response in responses for event in response.events]


WATCHERS = {
    "live": ({}, 64),
    "historical": ({"start_revision": 1}, 64),
    "blocked": ({}, 1),
    "future": ({"start_revision": 4}, 64),
}


@pytest.mark.parametrize("login", ["token", "certificate"])
@pytest.mark.parametrize("state", WATCHERS)
@pytest.mark.parametrize("change", CHANGES)
def test_watch_follows_the_roles(member, users, change, state, login):
    """In every state, a watcher gets a later event only if its user may still read it."""
    put(member, b"k/0")
    fields, capacity = WATCHERS[state]
    stream = open_watch(member, log_in(member, login), capacity)
    create(stream, **SPAN, **fields)
    put(member, b"k/1")
    CHANGES[change](member)
    put(member, b"k/2")
    responses = read_all(member, stream)
    reasons = [response.cancel_reason for response in responses if response.canceled]
    assert (b"k/2" in keys(responses)) == (change in HARMLESS)
    assert reasons == ([] if change in HARMLESS else [DENIED])
    assert not stream.closed


def test_other_watchers_go_on(member, users):
    """Only the watchers that have lost a part of their range are canceled."""
    stream = open_watch(member, log_in(member))
    grant(member, Permission.READ, key=b"o\0", range_end=b"\0")
    create(stream, key=b"o", range_end=b"\0", watch_id=1)
    create(stream, key=b"o", watch_id=2)
    create(stream, key=b"k/1", watch_id=3)
    assert not any(response.canceled for response in read_all(member, stream))
    revoke_role(member)
    put(member, b"o")
    seen = [(each.watch_id, each.canceled) for each in read_all(member, stream)]
    assert seen == [(1, True), (3, True), (2, False)]
    stream.cancel()
    assert not member.auth.observers


def open_crowd(member):
    """Return a stream of u whose watchers of k/1 are too many to check at once."""
    member.hub._reviews = Visits(0, lambda: None)
    stream = open_watch(member, log_in(member))
    create(stream, key=b"k/1")
    read_all(member, stream)
    return stream


def test_changes_to_others_hold_up_no_event(member, users):
    """Or else, users that come and go would keep all watchers waiting for good."""
    member.add_user("v", "pw", "other")
    stream = open_crowd(member)
    apply(member, Tag.AUTH_USER_REVOKE_ROLE, name="v", role="other")
    apply(member, Tag.AUTH_USER_DELETE, name="v")
    put(member, b"k/1")
    assert keys(map(r.WatchResponse.FromString, stream.take_all())) == [b"k/1"]


@pytest.mark.parametrize("change", LOSSES)
def test_check_that_was_interrupted(member, users, change):
    """A check that ended while authentication was off does not count."""
    stream = open_crowd(member)
    LOSSES[change](member)
    apply(member, Tag.AUTH_DISABLE)
    read_all(member, stream)
    apply(member, Tag.AUTH_ENABLE)
    put(member, b"k/1")
    assert [each.cancel_reason for each in read_all(member, stream)] == [DENIED]


def test_watcher_created_while_disabled(member, users):
    """It is checked, although its user's roles have not changed."""
    stream = open_crowd(member)
    apply(member, Tag.AUTH_DISABLE)
    create(stream, key=b"secret")
    read_all(member, stream)
    apply(member, Tag.AUTH_ENABLE)
    put(member, b"secret")
    assert [each.cancel_reason for each in read_all(member, stream)] == [DENIED]


@pytest.mark.parametrize(
    ("metadata", "goes_on"),
    [
        ({}, False),
        ({"token": "made-up.1"}, False),
        ({CERTIFICATE_NAME: "u"}, True),
        ({CERTIFICATE_NAME: "stranger"}, False),
        ({CERTIFICATE_NAME: "u", GATEWAY_HEADER: ""}, False),
    ],
)
@pytest.mark.parametrize("has_watcher", [True, False])
def test_enabling_ends_anonymous_streams(member, users, metadata, goes_on, has_watcher):
    """They end with UNAVAILABLE, after which clients log in and resume."""
    stream = open_watch(member, metadata)
    if has_watcher:
        create(stream, **SPAN)
    member.enable_auth()
    put(member, b"k/1")
    assert stream.error == (None if goes_on else LOGIN_REQUIRED)
    assert bool(keys(read_all(member, stream))) == (goes_on and has_watcher)
    assert len(member.auth.observers) == goes_on


def open_range(member, metadata):
    for number in range(40):
        put(member, b"k/%d" % number)
    return member.stream("KV/RangeStream", r.RangeRequest(**SPAN), metadata, 1)


def open_snapshot(member, metadata):
    for number in range(8):
        put(member, b"k/%d" % number, bytes(1 << 20))
    return member.stream("Maintenance/Snapshot", r.SnapshotRequest(), metadata, 1)


def open_observer(member, metadata):
    put(member, b"k/1")
    request = v3election_pb2.LeaderRequest(name=b"k")
    return member.stream("/v3electionpb.Election/Observe", request, metadata)


def open_lock_waiter(member, metadata):
    put(member, b"k/1")
    request = v3lock_pb2.LockRequest(name=b"k")
    return member.stream("/v3lockpb.Lock/Lock", request, metadata)


@pytest.mark.parametrize("is_anonymous", [False, True])
@pytest.mark.parametrize(
    "open_stream", [open_range, open_snapshot, open_observer, open_lock_waiter]
)
def test_other_streams_end(member, users, open_stream, is_anonymous):
    """They send nothing more, whether a role is revoked or authentication begins."""
    apply(member, Tag.AUTH_USER_GRANT_ROLE, user="u", role="root")
    stream = open_stream(member, {} if is_anonymous else log_in(member))
    member.run()
    queued = len(stream.queue)
    assert not stream.closed
    if is_anonymous:
        member.enable_auth()
    else:
        revoke_role(member)
        apply(member, Tag.AUTH_USER_REVOKE_ROLE, name="u", role="root")
    put(member, b"k/1", b"new")
    assert len(stream.take_all()) == queued
    member.run()
    assert not stream.queue
    if is_anonymous:
        assert stream.error == LOGIN_REQUIRED
    else:
        assert errors.PERMISSION_DENIED.message in stream.error.message


@pytest.mark.slow
@pytest.mark.parametrize("is_anonymous", [False, True])
def test_change_arrives_in_a_snapshot(tmp_path, is_anonymous):
    """A member that skips the entry ends the watch before it sends the history."""
    settings = {"snapshot_count": 4, "catchup_entries": 1, "bcrypt_cost": 4}
    wal = PluginChoice("segment", {**UNSYNCED_LOG, "segment_bytes": 512})
    with VirtualCluster(tmp_path, backend="lmdb", wal=wal, **settings) as cluster:
        leader = cluster.elect("a")

        def log_in_as(name):
            request = r.AuthenticateRequest(name=name, password="pw")
            response = leader.request("Auth/Authenticate", request)
            return {"token": r.AuthenticateResponse.FromString(response).token}

        for name in ("root", "u"):
            leader.request(
                "Auth/UserAdd", r.AuthUserAddRequest(name=name, password="pw")
            )
            role = r.AuthUserGrantRoleRequest(user=name, role="root")
            leader.request("Auth/UserGrantRole", role)
        if not is_anonymous:
            leader.request("Auth/AuthEnable", r.AuthEnableRequest())
        stream = cluster["c"].stream(
            "Watch/Watch", {} if is_anonymous else log_in_as("u")
        )
        create(stream, **SPAN)
        cluster.advance(0.5)
        cluster.partition("c")
        if is_anonymous:
            leader.request("Auth/AuthEnable", r.AuthEnableRequest())
        root = log_in_as("root")
        cluster.wait(
            leader.call("Auth/UserDelete", r.AuthUserDeleteRequest(name="u"), root)
        )
        behind = cluster["c"].replica
        for _ in range(24):
            cluster.wait(leader.call("KV/Put", r.PutRequest(key=b"k/1"), root))
            cluster.advance(0.2)
        assert leader.replica.wal.first_index() > behind.applied + 3
        cluster.heal()
        cluster.until(lambda: behind.store.revision == leader.replica.store.revision)
        cluster.advance(1.0)
        responses = list(map(r.WatchResponse.FromString, stream.take_all()))
        assert not keys(responses)
        if is_anonymous:
            assert stream.error == LOGIN_REQUIRED
        else:
            assert responses[-1].cancel_reason == DENIED
