"""The auth state machine: errors, stored rows, determinism and reloading."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from revstore import errors
from revstore.errors import ApiError, ConfigError
from revstore.proto import raft_internal_pb2, rpc_pb2
from revstore.proto.auth_pb2 import Permission, UserAddOptions
from revstore_member.state.auth import state
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.auth.passwords import to_wire
from revstore_member.state.auth.store import AUTH_APPLY, AuthStore
from revstore_member.state.mvcc.tables import AUTH
from revstore_member.state.requests import Tag
from tests.plugins.member.state.auth.support import (
    apply,
    build,
    change_password,
    try_apply,
)
from tests.support.members.fake import FakeMember
from tests.support.store import outcome

HASH = to_wire(b"$2a$04$" + b"a" * 53)
OTHER_HASH = to_wire(b"$2a$04$" + b"b" * 53)


def rows(member: FakeMember) -> list[tuple[bytes, bytes]]:
    return member.store.system.scan(AUTH)


def test_every_auth_request_has_a_handler() -> None:
    """The handlers match InternalRaftRequest's auth fields exactly."""
    fields = raft_internal_pb2.InternalRaftRequest.DESCRIPTOR.fields
    auth_fields = {field.number for field in fields if field.name.startswith("auth")}
    assert set(AUTH_APPLY) == auth_fields


def test_only_changes_increment_revision(member: FakeMember) -> None:
    """A change increments the revision; errors and no-ops do not."""
    auth = member.auth
    assert auth.revision == 1
    member.add_user("u", "p")
    assert auth.revision == 2
    error = try_apply(member, Tag.AUTH_USER_ADD, name="u", hashedPassword=HASH)
    assert error == errors.USER_ALREADY_EXIST
    assert auth.revision == 2
    member.add_role("r")
    for _ in range(2):
        apply(member, Tag.AUTH_USER_GRANT_ROLE, user="u", role="r")
    assert auth.revision == 4
    apply(member, Tag.AUTH_DISABLE)
    assert auth.revision == 4
    member.enable_auth()
    assert auth.revision == 6
    apply(member, Tag.AUTH_ENABLE)
    assert auth.revision == 6
    apply(member, Tag.AUTH_DISABLE)
    assert auth.revision == 7


def test_errors_change_nothing(member: FakeMember) -> None:
    """A rejected request leaves the rows and the auth revision untouched."""
    member.add_role("r")
    member.add_user("u", "p")
    member.enable_auth()
    before, invalid = rows(member), errors.INVALID_AUTH_MGMT

    def check(tag: Tag, error: ApiError, **fields: Any) -> None:
        assert try_apply(member, tag, **fields) == error
        assert rows(member) == before

    check(Tag.AUTH_USER_ADD, errors.USER_EMPTY)
    check(Tag.AUTH_USER_ADD, invalid, name="n", password="plaintext")
    check(Tag.AUTH_USER_ADD, invalid, name="n", hashedPassword="!")
    check(Tag.AUTH_USER_DELETE, errors.USER_NOT_FOUND, name="n")
    check(Tag.AUTH_USER_GET, errors.USER_NOT_FOUND, name="n")
    check(Tag.AUTH_USER_CHANGE_PASSWORD, invalid, name="u", password="plaintext")
    check(Tag.AUTH_USER_REVOKE_ROLE, errors.USER_NOT_FOUND, name="n")
    check(Tag.AUTH_ROLE_ADD, errors.ROLE_EMPTY)
    check(Tag.AUTH_ROLE_ADD, errors.ROLE_ALREADY_EXIST, name="r")
    check(Tag.AUTH_ROLE_GET, errors.ROLE_NOT_FOUND, role="n")
    check(Tag.AUTH_ROLE_DELETE, errors.ROLE_NOT_FOUND, role="n")
    check(Tag.AUTH_ROLE_GRANT_PERMISSION, errors.PERMISSION_NOT_GIVEN, name="r")
    check(Tag.AUTH_ROLE_GRANT_PERMISSION, invalid, name="r", perm=Permission())
    check(Tag.AUTH_ROLE_REVOKE_PERMISSION, errors.ROLE_NOT_FOUND, role="n")
    check(Tag.AUTHENTICATE, errors.AUTH_FAILED, name="n")


def test_no_token_while_auth_is_off(member: FakeMember) -> None:
    """Authenticate is rejected while auth is off."""
    assert try_apply(member, Tag.AUTHENTICATE, name="u") == errors.AUTH_NOT_ENABLED


def test_root_is_unprotected_while_auth_is_off(member: FakeMember) -> None:
    """Root is protected only while auth is enabled."""
    member.add_user("root", "p", "root")
    member.add_role("root")
    apply(member, Tag.AUTH_USER_REVOKE_ROLE, name="root", role="root")
    apply(member, Tag.AUTH_ROLE_DELETE, role="root")
    apply(member, Tag.AUTH_USER_DELETE, name="root")
    assert try_apply(member, Tag.AUTH_ENABLE) == errors.ROOT_USER_NOT_EXIST


def role_permissions(member: FakeMember, role: str) -> list[tuple[int, bytes, bytes]]:
    request = rpc_pb2.AuthRoleGetRequest(role=role)
    response = member.call("Auth/RoleGet", request, rpc_pb2.AuthRoleGetResponse)
    return [(perm.permType, perm.key, perm.range_end) for perm in response.perm]


def test_permissions_are_sorted_and_replaced(member: FakeMember) -> None:
    """A role keeps the latest permission for each range, sorted by key and end."""
    first, last = (Permission.READ, b"a", b"c"), (Permission.READ, b"b", b"")
    old, new = (Permission.READ, b"a", b"z"), (Permission.WRITE, b"a", b"z")
    member.add_role("r", last, old, first, new)
    assert role_permissions(member, "r") == [first, new, last]


def test_deleting_role_revokes_it_from_users(member: FakeMember) -> None:
    """No user keeps a deleted role, so a recreated role starts with no users."""
    member.add_role("r")
    member.add_role("s")
    member.add_user("u", "p", "s", "r")
    member.must_call("Auth/RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role="r"))
    request = rpc_pb2.AuthUserGetRequest(name="u")
    response = member.call("Auth/UserGet", request, rpc_pb2.AuthUserGetResponse)
    assert list(response.roles) == ["s"]


def test_root_role_reports_full_access(member: FakeMember) -> None:
    """Once created, the root role is listed with read and write access to all keys."""
    member.add_role("root")
    assert role_permissions(member, "root") == [(Permission.READWRITE, b"", b"\0")]


def test_passwordless_user_stays_passwordless(member: FakeMember) -> None:
    """Changing a passwordless user's password does not set one."""
    options = UserAddOptions(no_password=True)
    request = rpc_pb2.AuthUserAddRequest(name="n", options=options)
    member.must_call("Auth/UserAdd", request)
    change = rpc_pb2.AuthUserChangePasswordRequest(name="n", password="x")
    member.must_call("Auth/UserChangePassword", change)
    member.enable_auth()
    log_in = rpc_pb2.AuthenticateRequest(name="n", password="x")
    assert member.try_call("Auth/Authenticate", log_in) == errors.NO_PASSWORD_USER


def test_reload_preserves_state(member: FakeMember) -> None:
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
    member.must_call("Auth/AuthDisable", rpc_pb2.AuthDisableRequest(), root)
    member.auth.reload()
    assert not member.auth.enabled


def test_deleted_user_has_no_permissions(member: FakeMember) -> None:
    """Deleting a user drops its cached permissions."""
    member.add_user("other", "p", "root")
    root = member.enable_auth()
    member.auth.check_admin(member.info("other"))
    member.must_call(
        "Auth/UserDelete", rpc_pb2.AuthUserDeleteRequest(name="other"), root
    )
    error = outcome(member.auth.check_admin, member.info("other"))
    assert error == errors.USER_NOT_FOUND


def install_snapshot(member: FakeMember, source: FakeMember) -> None:
    for key, _ in rows(member):
        member.store.system.delete(AUTH, key)
    for key, value in rows(source):
        member.store.system.put(AUTH, key, value)
    member.auth.reload()
    assert member.auth.revision == source.auth.revision


def test_snapshot_invalidates_tokens(member: FakeMember) -> None:
    """A snapshot revokes modified users' tokens, or all tokens if it disables auth."""
    names, authenticate = ("same", "changed", "deleted"), member.auth.authenticate
    for name in names:
        member.add_user(name, name)
    member.enable_auth()
    same, changed, deleted = ({"token": member.log_in(name, name)} for name in names)
    with FakeMember() as leader:
        install_snapshot(leader, member)
        change_password(leader, "changed")
        apply(leader, Tag.AUTH_USER_DELETE, name="deleted")
        install_snapshot(member, leader)
        assert authenticate(same) == member.info("same")
        assert outcome(authenticate, changed) == errors.INVALID_AUTH_TOKEN
        assert outcome(authenticate, deleted) == errors.INVALID_AUTH_TOKEN
        apply(leader, Tag.AUTH_DISABLE)
        install_snapshot(member, leader)
    assert authenticate(same) is None
    assert len(member.auth.tokens) == 0  # type: ignore[arg-type]  # SimpleTokens


def test_bcrypt_cost_is_validated(member: FakeMember) -> None:
    """A bcrypt cost outside 4..31 is a configuration error."""
    for cost in (3, 32):
        with pytest.raises(ConfigError, match=r"4\.\.31"):
            AuthStore(
                member.store, clock=member.clock, random=Random(), bcrypt_cost=cost
            )


NAMES = st.sampled_from(["root", "a", "b", ""])
KEYS = st.sampled_from([b"", b"a", b"b", b"\0"])
HASHES = st.sampled_from([HASH, OTHER_HASH, ""])
TYPES = st.sampled_from([Permission.READ, Permission.WRITE, Permission.READWRITE])


def entries_for(tag: int, **fields: Any) -> st.SearchStrategy[Any]:
    return st.fixed_dictionaries(fields).map(lambda kwargs: (tag, build(tag, **kwargs)))


PERMISSIONS = st.builds(Permission, permType=TYPES, key=KEYS, range_end=KEYS)
REQUESTS = st.one_of(
    entries_for(Tag.AUTH_ENABLE),
    entries_for(Tag.AUTH_DISABLE),
    entries_for(Tag.AUTH_USER_ADD, name=NAMES, hashedPassword=HASHES),
    entries_for(Tag.AUTH_USER_DELETE, name=NAMES),
    entries_for(Tag.AUTH_USER_CHANGE_PASSWORD, name=NAMES, hashedPassword=HASHES),
    entries_for(Tag.AUTH_USER_GRANT_ROLE, user=NAMES, role=NAMES),
    entries_for(Tag.AUTH_USER_REVOKE_ROLE, name=NAMES, role=NAMES),
    entries_for(Tag.AUTH_ROLE_ADD, name=NAMES),
    entries_for(Tag.AUTH_ROLE_DELETE, role=NAMES),
    entries_for(Tag.AUTH_ROLE_GRANT_PERMISSION, name=NAMES, perm=PERMISSIONS),
    entries_for(Tag.AUTH_ROLE_REVOKE_PERMISSION, role=NAMES, key=KEYS, range_end=KEYS),
    entries_for(Tag.AUTHENTICATE, name=NAMES, simple_token=st.just("t")),
)
CALLERS = st.sampled_from([None, "root", "a", "stale"])


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(entries=st.lists(st.tuples(REQUESTS, CALLERS), max_size=25), data=st.data())
def test_apply_is_deterministic(
    entries: list[tuple[tuple[int, Any], str | None]], data: st.DataObject
) -> None:
    """Members agree on rows, responses and errors, even if one reloads midway."""
    with FakeMember() as first, FakeMember() as other:
        for member in (first, other):
            apply(member, Tag.AUTH_USER_ADD, name="root", hashedPassword=HASH)
            apply(member, Tag.AUTH_USER_GRANT_ROLE, user="root", role="root")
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
    """A grant that makes a role too large has no effect; the error states the limit."""
    monkeypatch.setattr(state, "ROW_BYTES_MAX", 200)
    member.add_role("r")
    for number in range(40):
        before = member.auth.revision
        grant = {"name": "r", "perm": Permission(key=b"key/%d" % number)}
        if error := try_apply(member, Tag.AUTH_ROLE_GRANT_PERMISSION, **grant):
            break
    assert error is not None
    assert "the limit is 200" in error.message
    assert member.auth.revision == before
    member.auth.reload()
    assert try_apply(member, Tag.AUTH_ROLE_GRANT_PERMISSION, **grant) == error
