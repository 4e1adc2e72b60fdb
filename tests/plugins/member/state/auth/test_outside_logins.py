"""Logins through an authenticator, on a virtual clock and with threads run by hand."""

from __future__ import annotations

from collections import deque
from contextlib import closing
from itertools import product

import pytest

from revstore import errors
from revstore.errors import ApiError, Unavailable
from revstore.interfaces.authenticator import TEXT_BYTES_MAX, Authenticator, Identity
from revstore.proto import raft_internal_pb2, rpc_pb2, v3election_pb2, v3lock_pb2
from revstore_features.security.security_log import SecurityLog
from revstore_member.api.messages import message_types
from revstore_member.api.outside_login import (
    FAILURE_S,
    SLOTS,
    THREADS_MAX,
    OutsideLogins,
)
from revstore_member.api.service import build_table
from revstore_member.api.stream_access import LOGIN_REQUIRED
from revstore_member.state.auth.info import (
    OutsideLogin,
    decode_outside_login,
    encode_outside_login,
)
from revstore_member.state.requests import Tag
from tests.support.members.featured import FeaturedMember, full_path
from tests.support.members.virtual_shell import outcome_of

PASSWORD = "outside-s3cret"
TIMEOUT_S = 2.0
TTL_S = 10
READ = rpc_pb2.RangeRequest(key=b"k")


class Directory(Authenticator):
    """Accepts ``PASSWORD`` for any name, and ignores the name's letter case."""

    def __init__(self):
        self.asked = []

    def authenticate(self, name, password):
        self.asked.append(name)
        return self.answer(name, password)

    def answer(self, name, password):
        identity = Identity(user=name.lower(), name=f"uid={name.lower()}")
        return identity if password == PASSWORD else None


class Member(FeaturedMember):
    """Has the users root and local, with the password "p", and ann without one."""

    def prepare(self, allows_root=False, **settings):
        self.threads = deque()
        self.is_hung = False
        self.start(lambda r: [SecurityLog(r)], auth_token_ttl_s=TTL_S, **settings)
        self.directory = Directory()
        logins = OutsideLogins(
            self.replica,
            self.directory,
            lambda work, done: self.threads.append(lambda: done(outcome_of(work))),
            timeout_s=TIMEOUT_S,
            allows_root=allows_root,
        )
        self.table = build_table(self.replica, log_in_outside=logins.log_in)
        self.enable_auth("local")
        self.admin("UserAdd", name="ann", options={"no_password": True})
        self.admin("UserGrantRole", user="ann", role="all")

    def run_due(self):
        while self.threads and not self.is_hung:
            self.threads.popleft()()
        super().run_due()

    def admin(self, method, **fields):
        request = message_types(full_path(f"Auth/{method}"))[0](**fields)
        self.ok(f"Auth/{method}", request, self.login("root"))

    def begin_login(self, name, password=PASSWORD, address="10.0.0.1:1"):
        request = rpc_pb2.AuthenticateRequest(name=name, password=password)
        call = self.begin("Auth/Authenticate", request, {}, address)
        self.settle()
        return call

    def try_login(self, name, password=PASSWORD):
        """Return the metadata for the new token, or the error."""
        call = self.begin_login(name, password)
        while call.outcome is None:
            self.advance(0.1)
        if isinstance(call.outcome, ApiError):
            return call.outcome
        return {"token": rpc_pb2.AuthenticateResponse.FromString(call.outcome).token}

    def error_of(self, metadata, path="KV/Range", request=READ):
        call = self.begin(path, request, metadata)
        self.settle()
        assert call.outcome is not None
        return call.outcome if isinstance(call.outcome, ApiError) else None


@pytest.fixture
def member(tmp_path):
    with closing(Member(tmp_path)) as member:
        member.prepare()
        yield member


@pytest.fixture(params=["simple", "jwt"])
def auth_token(request, tmp_path):
    (tmp_path / "key").write_text("k" * 64)
    signed = f"jwt,sign-method=HS256,priv-key={tmp_path / 'key'}"
    return "simple" if request.param == "simple" else signed


@pytest.fixture
def lines(caplog):
    """Return a function that finds the fields of the lines with a message."""
    caplog.set_level("DEBUG")

    def find(message):
        assert PASSWORD not in repr([vars(record) for record in caplog.records])
        return [r.fields for r in caplog.records if r.getMessage() == message]

    return find


def test_acts_as_its_user_and_is_named_in_the_log(tmp_path, auth_token, lines):
    """Both kinds of token have the user's rights, and carry the identity."""
    with closing(Member(tmp_path / "data")) as member:
        member.prepare(auth_token=auth_token)
        ann = member.try_login("Ann")
        assert member.error_of(ann) is None
        add = rpc_pb2.AuthRoleAddRequest(name="mine")
        assert member.error_of(ann, "Auth/RoleAdd", add) == errors.PERMISSION_DENIED
    for message in ("outside login", "refused a change of access"):
        (fields,) = lines(message)
        assert (fields["user"], fields["identity"]) == ("ann", "uid=ann")


def test_is_never_asked_about_local_users_or_unusable_text(member):
    """Nor about anything while authentication is disabled."""
    long = "x" * (TEXT_BYTES_MAX + 1)
    logins = [
        *product(["root", "local"], [PASSWORD, ""]),
        *product(["ann", "new"], ["", "\0", f"\0{PASSWORD}", f"{PASSWORD}\0", long]),
        *product(["", "ann\0", "ann\n", "a\x85n", long], [PASSWORD]),
    ]
    for login in logins:
        assert member.try_login(*login) == errors.AUTH_FAILED, login
    member.admin("AuthDisable")
    assert member.try_login("ann") == errors.AUTH_NOT_ENABLED
    assert member.directory.asked == []


def test_is_not_asked_about_a_user_who_was_added_meanwhile(member):
    """The login has waited for a slot."""
    member.is_hung = True
    for _ in range(SLOTS):
        member.begin_login("ann")
    call = member.begin_login("late")
    member.admin("UserAdd", name="late", password="p")
    member.is_hung = False
    member.advance(1)
    assert call.outcome == errors.AUTH_FAILED
    assert "late" not in member.directory.asked


@pytest.mark.parametrize(
    ("name", "advice"),
    [
        ("nobody", "no such user"),
        ("LOCAL", "has a password"),
        ("ROOT", "has a password"),
        ("boss", "authenticator-allow-root"),
    ],
)
def test_refuses_users_that_it_may_not_name(member, lines, name, advice):
    """The client sees a wrong password, and as late; the log has the reason."""
    member.admin("UserAdd", name="boss", options={"no_password": True})
    member.admin("UserGrantRole", user="boss", role="root")
    index = member.replica.store.applied_index
    calls = [member.begin_login(name), member.begin_login(name, "wrong")]
    member.advance(FAILURE_S - 0.1)
    assert [call.outcome for call in calls] == [None, None]
    member.advance(0.2)
    assert [call.outcome for call in calls] == [errors.AUTH_FAILED] * 2
    assert member.replica.store.applied_index == index
    (fields,) = lines("refused an outside identity")
    assert fields["identity"] == f"uid={name.lower()}"
    assert advice in fields["error"]


@pytest.mark.parametrize("allows_root", [False, True])
def test_root_granted_later(tmp_path, auth_token, allows_root):
    """Neither the token, nor a watch, nor a request on its way gains from the grant."""
    with closing(Member(tmp_path / "data")) as member:
        member.prepare(allows_root, auth_token=auth_token)
        member.ok(
            "Lease/LeaseGrant",
            rpc_pb2.LeaseGrantRequest(ID=1, TTL=99),
            member.login("root"),
        )
        member.admin("RoleAdd", name="reader")
        member.admin("RoleGrantPermission", name="reader", perm={"key": b"k"})
        member.admin("UserGrantRole", user="ann", role="reader")
        member.admin("UserRevokeRole", name="ann", role="all")
        root, ann = member.login("root"), member.try_login("ann")
        member.ok("KV/Put", rpc_pb2.PutRequest(key=b"other", lease=1), root)
        create = rpc_pb2.WatchRequest(create_request={"key": b"k"})
        watch = member.stream("Watch/Watch", create, metadata=ann)
        grant = rpc_pb2.AuthUserGrantRoleRequest(user="ann", role="root")
        member.begin("Auth/UserGrantRole", grant, root)
        racing = [
            member.begin("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name="r"), ann),
            member.begin("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=1), ann),
        ]
        member.settle()
        assert [isinstance(call.outcome, bytes) for call in racing] == [allows_root] * 2
        assert watch.error == (None if allows_root else errors.PERMISSION_DENIED)
        is_kept = allows_root and auth_token == "simple"
        assert (member.error_of(ann) is None) == is_kept
        assert (member.try_login("ann") != errors.AUTH_FAILED) == allows_root


def test_root_granted_before_the_login_is_applied(member):
    """Each member judges the entry by the state in which it is applied."""
    member.admin("UserGrantRole", user="ann", role="root")
    entry = encode_outside_login(OutsideLogin("ann", "uid=ann", False), "a" * 16, 0.0)
    assert member.wait(member.propose(Tag.AUTHENTICATE, entry)) == errors.AUTH_FAILED


@pytest.mark.parametrize(
    ("age_s", "left_s"), [(-90, TTL_S), (0, TTL_S), (6, TTL_S - 6), (90, 0)]
)
def test_late_entry_gives_only_the_rest_of_the_time(member, age_s, left_s):
    """A restart applies entries again, and so does a member that catches up."""
    auth = member.replica.auth
    auth.wall_now = lambda: 10_000.0
    login = OutsideLogin("ann", "uid=ann", False)
    entry = encode_outside_login(login, "a" * 16, 10_000 - age_s)
    result = member.wait(member.propose(Tag.AUTHENTICATE, entry))
    token = rpc_pb2.AuthenticateResponse.FromString(result.body).token
    if left_s:
        member.advance(left_s - 0.5)
        assert member.error_of({"token": token}) is None
        member.advance(1)
    assert member.error_of({"token": token}) == errors.INVALID_AUTH_TOKEN


def test_token_expires_although_it_is_used(member):
    """Otherwise a closed account would keep its access. Local tokens live on."""
    ann, local = member.try_login("ann"), member.login("local")
    for _ in range(TTL_S - 1):
        member.advance(1)
        assert (member.error_of(ann), member.error_of(local)) == (None, None)
    member.advance(1.5)
    assert member.error_of(ann) == errors.INVALID_AUTH_TOKEN
    assert member.error_of(local) is None


@pytest.mark.parametrize("ending", ["wins", "leaves", "gets root", "loses its role"])
@pytest.mark.parametrize(
    ("path", "message"),
    [
        ("/v3lockpb.Lock/Lock", v3lock_pb2.LockRequest),
        ("/v3electionpb.Election/Campaign", v3election_pb2.CampaignRequest),
    ],
    ids=["lock", "campaign"],
)
def test_contender_outlasts_its_token(tmp_path, auth_token, ending, path, message):
    """Otherwise its key would stay, and win for a client that has been told it failed."""
    with closing(Member(tmp_path / "data")) as member:
        member.prepare(auth_token=auth_token)
        ann = member.try_login("ann")
        for lease in (1, 2):
            member.ok(
                "Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=lease, TTL=999), ann
            )
        member.ok("KV/Put", rpc_pb2.PutRequest(key=b"l/1", lease=1), ann)
        contender = member.stream(path, message(name=b"l", lease=2), metadata=ann)
        member.advance(301)  # Both kinds of token have expired by then.
        assert member.error_of(ann) == errors.INVALID_AUTH_TOKEN
        assert not contender.closed

        if ending == "leaves":
            contender.cancel()
        elif ending == "gets root":
            member.admin("UserGrantRole", user="ann", role="root")
        elif ending == "loses its role":
            member.admin("UserRevokeRole", name="ann", role="all")
        revocation = rpc_pb2.LeaseRevokeRequest(ID=1)
        member.ok("Lease/LeaseRevoke", revocation, member.login("root"))
        member.advance(1)
        if ending == "leaves":
            assert member.replica.store.get(b"l/2") is None
        else:
            assert contender.closed
            assert (contender.error is None) == (ending == "wins"), contender.error


def test_stream_with_an_expired_token_asks_for_a_login(member):
    """etcd's Go client opens all watches on one stream, and retries no rejected one."""
    watch = rpc_pb2.WatchRequest(create_request={"key": b"k"})
    ann = member.try_login("ann")
    stream = member.stream("Watch/Watch", watch, metadata=ann)
    member.advance(TTL_S + 1)
    assert not stream.closed
    stream.push(watch.SerializeToString())
    member.settle()
    assert stream.error == LOGIN_REQUIRED


def test_token_ends_with_its_user(member):
    """A new user of the same name does not inherit it."""
    ann = member.try_login("ann")
    member.admin("UserDelete", name="ann")
    member.admin("UserAdd", name="ann", password="p")
    assert member.error_of(ann) == errors.INVALID_AUTH_TOKEN


def test_wrong_passwords_are_tried_at_a_bounded_rate(member):
    """Giving up does not free a slot, and another host does not wait for the crowd."""
    for number in range(100):
        call = member.begin_login(f"guess{number}", "wrong")
        if number < SLOTS:
            call.cancel()
    assert len(member.directory.asked) == SLOTS
    other = member.begin_login("ann", address="10.0.0.2:1")
    member.advance(FAILURE_S + 0.1)
    assert isinstance(other.outcome, bytes)
    assert len(member.directory.asked) == 2 * SLOTS + 1


def test_right_passwords_are_not_slowed_down(member):
    """No virtual time passes."""
    calls = [member.begin_login("ann") for _ in range(3 * SLOTS)]
    member.settle()
    assert all(isinstance(call.outcome, bytes) for call in calls)


@pytest.mark.slow
def test_hanging_authenticator_holds_up_no_local_user(member, lines):
    """Its callers all get an error, its threads are bounded, and it can recover."""
    member.is_hung = True
    for _ in range(THREADS_MAX // SLOTS + 2):
        calls = [member.begin_login(f"user{n}") for n in range(3 * SLOTS)]
        assert member.error_of(member.login("local")) is None
        member.advance(2 * TIMEOUT_S + 0.2)
        assert {call.outcome for call in calls} == {errors.AUTHENTICATOR_FAILED}
    assert len(member.threads) == THREADS_MAX
    assert "within 2 s" in lines("the authenticator has failed")[0]["error"]
    member.is_hung = False
    member.settle()
    assert member.error_of(member.try_login("ann")) is None
    assert len(lines("outside login")) == 1


def raising(error):
    def answer(name, password):
        raise error

    return answer


@pytest.mark.parametrize(
    ("answer", "logged"),
    [
        (raising(Unavailable("no route to host")), "no route to host"),
        (raising(Unavailable(f"cannot send {PASSWORD}")), "raised Unavailable at"),
        (raising(KeyError(PASSWORD)), "raised KeyError at"),
        (raising(SystemExit(PASSWORD)), "raised SystemExit at"),
        (raising(errors.AUTH_NOT_ENABLED.fresh()), "raised ApiError at"),
        (lambda name, password: True, "returned a bool"),
        (lambda name, password: password, "returned a str"),
        (lambda *_: Identity(user="ann", name=""), "needs a user and a name"),
        (lambda *_: Identity(user=b"ann", name="x"), "needs a user and a name"),
        (lambda *_: Identity(user="ann", name="\ud800"), "needs a user and a name"),
    ],
)
def test_failure_refuses_the_login(member, lines, answer, logged):
    """The log says why, without the password, and the client learns nothing."""
    member.directory.answer = answer
    assert member.try_login("ann") == errors.AUTHENTICATOR_FAILED
    (fields,) = lines("the authenticator has failed")
    assert logged in fields["error"]


def test_entry_shows_nothing_to_a_member_that_does_not_know_it():
    """Such a member sees no user to log in, and no token to log."""
    login = OutsideLogin("ann", 'cn="\u00e9",\\x', False)
    prefix = "a" * 16
    entry = encode_outside_login(login, prefix, 5.0)
    assert (entry.name, entry.simple_token) == ("", "")
    assert decode_outside_login(entry) == (login, prefix, 5.0)


@pytest.mark.parametrize(
    "text", ["", "p", "{}", "null", '{"login":1}', '{"x":' * 9999], ids=len
)
def test_other_entries_without_a_name_are_failed_logins(member, text):
    """etcd applies them like that."""
    entry = raft_internal_pb2.InternalAuthenticateRequest(password=text)
    assert member.wait(member.propose(Tag.AUTHENTICATE, entry)) == errors.AUTH_FAILED
