"""Fuzz every single-request method with arbitrary field values."""

from __future__ import annotations

import pytest
from hypothesis import strategies as st

from revstore.proto import rpc_pb2 as rpc
from tests.fuzz.runs import run
from tests.fuzz.target import Rpc, Target, methods
from tests.fuzz.wire import KEYS, length_field, nested_txn, number_field, requests

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3000)]

NOSPACE, CORRUPT = rpc.NOSPACE, rpc.CORRUPT


def calls_of(*services: str) -> st.SearchStrategy[tuple[Rpc, bytes]]:
    """A method of the services and a request for it."""
    return st.one_of(
        [
            st.tuples(st.just(method), requests(method.descriptor))
            for method in methods(*services)
        ]
    )


_puts = [
    rpc.TxnRequest(
        success=[rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=b"v"))]
    ).SerializeToString()
    for key in KEYS
]
_txns = st.builds(
    nested_txn, st.integers(1, 130), st.sampled_from([b"", *_puts]), st.integers(2, 3)
)


def test_key_value(target: Target, long_run: bool) -> None:
    """No KV request crashes or, if rejected, has an effect, with or without alarms."""
    strategy = st.tuples(
        calls_of("KV"), st.sampled_from((*[0] * 12, int(NOSPACE), int(CORRUPT)))
    )

    def body(drawn: tuple[tuple[Rpc, bytes], int]) -> None:
        (method, raw), alarm = drawn
        if alarm:
            target.alarm(rpc.AlarmRequest.ACTIVATE, alarm)
        target.fuzz(method, raw)
        if alarm:
            target.disarm()
        target.clean()

    run("key_value", 1, 500, strategy, body, long_run)
    assert target.calls // 20 < target.failures < target.calls


def test_deep_transactions(target: Target, long_run: bool) -> None:
    """A transaction of any depth is applied in full or rejected."""
    txn = next(method for method in methods("KV") if method.path.endswith("/Txn"))

    def body(raw: bytes) -> None:
        target.fuzz(txn, raw)

    run("deep_transactions", 2, 60, _txns, body, long_run)
    assert 0 < target.failures < target.calls


def test_lease_maintenance_and_cluster(target: Target, long_run: bool) -> None:
    """No lease, maintenance, cluster or health request crashes or fails halfway."""
    strategy = calls_of("Lease", "Maintenance", "Cluster", "Health")

    def body(drawn: tuple[Rpc, bytes]) -> None:
        method, raw = drawn
        if target.fuzz(method, raw).ok and method.path.endswith("/MemberAdd"):
            # There is no quorum until the new member starts, which never happens.
            target.restart("--force-new-cluster")
        target.disarm()
        target.clean()

    run("lease_maintenance", 3, 400, strategy, body, long_run)
    assert target.calls // 20 < target.failures < target.calls


ADMIN, PASSWORD = "admin-of-the-test", "p"


class AuthFuzzer:
    """Sends requests as several users while they modify users and roles.

    An admin with the root role, whom no request names, prevents a lockout.
    """

    def __init__(self, target: Target) -> None:
        self.target = target
        self.on = False
        self.tokens = {"": ""}
        user = rpc.AuthUserAddRequest(name=ADMIN, password=PASSWORD)
        self.must_call("UserAdd", user, rpc.AuthUserAddResponse)

    def must_call(self, name: str, request: object, kind: type[object]) -> object:
        """Make an Auth call that must succeed."""
        return self.target.must_call(f"/etcdserverpb.Auth/{name}", request, kind)  # type: ignore[arg-type]  # any of the messages

    def fuzz(self, method: Rpc, raw: bytes, who: str) -> None:
        """Send one request as ``who``, and track any change to the auth state."""
        target = self.target
        self.ensure_admin()
        token = target.token if who == "admin" else self.tokens.get(who, "")
        outcome = target.fuzz(method, raw, token)
        if outcome.ok and method.path.endswith("/AuthEnable"):
            self.log_in()
        elif outcome.ok and method.path.endswith("/AuthDisable"):
            self.on, target.token = False, ""
        elif outcome.ok and method.path.endswith("/Authenticate"):
            response = rpc.AuthenticateResponse.FromString(outcome.messages[0])
            self.tokens["user"] = response.token

    def log_in(self) -> None:
        """Read the state as the admin, now that auth is enabled."""
        request = rpc.AuthenticateRequest(name=ADMIN, password=PASSWORD)
        path = "/etcdserverpb.Auth/Authenticate"
        outcome = self.target.call(path, request.SerializeToString())
        assert outcome.ok, outcome
        response = rpc.AuthenticateResponse.FromString(outcome.messages[0])
        self.on, self.target.token = True, response.token

    def ensure_admin(self) -> None:
        """While auth is off, make sure that the admin has the root role."""
        if self.on:
            return
        roles = self.must_call(
            "RoleList", rpc.AuthRoleListRequest(), rpc.AuthRoleListResponse
        )
        assert isinstance(roles, rpc.AuthRoleListResponse)
        if "root" not in roles.roles:
            role = rpc.AuthRoleAddRequest(name="root")
            self.must_call("RoleAdd", role, rpc.AuthRoleAddResponse)
        # Without a root user, random requests would almost never enable auth.
        root = rpc.AuthUserAddRequest(name="root", password=PASSWORD)
        self.target.call("/etcdserverpb.Auth/UserAdd", root.SerializeToString())
        for name in (ADMIN, "root"):
            grant = rpc.AuthUserGrantRoleRequest(user=name, role="root")
            raw = grant.SerializeToString()
            self.target.call("/etcdserverpb.Auth/UserGrantRole", raw)


def test_auth(target: Target, long_run: bool) -> None:
    """No request by any user crashes or fails halfway, with auth on or off."""
    fuzzer = AuthFuzzer(target)
    strategy = st.tuples(
        st.one_of(calls_of("Auth"), calls_of("Auth"), calls_of("KV", "Lease")),
        st.sampled_from(("admin", "admin", "user", "")),
    )
    was_on = 0

    def body(drawn: tuple[tuple[Rpc, bytes], str]) -> None:
        nonlocal was_on
        (method, raw), who = drawn
        fuzzer.fuzz(method, raw, who)
        was_on += fuzzer.on

    run("auth", 4, 400, strategy, body, long_run)
    assert was_on, "auth was never on"
    if fuzzer.on:
        raw = rpc.AuthDisableRequest().SerializeToString()
        assert target.call("/etcdserverpb.Auth/AuthDisable", raw, target.token).ok
        target.token = ""


def test_unknown_enum_values(target: Target) -> None:
    """Unknown enum values are rejected with a reason, or ignored as in etcd."""
    outcomes = {}
    for number in (-1, 6, 99, 2**31 - 1):
        for method in methods():
            for field in method.request.DESCRIPTOR.fields:
                if field.enum_type is not None:
                    raw = length_field(1, b"k") if field.number != 1 else b""
                    raw += number_field(field.number, number)
                    outcomes[method.path, field.name] = target.fuzz(method, raw)
    assert len(outcomes) >= 5
    # Listing alarms of an unknown type succeeds with an empty list.
    accepted = {name for name, outcome in outcomes.items() if outcome.ok}
    assert accepted == {("/etcdserverpb.Maintenance/Alarm", "alarm")}, outcomes
