"""Replicated changes: errors, rows, determinism, reload."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.api.member import FakeMember

from revstore import errors
from revstore.errors import ApiError, ConfigError
from revstore.proto import raft_internal_pb2, rpc_pb2
from revstore.proto.auth_pb2 import Permission, UserAddOptions
from revstore.requests import Tag
from revstore.state.auth import AUTH_APPLY, AuthInfo, AuthStore, state
from revstore.state.auth.passwords import to_wire
from revstore.state.mvcc.tables import AUTH

HASH = to_wire(b"$2a$04$" + b"a" * 53)
OTHER_HASH = to_wire(b"$2a$04$" + b"b" * 53)


def outcome(member: FakeMember, tag: int, request: Any) -> ApiError | None:
    """Apply a request as a log entry; return the error, or None on success."""
    result = member.apply(tag, request, member.info("root"))
    return result if isinstance(result, ApiError) else None


def rows(member: FakeMember) -> list[tuple[bytes, bytes]]:
    """Return the stored users, roles and enabled flag."""
    return member.store.system_scan(AUTH)


def test_every_auth_request_has_a_handler() -> None:
    """Each auth field of InternalRaftRequest can be applied, and nothing else."""
    fields = raft_internal_pb2.InternalRaftRequest.DESCRIPTOR.fields
    auth_fields = {field.number for field in fields if field.name.startswith("auth")}
    assert set(AUTH_APPLY) == auth_fields


def test_only_changes_increment_revision(member: FakeMember) -> None:
    """A change increments the revision; errors and no-ops do not."""
    auth = member.auth
    assert auth.revision == 1
    member.add_user("u", "p")
    assert auth.revision == 2
    again = rpc_pb2.AuthUserAddRequest(name="u", hashedPassword=HASH)
    assert outcome(member, Tag.AUTH_USER_ADD, again) == errors.USER_ALREADY_EXIST
    assert auth.revision == 2
    member.add_role("r")
    grant = rpc_pb2.AuthUserGrantRoleRequest(user="u", role="r")
    assert outcome(member, Tag.AUTH_USER_GRANT_ROLE, grant) is None
    assert outcome(member, Tag.AUTH_USER_GRANT_ROLE, grant) is None
    assert auth.revision == 4
    assert outcome(member, Tag.AUTH_DISABLE, rpc_pb2.AuthDisableRequest()) is None
    assert auth.revision == 4
    member.enable_auth()
    assert auth.revision == 6
    assert outcome(member, Tag.AUTH_ENABLE, rpc_pb2.AuthEnableRequest()) is None
    assert auth.revision == 6
    assert outcome(member, Tag.AUTH_DISABLE, rpc_pb2.AuthDisableRequest()) is None
    assert auth.revision == 7


ERRORS = [
    (Tag.AUTH_USER_ADD, rpc_pb2.AuthUserAddRequest(), errors.USER_EMPTY),
    (
        Tag.AUTH_USER_ADD,
        rpc_pb2.AuthUserAddRequest(name="n", password="clear"),
        errors.INVALID_AUTH_MGMT,
    ),
    (
        Tag.AUTH_USER_ADD,
        rpc_pb2.AuthUserAddRequest(name="n", hashedPassword="!"),
        errors.INVALID_AUTH_MGMT,
    ),
    (
        Tag.AUTH_USER_DELETE,
        rpc_pb2.AuthUserDeleteRequest(name="n"),
        errors.USER_NOT_FOUND,
    ),
    (Tag.AUTH_USER_GET, rpc_pb2.AuthUserGetRequest(name="n"), errors.USER_NOT_FOUND),
    (
        Tag.AUTH_USER_CHANGE_PASSWORD,
        rpc_pb2.AuthUserChangePasswordRequest(name="u", password="clear"),
        errors.INVALID_AUTH_MGMT,
    ),
    (
        Tag.AUTH_USER_REVOKE_ROLE,
        rpc_pb2.AuthUserRevokeRoleRequest(name="n"),
        errors.USER_NOT_FOUND,
    ),
    (Tag.AUTH_ROLE_ADD, rpc_pb2.AuthRoleAddRequest(), errors.ROLE_EMPTY),
    (
        Tag.AUTH_ROLE_ADD,
        rpc_pb2.AuthRoleAddRequest(name="r"),
        errors.ROLE_ALREADY_EXIST,
    ),
    (Tag.AUTH_ROLE_GET, rpc_pb2.AuthRoleGetRequest(role="n"), errors.ROLE_NOT_FOUND),
    (
        Tag.AUTH_ROLE_DELETE,
        rpc_pb2.AuthRoleDeleteRequest(role="n"),
        errors.ROLE_NOT_FOUND,
    ),
    (
        Tag.AUTH_ROLE_GRANT_PERMISSION,
        rpc_pb2.AuthRoleGrantPermissionRequest(name="r"),
        errors.PERMISSION_NOT_GIVEN,
    ),
    (
        Tag.AUTH_ROLE_GRANT_PERMISSION,
        rpc_pb2.AuthRoleGrantPermissionRequest(name="r", perm=Permission()),
        errors.INVALID_AUTH_MGMT,
    ),
    (
        Tag.AUTH_ROLE_REVOKE_PERMISSION,
        rpc_pb2.AuthRoleRevokePermissionRequest(role="n"),
        errors.ROLE_NOT_FOUND,
    ),
    (
        Tag.AUTHENTICATE,
        raft_internal_pb2.InternalAuthenticateRequest(name="n"),
        errors.AUTH_FAILED,
    ),
]


@pytest.mark.parametrize(("tag", "request_", "error"), ERRORS)
def test_errors_change_nothing(
    member: FakeMember, tag: int, request_: Any, error: ApiError
) -> None:
    """A rejected change leaves rows and revision as they were."""
    member.add_role("r")
    member.add_user("u", "p")
    member.enable_auth()
    before = rows(member)
    assert outcome(member, tag, request_) == error
    assert rows(member) == before


def test_no_token_while_auth_is_off(member: FakeMember) -> None:
    """Authenticate is rejected while auth is off."""
    request = raft_internal_pb2.InternalAuthenticateRequest(name="u")
    assert outcome(member, Tag.AUTHENTICATE, request) == errors.AUTH_NOT_ENABLED


def test_root_is_unprotected_while_auth_is_off(member: FakeMember) -> None:
    """Root is protected only while auth is enabled."""
    member.add_user("root", "p", "root")
    member.add_role("root")
    for tag, request in (
        (
            Tag.AUTH_USER_REVOKE_ROLE,
            rpc_pb2.AuthUserRevokeRoleRequest(name="root", role="root"),
        ),
        (Tag.AUTH_ROLE_DELETE, rpc_pb2.AuthRoleDeleteRequest(role="root")),
        (Tag.AUTH_USER_DELETE, rpc_pb2.AuthUserDeleteRequest(name="root")),
    ):
        assert outcome(member, tag, request) is None
    enable = rpc_pb2.AuthEnableRequest()
    assert outcome(member, Tag.AUTH_ENABLE, enable) == errors.ROOT_USER_NOT_EXIST


def test_permissions_are_sorted_and_replaced(member: FakeMember) -> None:
    """One permission per range, the newest type wins, listed by key and end."""
    member.add_role(
        "r",
        (Permission.READ, b"b", b""),
        (Permission.READ, b"a", b"z"),
        (Permission.READ, b"a", b"c"),
        (Permission.WRITE, b"a", b"z"),
    )
    request = rpc_pb2.AuthRoleGetRequest(role="r")
    response = member.call("Auth/RoleGet", request, rpc_pb2.AuthRoleGetResponse)
    assert [(perm.key, perm.range_end, perm.permType) for perm in response.perm] == [
        (b"a", b"c", Permission.READ),
        (b"a", b"z", Permission.WRITE),
        (b"b", b"", Permission.READ),
    ]


def test_deleting_role_revokes_it_from_users(member: FakeMember) -> None:
    """No user keeps a deleted role, so a recreated role starts with no users."""
    member.add_role("r")
    member.add_role("s")
    member.add_user("u", "p", "s", "r")
    member.do("Auth/RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role="r"))
    request = rpc_pb2.AuthUserGetRequest(name="u")
    response = member.call("Auth/UserGet", request, rpc_pb2.AuthUserGetResponse)
    assert list(response.roles) == ["s"]


def test_root_role_reports_full_access(member: FakeMember) -> None:
    """Once created, the root role is listed with read and write access to all keys."""
    member.add_role("root")
    request = rpc_pb2.AuthRoleGetRequest(role="root")
    response = member.call("Auth/RoleGet", request, rpc_pb2.AuthRoleGetResponse)
    assert [(p.permType, p.key, p.range_end) for p in response.perm] == [
        (Permission.READWRITE, b"", b"\0")
    ]


def test_passwordless_user_stays_passwordless(member: FakeMember) -> None:
    """Changing a passwordless user's password does not set one."""
    options = UserAddOptions(no_password=True)
    request = rpc_pb2.AuthUserAddRequest(name="n", options=options)
    member.do("Auth/UserAdd", request)
    change = rpc_pb2.AuthUserChangePasswordRequest(name="n", password="x")
    member.do("Auth/UserChangePassword", change)
    member.enable_auth()
    log_in = rpc_pb2.AuthenticateRequest(name="n", password="x")
    assert member.rejection("Auth/Authenticate", log_in) == errors.NO_PASSWORD_USER


def test_reload_gives_the_same_state(member: FakeMember) -> None:
    """The in-memory state depends only on the stored rows."""
    member.add_role("r", (Permission.READ, b"a", b"\0"))
    member.add_user("u", "p", "r")
    token = member.enable_auth()
    auth = member.auth
    before = (auth.enabled, auth.revision, auth.users, auth.roles)
    auth.reload()
    assert (auth.enabled, auth.revision, auth.users, auth.roles) == before
    auth.check_range(member.info("u"), b"b", b"\0")
    assert auth.authenticate({"token": token}) == member.info("root")


def test_auth_stays_disabled_after_reload(member: FakeMember) -> None:
    """Disabling auth survives a reload."""
    root = member.enable_auth()
    member.do("Auth/AuthDisable", rpc_pb2.AuthDisableRequest(), root)
    member.auth.reload()
    assert not member.auth.enabled


def test_deleted_user_has_no_permissions(member: FakeMember) -> None:
    """Deleting a user drops its cached permissions."""
    member.add_user("other", "p", "root")
    root = member.enable_auth()
    member.auth.check_admin(member.info("other"))
    member.do("Auth/UserDelete", rpc_pb2.AuthUserDeleteRequest(name="other"), root)
    with pytest.raises(ApiError) as caught:
        member.auth.check_admin(member.info("other"))
    assert caught.value == errors.USER_NOT_FOUND


def test_reload_forgets_tokens_of_changed_passwords(member: FakeMember) -> None:
    """A snapshot with a password change or user deletion invalidates those tokens."""
    for name in ("same", "changed", "gone"):
        member.add_user(name, name)
    root = member.enable_auth()
    tokens = {name: member.log_in(name, name) for name in ("same", "changed", "gone")}
    with FakeMember() as ahead:
        for key, value in rows(member):
            ahead.store.system_put(AUTH, key, value)
        ahead.auth.reload()
        root = ahead.log_in("root", "rp")
        change = rpc_pb2.AuthUserChangePasswordRequest(name="changed", password="x")
        ahead.do("Auth/UserChangePassword", change, root)
        ahead.do("Auth/UserDelete", rpc_pb2.AuthUserDeleteRequest(name="gone"), root)
        member.auth.reload(ahead.store)
        assert member.auth.revision == ahead.auth.revision
    assert member.auth.authenticate({"token": tokens["same"]}) == member.info("same")
    for name in ("changed", "gone"):
        with pytest.raises(ApiError) as caught:
            member.auth.authenticate({"token": tokens[name]})
        assert caught.value == errors.INVALID_AUTH_TOKEN


def test_reload_into_disabled_forgets_all_tokens(member: FakeMember) -> None:
    """After a snapshot with auth off, no token is remembered."""
    token = member.enable_auth()
    with FakeMember() as other:
        member.auth.reload(other.store)
    assert member.auth.authenticate({"token": token}) is None
    assert len(member.auth.tokens) == 0  # type: ignore[arg-type]  # SimpleTokens


def test_cost_is_checked(member: FakeMember) -> None:
    """A bcrypt cost outside 4..31 is a configuration error."""
    for cost in (3, 32):
        with pytest.raises(ConfigError, match=r"4\.\.31"):
            AuthStore(
                member.store, clock=member.clock, random=Random(1), bcrypt_cost=cost
            )


NAMES = st.sampled_from(["root", "a", "b", ""])
KEYS = st.sampled_from([b"", b"a", b"b", b"\0"])
HASHES = st.sampled_from([HASH, OTHER_HASH, ""])
TYPES = st.sampled_from([Permission.READ, Permission.WRITE, Permission.READWRITE])


def entry_strategy(tag: int, kind: Any, **fields: Any) -> st.SearchStrategy[Any]:
    """Entries of a kind with any of the values."""
    return st.tuples(st.just(tag), st.builds(kind, **fields))


PERMISSIONS = st.builds(Permission, permType=TYPES, key=KEYS, range_end=KEYS)
REQUESTS = st.one_of(
    entry_strategy(Tag.AUTH_ENABLE, rpc_pb2.AuthEnableRequest),
    entry_strategy(Tag.AUTH_DISABLE, rpc_pb2.AuthDisableRequest),
    entry_strategy(
        Tag.AUTH_USER_ADD, rpc_pb2.AuthUserAddRequest, name=NAMES, hashedPassword=HASHES
    ),
    entry_strategy(Tag.AUTH_USER_DELETE, rpc_pb2.AuthUserDeleteRequest, name=NAMES),
    entry_strategy(
        Tag.AUTH_USER_CHANGE_PASSWORD,
        rpc_pb2.AuthUserChangePasswordRequest,
        name=NAMES,
        hashedPassword=HASHES,
    ),
    entry_strategy(
        Tag.AUTH_USER_GRANT_ROLE,
        rpc_pb2.AuthUserGrantRoleRequest,
        user=NAMES,
        role=NAMES,
    ),
    entry_strategy(
        Tag.AUTH_USER_REVOKE_ROLE,
        rpc_pb2.AuthUserRevokeRoleRequest,
        name=NAMES,
        role=NAMES,
    ),
    entry_strategy(Tag.AUTH_ROLE_ADD, rpc_pb2.AuthRoleAddRequest, name=NAMES),
    entry_strategy(Tag.AUTH_ROLE_DELETE, rpc_pb2.AuthRoleDeleteRequest, role=NAMES),
    entry_strategy(
        Tag.AUTH_ROLE_GRANT_PERMISSION,
        rpc_pb2.AuthRoleGrantPermissionRequest,
        name=NAMES,
        perm=PERMISSIONS,
    ),
    entry_strategy(
        Tag.AUTH_ROLE_REVOKE_PERMISSION,
        rpc_pb2.AuthRoleRevokePermissionRequest,
        role=NAMES,
        key=KEYS,
        range_end=KEYS,
    ),
    entry_strategy(
        Tag.AUTHENTICATE,
        raft_internal_pb2.InternalAuthenticateRequest,
        name=NAMES,
        simple_token=st.just("t"),
    ),
)
CALLERS = st.sampled_from([None, "root", "a", "stale"])


@settings(max_examples=60, deadline=None)
@given(entries=st.lists(st.tuples(REQUESTS, CALLERS), max_size=25), data=st.data())
def test_same_entries_same_rows(
    entries: list[tuple[tuple[int, Any], str | None]], data: st.DataObject
) -> None:
    """Members that apply the same entries get the same rows, responses and errors.

    This holds even if one of them reloads from its rows at any point.
    """
    with FakeMember() as first, FakeMember() as other:
        for member in (first, other):
            add = rpc_pb2.AuthUserAddRequest(name="root", hashedPassword=HASH)
            grant = rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root")
            member.apply(Tag.AUTH_USER_ADD, add, None)
            member.apply(Tag.AUTH_USER_GRANT_ROLE, grant, None)
        reload_at = data.draw(st.integers(0, max(len(entries) - 1, 0)))
        for position, ((tag, request), caller) in enumerate(entries):
            info = None
            if caller is not None:
                info = AuthInfo(caller, first.auth.revision - (caller == "stale"))
            if position == reload_at:
                other.auth.reload()
            assert first.apply(tag, request, info) == other.apply(tag, request, info)
        assert rows(first) == rows(other)
        assert first.auth.revision == other.auth.revision
        assert first.auth.enabled == other.auth.enabled
        other.auth.reload()
        assert first.auth.revision == other.auth.revision
        assert first.auth.enabled == other.auth.enabled


def test_role_size_limit(member: FakeMember, monkeypatch: pytest.MonkeyPatch) -> None:
    """A grant over the limit changes nothing, and the error states the limit."""
    monkeypatch.setattr(state, "ROW_BYTES_MAX", 200)
    member.add_role("r")
    error = None
    for number in range(40):
        before = member.auth.revision
        permission = Permission(key=b"key/%d" % number)
        grant = rpc_pb2.AuthRoleGrantPermissionRequest(name="r", perm=permission)
        error = outcome(member, Tag.AUTH_ROLE_GRANT_PERMISSION, grant)
        if error is not None:
            break
    assert error is not None
    assert "the limit is 200" in error.message
    assert member.auth.revision == before
    member.auth.reload()
    assert outcome(member, Tag.AUTH_ROLE_GRANT_PERMISSION, grant) == error
