"""Authorization across the whole service table."""

from __future__ import annotations

from random import Random

import pytest
from google.protobuf.message import Message

from revstore import errors
from revstore.errors import ApiError
from revstore.proto import rpc_pb2 as rpc
from revstore.proto.auth_pb2 import Permission
from revstore_member.state.auth.store import AuthStore
from revstore_member.state.mvcc.store import Store
from tests.support.members.fake import FakeMember


@pytest.fixture
def tokens(member: FakeMember) -> dict[str, str]:
    """Enable auth; return tokens for root and ``u``, who has full access to [a, b)."""
    member.add_role("a", (Permission.READWRITE, b"a", b"b"))
    member.add_user("u", "p", "a")
    return {"root": member.enable_auth(), "u": member.log_in("u", "p")}


def test_auth_state_survives_reopen(member: FakeMember, tokens: dict[str, str]) -> None:
    """Users, roles and the enabled flag survive a flush and reopen."""
    member.store.flushes.flush()
    revision = member.auth.revision
    reopened = Store(member.backend)
    auth = AuthStore(reopened, clock=member.clock, random=Random(1))
    assert (auth.enabled, auth.revision) == (True, revision)
    assert auth.users == ["root", "u"]
    assert auth.roles == ["a"]
    info = member.auth.authenticate({"token": tokens["u"]})
    auth.check_range(info, b"a", b"b")
    with pytest.raises(ApiError) as caught:
        auth.check_range(info, b"a", b"c")
    assert caught.value == errors.PERMISSION_DENIED
    reopened.close()


ROOT_ONLY: list[tuple[str, Message]] = [
    ("KV/Compact", rpc.CompactionRequest(revision=1)),
    ("Maintenance/Defragment", rpc.DefragmentRequest()),
    ("Maintenance/Hash", rpc.HashRequest()),
    ("Maintenance/HashKV", rpc.HashKVRequest()),
    ("Maintenance/MoveLeader", rpc.MoveLeaderRequest(targetID=1)),
    ("Maintenance/Downgrade", rpc.DowngradeRequest(version="3.5")),
    ("Maintenance/Alarm", rpc.AlarmRequest(action="ACTIVATE", alarm="NOSPACE")),
    ("Cluster/MemberAdd", rpc.MemberAddRequest(peerURLs=["http://b:1"])),
    ("Cluster/MemberRemove", rpc.MemberRemoveRequest(ID=1)),
    ("Cluster/MemberUpdate", rpc.MemberUpdateRequest(ID=1, peerURLs=["http://b:1"])),
    ("Cluster/MemberPromote", rpc.MemberPromoteRequest(ID=1)),
    ("Auth/UserList", rpc.AuthUserListRequest()),
    ("Auth/RoleList", rpc.AuthRoleListRequest()),
]

ANY_USER: list[tuple[str, Message]] = [
    ("Maintenance/Status", rpc.StatusRequest()),
    ("Maintenance/Alarm", rpc.AlarmRequest()),
    ("Cluster/MemberList", rpc.MemberListRequest()),
    ("Lease/LeaseGrant", rpc.LeaseGrantRequest(TTL=10)),
    ("Lease/LeaseTimeToLive", rpc.LeaseTimeToLiveRequest(ID=1)),
]


@pytest.mark.parametrize(("path", "request_"), ROOT_ONLY)
def test_root_only_calls(
    member: FakeMember, tokens: dict[str, str], path: str, request_: Message
) -> None:
    """Anonymous and ordinary users are rejected up front; root is allowed."""
    before = member.store.revision
    assert member.try_call(path, request_, None) == errors.USER_EMPTY
    assert member.try_call(path, request_, tokens["u"]) == errors.PERMISSION_DENIED
    assert member.store.revision == before
    assert not member.changes
    assert not member.transfers
    denied = (errors.USER_EMPTY, errors.PERMISSION_DENIED)
    assert member.try_call(path, request_, tokens["root"]) not in denied


@pytest.mark.parametrize(("path", "request_"), ANY_USER)
def test_calls_open_to_any_user(
    member: FakeMember, tokens: dict[str, str], path: str, request_: Message
) -> None:
    """Any user is allowed; missing and unknown tokens are rejected."""
    assert member.try_call(path, request_, None) == errors.USER_EMPTY
    assert member.try_call(path, request_, "x.1") == errors.INVALID_AUTH_TOKEN
    assert member.try_call(path, request_, tokens["u"]) is None


def test_user_sees_only_own_account(member: FakeMember, tokens: dict[str, str]) -> None:
    """Users can look up their own account and roles, but no one else's."""
    user = {"token": tokens["u"]}
    member.rpc("Auth/UserGet", user, name="u")
    member.rpc("Auth/RoleGet", user, role="a")
    denied = errors.PERMISSION_DENIED
    assert member.rpc_error("Auth/UserGet", user, name="root") == denied
    assert member.rpc_error("Auth/RoleGet", user, role="b") == denied
