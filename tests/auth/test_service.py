"""The Auth service: passwords, login during changes, stale members, limits."""

from __future__ import annotations

import pytest
from tests.api.member import FakeMember

from revstore import errors
from revstore.api import auth as auth_api
from revstore.api.inprocess import DirectCall
from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.proto.auth_pb2 import UserAddOptions
from revstore.requests import Tag
from revstore.state.auth import AuthInfo, passwords
from revstore.state.auth.hashing import HASHES_WAITING_MAX
from revstore.state.auth.passwords import (
    decoy_hash,
    from_wire,
    hash_password,
    is_hash,
    to_wire,
    verify_password,
)

SECRET = "correct horse"


def start_login(member: FakeMember, name: str, password: str) -> DirectCall:
    """Start a login, leaving its first hash pending."""
    request = rpc_pb2.AuthenticateRequest(name=name, password=password)
    return member.begin("Auth/Authenticate", request)


def outcome(member: FakeMember, name: str, password: str) -> object:
    """Return the result of a login attempt."""
    call = start_login(member, name, password)
    member.run()
    return call.outcome


def change_password(member: FakeMember, name: str, password: str) -> None:
    """Apply a password change that another member proposed."""
    hashed = to_wire(hash_password(password, 4))
    request = rpc_pb2.AuthUserChangePasswordRequest(name=name, hashedPassword=hashed)
    result = member.apply(Tag.AUTH_USER_CHANGE_PASSWORD, request, member.info("root"))
    assert not isinstance(result, ApiError)


def test_all_methods_are_registered(member: FakeMember) -> None:
    """The service implements all 17 etcd methods, all unary."""
    methods = [one for path, one in member.services.items() if auth_api.SERVICE in path]
    assert len(methods) == 17
    assert all(method.unary is not None for method in methods)


def test_no_password_in_the_log(member: FakeMember) -> None:
    """Proposals contain a hash, never the plaintext password."""
    member.add_user("u", SECRET)
    root = member.enable_auth()
    change = rpc_pb2.AuthUserChangePasswordRequest(name="u", password=SECRET)
    member.do("Auth/UserChangePassword", change, root)
    member.log_in("u", SECRET)
    with_options = rpc_pb2.AuthUserAddRequest(
        name="n", password=SECRET, options=UserAddOptions(no_password=True)
    )
    member.do("Auth/UserAdd", with_options, root)
    assert len(member.proposals) >= 6
    assert all(SECRET.encode() not in entry.payload for entry in member.proposals)
    hashed = rpc_pb2.AuthUserAddRequest.FromString(member.proposals[0].payload)
    assert verify_password(SECRET, from_wire(hashed.hashedPassword) or b"")


def test_accepts_prehashed_password(member: FakeMember) -> None:
    """A client may send a hash; anything that is not a valid hash is rejected."""
    hashed = to_wire(hash_password(SECRET, 4))
    member.do(
        "Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name="u", hashedPassword=hashed)
    )
    bad = rpc_pb2.AuthUserAddRequest(name="v", hashedPassword=to_wire(b"clear"))
    assert member.rejection("Auth/UserAdd", bad) == errors.INVALID_AUTH_MGMT
    member.enable_auth()
    assert member.log_in("u", SECRET)


def test_empty_password_is_valid(member: FakeMember) -> None:
    """A user with an empty password can log in only with the empty password."""
    member.add_user("u", "")
    member.enable_auth()
    assert member.log_in("u", "")
    assert outcome(member, "u", "x") == errors.AUTH_FAILED


def test_rejects_long_password(member: FakeMember) -> None:
    """bcrypt uses only 72 bytes, so longer passwords are rejected, not truncated."""
    request = rpc_pb2.AuthUserAddRequest(name="u", password="\u20ac" * 25)
    assert member.rejection("Auth/UserAdd", request) == auth_api.PASSWORD_TOO_LONG
    member.add_user("u", "x" * 72)
    member.enable_auth()
    assert member.log_in("u", "x" * 72)


def test_hash_detection() -> None:
    """Only bcrypt hashes with a supported cost count as hashes."""
    good = hash_password("p", 4)
    assert is_hash(good)
    assert is_hash(decoy_hash(10))
    assert not verify_password("p", decoy_hash(4))
    for bad in (b"", b"garbage", good[:-1], good.replace(b"$04$", b"$32$")):
        assert not is_hash(bad)
        assert not verify_password("p", bad)
    assert from_wire("!") is None
    assert from_wire(to_wire(good)) == good


@pytest.mark.parametrize(
    ("name", "password"),
    [("u", "wrong"), ("nobody", SECRET), ("", ""), ("u", "x" * 80)],
)
def test_failed_logins(member: FakeMember, name: str, password: str) -> None:
    """Any bad username or password returns the same error and proposes nothing."""
    member.add_user("u", SECRET)
    member.enable_auth()
    before = len(member.proposals)
    assert outcome(member, name, password) == errors.AUTH_FAILED
    assert len(member.proposals) == before


def test_unknown_user_still_hashes(member: FakeMember) -> None:
    """Unknown users are verified too, so timing does not leak usernames."""
    member.enable_auth()
    call = start_login(member, "nobody", SECRET)
    assert call.outcome is None
    member.turn()
    assert call.outcome == errors.AUTH_FAILED


def test_login_requires_auth_enabled(member: FakeMember) -> None:
    """Login is rejected when auth is disabled."""
    assert outcome(member, "u", "p") == errors.AUTH_NOT_ENABLED


def test_password_changed_while_verifying(member: FakeMember) -> None:
    """No token is issued if the password changes during verification."""
    member.add_user("u", SECRET)
    member.enable_auth()
    call = start_login(member, "u", SECRET)
    change_password(member, "u", "other")
    member.run()
    assert call.outcome == errors.AUTH_FAILED


def test_password_changed_while_proposing(member: FakeMember) -> None:
    """A login entry is rejected if the password changes before it is applied.

    No member issues a token for the old password.
    """
    member.add_user("u", SECRET)
    member.enable_auth()
    known = len(member.auth.tokens)  # type: ignore[arg-type]  # SimpleTokens
    member.before_propose = lambda: change_password(member, "u", "other")
    assert outcome(member, "u", SECRET) == errors.AUTH_FAILED
    assert len(member.auth.tokens) == known  # type: ignore[arg-type]  # as above


def test_other_changes_while_proposing(member: FakeMember) -> None:
    """Login succeeds despite an unrelated change, and hashes only once."""
    member.add_user("u", SECRET)
    member.enable_auth()
    add = rpc_pb2.AuthRoleAddRequest(name="r")
    member.before_propose = lambda: (
        member.apply(Tag.AUTH_ROLE_ADD, add, member.info("root")),
        None,
    )[1]
    call = start_login(member, "u", SECRET)
    member.turn()
    assert isinstance(call.outcome, bytes)
    proposed = [entry for entry in member.proposals if entry.tag == Tag.AUTHENTICATE]
    assert [entry.info for entry in proposed[-2:]] == [
        AuthInfo("u", member.auth.revision - 1),
        AuthInfo("u", member.auth.revision),
    ]


def test_login_gives_up_after_max_attempts(member: FakeMember) -> None:
    """A login that hits a conflict on every attempt gives up at the retry limit."""
    member.add_user("u", SECRET)
    member.enable_auth()
    count = 0

    def inject_change() -> None:
        nonlocal count
        count += 1
        add = rpc_pb2.AuthRoleAddRequest(name=f"r{count}")
        member.apply(Tag.AUTH_ROLE_ADD, add, member.info("root"))
        member.before_propose = inject_change

    member.before_propose = inject_change
    assert outcome(member, "u", SECRET) == errors.AUTH_OLD_REVISION
    assert count == auth_api.LOGIN_ATTEMPTS_MAX - 1


def test_hashing_is_one_at_a_time_and_bounded(member: FakeMember) -> None:
    """One hash runs at a time, a limited number are queued, the rest are rejected."""
    member.add_user("u", SECRET)
    member.enable_auth()
    calls = [
        start_login(member, "u", "wrong") for _call in range(HASHES_WAITING_MAX + 2)
    ]
    assert len(member.waiting) == 1
    assert calls[-1].outcome == errors.TOO_MANY_REQUESTS
    for call in calls[1:]:
        call.cancel()
    assert member.run() == HASHES_WAITING_MAX + 1
    assert calls[0].outcome == errors.AUTH_FAILED
    assert member.log_in("u", SECRET)


def test_unauthorized_requests_skip_hashing(member: FakeMember) -> None:
    """Non-root callers are rejected before the password is hashed."""
    member.add_user("u", SECRET)
    member.enable_auth()
    token = member.log_in("u", SECRET)
    request = rpc_pb2.AuthUserAddRequest(name="n", password="p")
    for metadata, error in (
        ({}, errors.USER_EMPTY),
        ({"token": token}, errors.PERMISSION_DENIED),
    ):
        assert member.begin("Auth/UserAdd", request, metadata).outcome == error
    assert not member.waiting


def test_lagging_member_does_not_reject(member: FakeMember) -> None:
    """A rejection based on stale state is rechecked after a read barrier.

    Here, auth was disabled elsewhere and this member has not seen that yet.
    """
    member.enable_auth()
    member.held_reads = []
    request = rpc_pb2.AuthUserAddRequest(name="n", password="p")
    call = member.begin("Auth/UserAdd", request)
    member.apply(Tag.AUTH_DISABLE, rpc_pb2.AuthDisableRequest(), member.info("root"))
    member.release_reads()
    member.run()
    assert isinstance(call.outcome, bytes)


def test_new_token_on_lagging_member(member: FakeMember) -> None:
    """A token that is not applied locally yet is looked up after a read barrier."""
    member.enable_auth()
    member.held_reads = []
    add = rpc_pb2.AuthRoleAddRequest(name="r")
    call = member.begin("Auth/RoleAdd", add, {"token": "abcdefghijklmnop.9"})
    member.auth.tokens.assign("root", "abcdefghijklmnop", 9, 1)
    member.release_reads()
    assert isinstance(call.outcome, bytes)
    member.held_reads = []
    rejection = member.rejection("Auth/RoleAdd", add, "malformed token")
    assert rejection == errors.INVALID_AUTH_TOKEN


def test_entry_includes_caller_identity(member: FakeMember) -> None:
    """A change is proposed on behalf of the token's user and checked at apply time."""
    member.add_user("u", SECRET)
    member.enable_auth()
    token = member.log_in("u", SECRET)
    add = rpc_pb2.AuthRoleAddRequest(name="r")
    assert member.rejection("Auth/RoleAdd", add, token) == errors.PERMISSION_DENIED
    assert member.proposals[-1].info == member.info("u")


def test_reads_are_not_proposed(member: FakeMember) -> None:
    """Status, get and list are served after a read barrier, without a log entry."""
    root = {"token": member.enable_auth()}
    before = len(member.proposals)
    member.held_reads = []
    status = member.begin("Auth/AuthStatus", rpc_pb2.AuthStatusRequest(), root)
    users = member.begin("Auth/UserList", rpc_pb2.AuthUserListRequest(), root)
    assert status.outcome is users.outcome is None
    member.release_reads()
    response = rpc_pb2.AuthStatusResponse.FromString(status.result())
    assert (response.enabled, response.authRevision) == (True, member.auth.revision)
    listed = rpc_pb2.AuthUserListResponse.FromString(users.result())
    assert list(listed.users) == ["root"]
    assert len(member.proposals) == before


def test_failing_thread_is_an_internal_error(
    member: FakeMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If hashing fails, the caller gets an error that does not leak the password."""

    def broken(password: str, cost: int) -> bytes:
        raise RuntimeError(password)

    monkeypatch.setattr(passwords, "hash_password", broken)
    request = rpc_pb2.AuthUserAddRequest(name="u", password=SECRET)
    error = member.error("Auth/UserAdd", request)
    assert error.code == errors.Code.INTERNAL
    assert SECRET not in error.message
