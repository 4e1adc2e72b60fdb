"""Permission checks for every request type, at every transaction depth."""

from __future__ import annotations

from typing import Any

import pytest

from revstore import errors
from revstore.proto import rpc_pb2
from revstore.proto.auth_pb2 import Permission
from revstore_member.state.auth.checks import AUTH_STATUS, RANGE
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.requests import Tag
from tests.plugins.member.state.auth.support import apply, try_apply
from tests.support.members.fake import FakeMember
from tests.support.requests.ops import delete, get, nested, put, txn
from tests.support.store import outcome

READ, WRITE, BOTH = Permission.READ, Permission.WRITE, Permission.READWRITE

MINE, THEIRS, WRITABLE, READABLE = b"m", b"t", b"w", b"r"
"""User ``u`` has full access to MINE, but no access to THEIRS."""

MY_LEASE, THEIR_LEASE, UNKNOWN_LEASE = 1, 2, 3

DENIED = errors.PERMISSION_DENIED


@pytest.fixture
def auth_member(member: FakeMember) -> FakeMember:
    """Return a member with auth enabled, user ``u`` and two leases."""
    grants = (BOTH, MINE, b""), (WRITE, WRITABLE, b""), (READ, READABLE, b"")
    member.add_role("some", *grants)
    member.add_user("u", "p", "some")
    for key, lease in ((MINE, MY_LEASE), (WRITABLE, MY_LEASE), (THEIRS, THEIR_LEASE)):
        try_apply(member, Tag.LEASE_GRANT, ID=lease, TTL=9)
        member.put(key, lease=lease)
    member.enable_auth()
    return member


OPS = [
    (put(MINE), True),
    (put(WRITABLE), True),
    (put(READABLE), False),
    (put(THEIRS), False),
    (put(MINE, prev_kv=True), True),
    (put(WRITABLE, prev_kv=True), False),
    (put(MINE, lease=MY_LEASE), True),
    (put(MINE, lease=THEIR_LEASE), False),
    (put(MINE, lease=UNKNOWN_LEASE), True),
    (get(MINE), True),
    (get(READABLE), True),
    (get(WRITABLE), False),
    (get(THEIRS), False),
    (get(MINE, MINE + b"\0"), True),
    (get(MINE, b"\0"), False),
    (get(MINE, b"n"), False),
    (delete(MINE), True),
    (delete(WRITABLE), True),
    (delete(READABLE), False),
    (delete(WRITABLE, prev_kv=True), False),
    (delete(MINE, prev_kv=True), True),
    (delete(MINE, b"\0"), False),
    (rpc_pb2.RequestOp(), True),
]
TAGS = {"request_range": RANGE, "request_put": Tag.PUT}


def nest(op: rpc_pb2.RequestOp, path: str) -> rpc_pb2.TxnRequest:
    """Nest an operation along ``path``: s for the success branch, f for failure."""
    for branch in reversed(path):
        ops = [put(MINE), op]
        op = nested(*ops) if branch == "s" else nested(failure=ops)
    return op.request_txn


@pytest.mark.parametrize(("op", "allowed"), OPS)
def test_operations(
    auth_member: FakeMember, op: rpc_pb2.RequestOp, allowed: bool
) -> None:
    """An operation needs the same permission on its own and at any nesting depth."""
    auth, user, expected = (
        auth_member.auth,
        auth_member.info("u"),
        None if allowed else DENIED,
    )
    for path in ("s", "f", "ss", "sf", "fs", "ff", "sfs", "fsf", "ffff"):
        request = nest(op, path)
        assert outcome(auth.check_txn, user, request) == expected, path
        assert outcome(auth.check_apply, user, Tag.TXN, request) == expected, path
        auth.check_txn(auth_member.info("root"), request)
    if kind := op.WhichOneof("request"):
        tag = TAGS.get(kind, Tag.DELETE_RANGE)
        assert outcome(auth.check_apply, user, tag, getattr(op, kind)) == expected


@pytest.mark.parametrize("path", ["", "s", "f", "sf", "ffs"])
def test_comparisons(auth_member: FakeMember, path: str) -> None:
    """A comparison needs read access to its whole range, at any depth."""
    cases = (READABLE, b"", None), (WRITABLE, b"", DENIED), (MINE, b"\0", DENIED)
    for key, end, error in cases:
        request = nest(nested(compare=[{"key": key, "range_end": end}]), path)
        assert (
            outcome(auth_member.auth.check_txn, auth_member.info("u"), request) == error
        )


def test_anonymous_stale_and_unknown_users(auth_member: FakeMember) -> None:
    """Each case has its own error, and a stale identity is rejected even for root."""
    auth = auth_member.auth
    for info, error in (
        (None, errors.USER_EMPTY),
        (AuthInfo("", 9), errors.USER_EMPTY),
        (AuthInfo("u", auth.revision - 1), errors.AUTH_OLD_REVISION),
        (AuthInfo("root", auth.revision - 1), errors.AUTH_OLD_REVISION),
        (auth_member.info("deleted"), DENIED),
        (auth_member.info("u"), None),
    ):
        assert outcome(auth.check_put, info, rpc_pb2.PutRequest(key=MINE)) == error
        assert outcome(auth.check_authenticated, info) == error
        grant = rpc_pb2.LeaseGrantRequest()
        assert outcome(auth.check_apply, info, Tag.LEASE_GRANT, grant) == error


def test_lease_checks(auth_member: FakeMember) -> None:
    """Revoking a lease needs write access to its keys; listing needs read access."""
    auth, user, root = auth_member.auth, auth_member.info("u"), auth_member.info("root")
    auth.check_lease_revoke(user, MY_LEASE)
    auth.check_lease_revoke(user, UNKNOWN_LEASE)
    auth.check_lease_revoke(root, THEIR_LEASE)
    assert outcome(auth.check_lease_revoke, user, THEIR_LEASE) == DENIED
    assert outcome(auth.check_lease_revoke, None, MY_LEASE) == errors.USER_EMPTY
    assert outcome(auth.check_leases, user, [MY_LEASE]) == DENIED
    apply(auth_member, Tag.PUT, key=WRITABLE)
    apply(auth_member, Tag.PUT, key=READABLE, lease=MY_LEASE)
    auth.check_leases(user, [MY_LEASE])
    auth.check_leases(root, [MY_LEASE, THEIR_LEASE])
    assert outcome(auth.check_leases, user, [MY_LEASE, THEIR_LEASE]) == DENIED
    assert outcome(auth.check_leases, None, []) == errors.USER_EMPTY


def test_lease_expiry_ignores_auth_changes(auth_member: FakeMember) -> None:
    """The leader's revocation applies even if users changed after it was proposed."""
    stale_root = AuthInfo("root", auth_member.auth.revision - 1)
    request = rpc_pb2.LeaseRevokeRequest(ID=THEIR_LEASE)
    auth_member.auth.check_apply(stale_root, Tag.LEASE_REVOKE, request)


ADMIN_ONLY = [
    (Tag.COMPACTION, rpc_pb2.CompactionRequest(revision=1)),
    (Tag.AUTH_ENABLE, rpc_pb2.AuthEnableRequest()),
    (Tag.AUTH_DISABLE, rpc_pb2.AuthDisableRequest()),
    (Tag.AUTH_USER_ADD, rpc_pb2.AuthUserAddRequest(name="n")),
    (Tag.AUTH_USER_DELETE, rpc_pb2.AuthUserDeleteRequest(name="u")),
    (Tag.AUTH_USER_GET, rpc_pb2.AuthUserGetRequest(name="root")),
    (Tag.AUTH_USER_CHANGE_PASSWORD, rpc_pb2.AuthUserChangePasswordRequest(name="u")),
    (Tag.AUTH_USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user="u", role="root")),
    (Tag.AUTH_USER_REVOKE_ROLE, rpc_pb2.AuthUserRevokeRoleRequest(name="u")),
    (Tag.AUTH_USER_LIST, rpc_pb2.AuthUserListRequest()),
    (Tag.AUTH_ROLE_LIST, rpc_pb2.AuthRoleListRequest()),
    (Tag.AUTH_ROLE_ADD, rpc_pb2.AuthRoleAddRequest(name="n")),
    (Tag.AUTH_ROLE_DELETE, rpc_pb2.AuthRoleDeleteRequest(role="some")),
    (Tag.AUTH_ROLE_GET, rpc_pb2.AuthRoleGetRequest(role="root")),
    (Tag.AUTH_ROLE_GRANT_PERMISSION, rpc_pb2.AuthRoleGrantPermissionRequest()),
    (Tag.AUTH_ROLE_REVOKE_PERMISSION, rpc_pb2.AuthRoleRevokePermissionRequest()),
    (4711, rpc_pb2.PutRequest()),
]


def test_root_only(auth_member: FakeMember) -> None:
    """All other request types, even unknown ones, need root (at any auth revision)."""
    check = auth_member.auth.check_apply
    for tag, request in ADMIN_ONLY:
        assert outcome(check, None, tag, request) == errors.USER_EMPTY, tag
        assert outcome(check, auth_member.info("u"), tag, request) == DENIED, tag
        check(AuthInfo("root", 1), tag, request)


def test_anonymous_requests(auth_member: FakeMember) -> None:
    """Anonymous clients may send AuthStatus and transactions that touch no keys."""
    auth = auth_member.auth
    auth.check_apply(None, AUTH_STATUS, rpc_pb2.AuthStatusRequest())
    auth.check_txn(None, txn())
    auth.check_txn(None, txn(nested(), failure=[nested()]))
    for request in (txn(compare=[{"key": b"a"}]), nest(put(b"a"), "sf")):
        assert outcome(auth.check_txn, None, request) == errors.USER_EMPTY


def test_users_can_read_own_account_and_roles(auth_member: FakeMember) -> None:
    """Users may read their own account and roles."""
    check, user = auth_member.auth.check_apply, auth_member.info("u")
    check(user, Tag.AUTH_USER_GET, rpc_pb2.AuthUserGetRequest(name="u"))
    check(user, Tag.AUTH_ROLE_GET, rpc_pb2.AuthRoleGetRequest(role="some"))
    empty = rpc_pb2.AuthUserGetRequest()
    assert outcome(check, None, Tag.AUTH_USER_GET, empty) == errors.USER_EMPTY


def test_internal_proposals_are_not_checked(auth_member: FakeMember) -> None:
    """Alarms, lease checkpoints and cluster attributes skip permission checks."""
    for tag in (Tag.ALARM, Tag.LEASE_CHECKPOINT, Tag.CLUSTER_VERSION_SET):
        auth_member.auth.check_apply(None, tag, rpc_pb2.AlarmRequest())


def test_everything_passes_while_auth_is_off(member: FakeMember) -> None:
    """Checks do nothing until auth is enabled."""
    auth = member.auth
    auth.check_range(None, b"a", b"\0")
    auth.check_put(None, rpc_pb2.PutRequest(key=b"a", lease=5, prev_kv=True))
    auth.check_delete(None, rpc_pb2.DeleteRangeRequest(key=b"a"))
    auth.check_txn(None, nest(put(b"a"), "sf"))
    auth.check_admin(None)
    auth.check_authenticated(None)
    auth.check_lease_revoke(None, 1)
    auth.check_leases(None, [1])
    for tag, request in ADMIN_ONLY:
        auth.check_apply(None, tag, request)


def test_changes_take_effect_immediately(auth_member: FakeMember) -> None:
    """Changes to a user's roles or their permissions apply to the very next check."""

    def can_read_after(tag: Tag, **fields: Any) -> bool:
        apply(auth_member, tag, **fields)
        return not outcome(
            auth_member.auth.check_range, auth_member.info("u"), THEIRS, b""
        )

    read = Permission(permType=READ, key=THEIRS)
    assert not can_read_after(Tag.AUTH_ROLE_ADD, name="more")
    assert not can_read_after(Tag.AUTH_ROLE_GRANT_PERMISSION, name="more", perm=read)
    assert can_read_after(Tag.AUTH_USER_GRANT_ROLE, user="u", role="more")
    assert not can_read_after(Tag.AUTH_ROLE_REVOKE_PERMISSION, role="more", key=THEIRS)
    assert can_read_after(Tag.AUTH_ROLE_GRANT_PERMISSION, name="more", perm=read)
    assert not can_read_after(Tag.AUTH_ROLE_DELETE, role="more")
