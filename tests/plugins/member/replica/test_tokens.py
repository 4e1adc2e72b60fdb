"""Auth tokens are valid across the whole cluster."""

from __future__ import annotations

import pytest

from revstore import errors
from revstore.proto import rpc_pb2 as r
from revstore_member.api import gate
from revstore_member.replica.settings import PluginChoice
from revstore_member.state.auth.info import OutsideLogin, encode_outside_login
from revstore_member.state.requests import Tag
from tests.support.members.virtual_cluster import (
    MakeCluster,
    VirtualCluster,
    VirtualMember,
)

FUTURE_TOKEN = {"token": "abcdefghijklmnop.99999999"}
LOCAL_READ = r.RangeRequest(key=b"k", serializable=True)


def enable_auth(member: VirtualMember) -> None:
    member.request("Auth/UserAdd", r.AuthUserAddRequest(name="root", password="pw"))
    member.request("Auth/RoleAdd", r.AuthRoleAddRequest(name="root"))
    grant = r.AuthUserGrantRoleRequest(user="root", role="root")
    member.request("Auth/UserGrantRole", grant)
    member.request("Auth/AuthEnable", r.AuthEnableRequest())


def log_in(cluster: VirtualCluster, name: str) -> dict[str, str]:
    request = r.AuthenticateRequest(name="root", password="pw")
    response = cluster[name].request("Auth/Authenticate", request)
    return {"token": r.AuthenticateResponse.FromString(response).token}


@pytest.fixture
def cluster(make_cluster: MakeCluster) -> VirtualCluster:
    cluster = make_cluster(bcrypt_cost=4)
    enable_auth(cluster["a"])
    return cluster


def test_token_is_valid_on_all_members(cluster: VirtualCluster) -> None:
    """A token from one member can be used on the others."""
    metadata = log_in(cluster, "b")
    for name in "abc":
        call = cluster[name].call("KV/Range", r.RangeRequest(key=b"k"), metadata)
        cluster.settle()
        assert isinstance(call.outcome, bytes), call.outcome


def test_lagging_member_waits_for_token(cluster: VirtualCluster) -> None:
    """If a member has not applied the login yet, requests with the token wait."""
    cluster.drop_raft_messages_to("c")
    metadata = log_in(cluster, "a")
    call = cluster["c"].call("KV/Range", LOCAL_READ, metadata)
    stream = cluster["c"].stream("Watch/Watch", metadata)
    create = r.WatchCreateRequest(key=b"k")
    stream.push(r.WatchRequest(create_request=create).SerializeToString())
    cluster.settle()
    assert call.outcome is None
    cluster.stop_dropping()
    assert isinstance(cluster.wait(call), bytes)
    response = r.WatchResponse.FromString(stream.take() or b"")
    assert response.created
    assert not response.canceled


def test_rejects_unknown_token(cluster: VirtualCluster) -> None:
    """A token with an index that will never be applied is rejected after a timeout."""
    metadata = FUTURE_TOKEN
    call = cluster["b"].call("KV/Range", r.RangeRequest(key=b"k"), metadata)
    keep_alive = cluster["b"].stream("Lease/LeaseKeepAlive", metadata)
    keep_alive.push(b"")
    assert cluster.wait(call) == errors.INVALID_AUTH_TOKEN
    assert keep_alive.error == errors.INVALID_AUTH_TOKEN


def test_token_check_without_leader(cluster: VirtualCluster) -> None:
    """Without a leader, the call times out, so clients keep their tokens."""
    cluster.partition("c")
    cluster.advance(5.0)
    metadata = FUTURE_TOKEN
    call = cluster["c"].call("KV/Range", LOCAL_READ, metadata)
    stream = cluster["c"].stream("Watch/Watch", metadata)
    stream.push(b"")
    cluster.advance(cluster["c"].replica.settings.request_timeout_s + 0.3)
    assert call.outcome == errors.TIMEOUT
    assert stream.error == errors.TIMEOUT


def test_stream_buffer_limit(
    cluster: VirtualCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A stream buffers a limited amount of data while its token is being checked."""
    monkeypatch.setattr(gate, "DEFERRED_BYTES_MAX", 2 * gate.MESSAGE_OVERHEAD_BYTES)
    cluster.drop_raft_messages_to("c")
    metadata = FUTURE_TOKEN
    full = cluster["c"].stream("Watch/Watch", metadata)
    canceled = cluster["c"].stream("Watch/Watch", metadata)
    for _ in range(4):
        assert full.error is None
        full.push(b"")
    assert full.error == errors.TOO_MANY_REQUESTS
    canceled.push(b"")
    canceled.cancel()
    cluster.stop_dropping()
    cluster.advance(1.0)
    assert canceled.take() is None


def test_lagging_member_waits_for_auth_enable(make_cluster: MakeCluster) -> None:
    """A lagging member must not drop credentials because auth still looks disabled."""
    cluster = make_cluster(bcrypt_cost=4)
    cluster.drop_raft_messages_to("c")
    enable_auth(cluster["a"])
    metadata = log_in(cluster, "a")
    call = cluster["c"].call("KV/Put", r.PutRequest(key=b"k"), metadata)
    cluster.settle()
    assert call.outcome is None
    cluster.stop_dropping()
    assert isinstance(cluster.wait(call), bytes)


@pytest.mark.parametrize("by_snapshot", [False, True])
def test_outside_token_ends_everywhere_when_its_user_gets_root(
    make_cluster: MakeCluster, by_snapshot: bool
) -> None:
    """It works on members without an authenticator, until they learn of the grant."""
    wal = PluginChoice("segment", {"segment_bytes": 512, "unsafe_no_fsync": True})
    cluster = make_cluster(
        bcrypt_cost=4, snapshot_count=5, catchup_entries=0, backend="lmdb", wal=wal
    )
    leader = cluster["a"]
    add = r.AuthUserAddRequest(name="ann", options={"no_password": True})
    leader.request("Auth/UserAdd", add)
    enable_auth(leader)
    root = log_in(cluster, "a")
    entry = encode_outside_login(
        OutsideLogin("ann", "uid=ann", False), "a" * 16, leader.replica.auth.wall_now()
    )
    results = leader.propose(Tag.AUTHENTICATE, entry)
    cluster.advance(0.2)
    ann = {"token": r.AuthenticateResponse.FromString(results[0].body).token}
    assert [m.replica.auth.peek_user(ann) for m in cluster.up] == ["ann"] * 3
    state = cluster["c"].replica.auth.state
    cluster.partition("c")
    grant = r.AuthUserGrantRoleRequest(user="ann", role="root")
    cluster.wait(leader.call("Auth/UserGrantRole", grant, root))
    for _ in range(20 * by_snapshot):
        cluster.wait(leader.call("KV/Put", r.PutRequest(key=b"k"), root))
        cluster.advance(0.2)
    cluster.heal()
    cluster.until(
        lambda: cluster["c"].replica.auth.revision == leader.replica.auth.revision
    )
    assert (cluster["c"].replica.auth.state is not state) == by_snapshot
    assert [m.replica.auth.peek_user(ann) for m in cluster.up] == [""] * 3
