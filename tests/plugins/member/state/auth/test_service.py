"""The Auth service: passwords, concurrent changes, lagging members, limits."""

from __future__ import annotations

import base64
from unittest.mock import Mock

import pytest

from revstore import errors
from revstore.proto import rpc_pb2
from revstore_member.api import auth as auth_api
from revstore_member.api.inprocess import DirectCall
from revstore_member.state.auth import hash_queue, passwords
from revstore_member.state.auth.hash_queue import JOB_OVERHEAD_BYTES
from revstore_member.state.auth.passwords import hash_password, to_wire
from revstore_member.state.requests import Tag
from tests.plugins.member.state.auth.support import apply, change_password
from tests.support.members.fake import FakeMember

SECRET = "correct horse"


@pytest.fixture
def with_user(member: FakeMember) -> None:
    member.add_user("u", SECRET)
    member.enable_auth()


def start_login(member: FakeMember, name: str, password: str) -> DirectCall:
    """Start a login, leaving its first password check pending."""
    request = rpc_pb2.AuthenticateRequest(name=name, password=password)
    return member.begin("Auth/Authenticate", request)


def try_login(member: FakeMember, name: str, password: str) -> object:
    call = start_login(member, name, password)
    member.run()
    return call.outcome


def test_all_methods_are_registered(member: FakeMember) -> None:
    """The service implements all 17 of etcd's methods as unary calls."""
    methods = [m for path, m in member.services.items() if auth_api.SERVICE in path]
    assert len(methods) == 17
    assert all(method.unary is not None for method in methods)


def test_no_password_in_the_log(member: FakeMember) -> None:
    """Proposals contain a hash, never the plaintext password."""
    member.add_user("u", SECRET)
    root = member.enable_auth()
    change = rpc_pb2.AuthUserChangePasswordRequest(name="u", password=SECRET)
    member.must_call("Auth/UserChangePassword", change, root)
    member.log_in("u", SECRET)
    passwordless = rpc_pb2.AuthUserAddRequest(name="n", password=SECRET)
    passwordless.options.no_password = True
    member.must_call("Auth/UserAdd", passwordless, root)
    assert len(member.proposals) >= 6
    assert all(SECRET.encode() not in entry.payload for entry in member.proposals)
    hashed = rpc_pb2.AuthUserAddRequest.FromString(member.proposals[0].payload)
    assert passwords.verify_password(SECRET, base64.b64decode(hashed.hashedPassword))


def test_accepts_prehashed_password(member: FakeMember) -> None:
    """A client may send a hash; anything that is not a valid hash is rejected."""
    hashed = to_wire(hash_password(SECRET, 4))
    good = rpc_pb2.AuthUserAddRequest(name="u", hashedPassword=hashed)
    member.must_call("Auth/UserAdd", good)
    bad = rpc_pb2.AuthUserAddRequest(name="v", hashedPassword=to_wire(b"clear"))
    assert member.try_call("Auth/UserAdd", bad) == errors.INVALID_AUTH_MGMT
    member.enable_auth()
    assert member.log_in("u", SECRET)


EMPTY_HASH = to_wire(hash_password("", 4))


@pytest.mark.parametrize(
    "fields",
    [{}, {"password": "\0"}, {"password": "\0" * 72}, {"hashedPassword": EMPTY_HASH}],
)
@pytest.mark.parametrize(
    ("method", "name"), [("UserAdd", "v"), ("UserChangePassword", "u")]
)
def test_rejects_empty_password(member, with_user, method, name, fields):
    """No spelling of the empty password is proposed, and the old one stays valid."""
    root = {"token": member.log_in("root", "rp")}
    member.proposals.clear()
    error = member.rpc_error(f"Auth/{method}", root, name=name, **fields)
    assert error == auth_api.PASSWORD_EMPTY
    assert not member.proposals
    assert member.log_in("u", SECRET)


@pytest.mark.parametrize("password", ["", "\0", "\0" * 72 + "x"])
def test_stored_empty_password_opens_nothing(member, with_user, password):
    """An old entry still stores it, and the account is closed until it gets another."""
    apply(member, Tag.AUTH_USER_ADD, name="old", hashedPassword=EMPTY_HASH)
    assert passwords.verify_password(password, member.auth.password_check("old").hashed)
    assert try_login(member, "old", password) == errors.AUTH_FAILED
    change_password(member, "old")
    assert member.log_in("old", "other")


def test_rejects_long_password(member: FakeMember) -> None:
    """bcrypt uses only 72 bytes, so longer passwords are rejected, not truncated."""
    request = rpc_pb2.AuthUserAddRequest(name="u", password="\u20ac" * 25)
    assert member.try_call("Auth/UserAdd", request) == auth_api.PASSWORD_TOO_LONG
    member.add_user("u", "x" * 72)
    member.enable_auth()
    assert member.log_in("u", "x" * 72)


def test_hash_detection() -> None:
    """Only bcrypt hashes with a supported cost count as hashes."""
    good = hash_password("p", 4)
    assert passwords.is_hash(good)
    assert passwords.is_hash(passwords.decoy_hash(10))
    assert not passwords.verify_password("p", passwords.decoy_hash(4))
    for bad in (b"", b"garbage", good[:-1], good.replace(b"$04$", b"$32$")):
        assert not passwords.is_hash(bad)
        assert not passwords.verify_password("p", bad)
    with pytest.raises(errors.ApiError):
        passwords.require_hash("!")
    assert passwords.require_hash(to_wire(good)) == good


def test_failed_logins(member: FakeMember, with_user: None) -> None:
    """Any bad username or password returns the same error and proposes nothing."""
    before = len(member.proposals)
    for name, password in ("u", "wrong"), ("nobody", SECRET), ("", ""), ("u", "x" * 80):
        assert try_login(member, name, password) == errors.AUTH_FAILED
    assert len(member.proposals) == before


def test_unknown_user_still_hashes(member: FakeMember) -> None:
    """Unknown users still trigger a hash, so timing does not leak usernames."""
    member.enable_auth()
    call = start_login(member, "nobody", SECRET)
    assert call.outcome is None
    member.turn()
    assert call.outcome == errors.AUTH_FAILED


def test_login_requires_auth_enabled(member: FakeMember) -> None:
    """Login is rejected when auth is disabled."""
    assert try_login(member, "u", "p") == errors.AUTH_NOT_ENABLED


def test_password_changed_while_verifying(member: FakeMember, with_user: None) -> None:
    """No token is issued if the password changes during verification."""
    call = start_login(member, "u", SECRET)
    change_password(member, "u")
    member.run()
    assert call.outcome == errors.AUTH_FAILED


def test_password_changed_while_proposing(member: FakeMember, with_user: None) -> None:
    """The token is withheld if the password changes before the entry is applied."""
    member.before_propose = lambda: change_password(member, "u")
    assert try_login(member, "u", SECRET) == errors.AUTH_FAILED


def test_other_changes_while_proposing(member: FakeMember, with_user: None) -> None:
    """Login succeeds despite an unrelated change, and hashes only once."""
    member.before_propose = lambda: apply(member, Tag.AUTH_ROLE_ADD, name="r")
    member.proposals.clear()
    call = start_login(member, "u", SECRET)
    member.turn()
    assert isinstance(call.outcome, bytes)
    # The first login was checked at the revision before the change.
    assert [entry.tag for entry in member.proposals].count(Tag.AUTHENTICATE) == 2


def test_login_gives_up_after_max_attempts(member: FakeMember, with_user: None) -> None:
    """A login that hits a conflict on every attempt gives up at the retry limit."""

    def inject_change() -> None:
        apply(member, Tag.AUTH_ROLE_ADD, name=f"r{member.auth.revision}")
        member.before_propose = inject_change

    member.before_propose = inject_change
    assert try_login(member, "u", SECRET) == errors.AUTH_OLD_REVISION
    assert len(member.auth.roles) == auth_api.LOGIN_ATTEMPTS_MAX - 1


def test_hashing_is_serial_and_bounded(
    member: FakeMember, with_user: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Hashes run one at a time, a full queue rejects, and canceled calls cost nothing."""
    monkeypatch.setattr(hash_queue, "WAITING_BYTES_MAX", 4 * JOB_OVERHEAD_BYTES)
    calls = [start_login(member, "u", "wrong") for _ in range(5)]
    assert len(member.waiting) == 1
    assert calls[1].outcome == errors.TOO_MANY_REQUESTS
    for call in calls[2:]:
        call.cancel()
    assert member.run() == 1
    assert calls[0].outcome == errors.AUTH_FAILED
    assert member.log_in("u", SECRET)


def test_login_passes_a_crowd_with_an_old_password(
    member: FakeMember, with_user: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The right password gets its own turn, even for the same user and host."""
    monkeypatch.setattr(passwords, "_GROUP_KEY", b"fixed")
    for _ in range(200):
        start_login(member, "u", "outdated")
    call = start_login(member, "u", SECRET)
    for _ in range(4):
        member.turn()
    assert isinstance(call.outcome, bytes)


def test_unauthorized_calls_skip_hashing(member: FakeMember, with_user: None) -> None:
    """Non-root callers are rejected before the password is hashed."""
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
    apply(member, Tag.AUTH_DISABLE)
    member.release_reads()
    member.run()
    assert isinstance(call.outcome, bytes)


def test_new_token_on_lagging_member(member: FakeMember) -> None:
    """A token this member has not seen yet is looked up after a read barrier."""
    member.enable_auth()
    member.held_reads = []
    add = rpc_pb2.AuthRoleAddRequest(name="r")
    call = member.begin("Auth/RoleAdd", add, {"token": "abcdefghijklmnop.9"})
    member.auth.tokens.assign("root", "abcdefghijklmnop", 9, 1)
    member.release_reads()
    assert isinstance(call.outcome, bytes)
    member.held_reads = []
    rejection = member.try_call("Auth/RoleAdd", add, "malformed token")
    assert rejection == errors.INVALID_AUTH_TOKEN


def test_entry_includes_caller_identity(member: FakeMember, with_user: None) -> None:
    """A change is proposed on behalf of the token's user and checked at apply time."""
    token = member.log_in("u", SECRET)
    add = rpc_pb2.AuthRoleAddRequest(name="r")
    assert member.try_call("Auth/RoleAdd", add, token) == errors.PERMISSION_DENIED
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


def test_hashing_failure(member: FakeMember, monkeypatch: pytest.MonkeyPatch) -> None:
    """If hashing fails, the caller gets an error that does not leak the password."""
    broken = Mock(side_effect=RuntimeError(SECRET))
    monkeypatch.setattr(passwords, "hash_password", broken)
    request = rpc_pb2.AuthUserAddRequest(name="u", password=SECRET)
    error = member.error("Auth/UserAdd", request)
    assert error.code == errors.Code.INTERNAL
    assert SECRET not in error.message
