"""Fuzz every single-request method with arbitrary field values."""

from __future__ import annotations

from random import Random

import pytest

from tests.support.requests.malformed import (
    KEYS,
    RequestGenerator,
    length_field,
    nested_txn,
    number_field,
    put_txn,
)
from tests.system.fuzz.runs import run
from tests.system.fuzz.target import METHODS, Rpc, Target, methods

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3000)]

ADMIN, PASSWORD = "test-admin", "p"


def random_call(random: Random, *services: str) -> tuple[Rpc, bytes]:
    method = random.choice(methods(*services))
    return method, RequestGenerator(random).request(method.request.DESCRIPTOR)


def test_key_value(target: Target, long_run: bool) -> None:
    """KV requests never crash the server, and have no effect when rejected."""

    def body(random: Random) -> None:
        call = random_call(random, "KV")
        if alarm := random.choice([""] * 12 + ["NOSPACE", "CORRUPT"]):
            target.must_call("Alarm", action="ACTIVATE", alarm=alarm)
        target.fuzz(*call)
        if alarm:
            target.disarm()
        target.clean()

    run(body, 500, long_run)
    assert target.calls // 20 < target.failures < target.calls


def test_deep_transactions(shared_target: Target, long_run: bool) -> None:
    """A transaction of any depth is applied in full or rejected."""
    succeeded = set()

    def body(random: Random) -> None:
        innermost = random.choice([b"", *map(put_txn, KEYS)])
        raw = nested_txn(random.randint(1, 130), innermost, random.randint(2, 3))
        succeeded.add(shared_target.fuzz(METHODS["Txn"], raw).ok)

    run(body, 60, long_run)
    assert succeeded == {False, True}


@pytest.mark.long
def test_lease_maintenance_and_cluster(target: Target, long_run: bool) -> None:
    """Lease and admin calls never crash the server, and have no effect if rejected."""

    def body(random: Random) -> None:
        method, raw = random_call(random, "Lease", "Maintenance", "Cluster", "Health")
        if target.fuzz(method, raw).ok and method == METHODS["MemberAdd"]:
            # There is no quorum until the new member starts, which never happens.
            target.restart("--force-new-cluster")
            # A flag that the last start had too would be taken for a leftover.
            target.check_recovery()
        target.disarm()
        target.clean()

    run(body, 400, long_run)
    assert target.calls // 20 < target.failures < target.calls


def test_auth(target: Target, long_run: bool) -> None:
    """No user can crash the server or cause a partial update, with auth on or off."""
    # No generated request refers to this user, so we cannot lock ourselves out.
    target.must_call("UserAdd", name=ADMIN, password=PASSWORD)
    user_token, was_enabled = "", False

    def body(random: Random) -> None:
        nonlocal user_token, was_enabled
        if not target.token:
            # Without a root user, random requests would almost never enable auth.
            target.try_call("RoleAdd", name="root")
            target.try_call("UserAdd", name="root", password=PASSWORD)
            for name in (ADMIN, "root"):
                target.must_call("UserGrantRole", user=name, role="root")
        services = random.choice((["Auth"], ["Auth"], ["KV", "Lease"]))
        method, raw = random_call(random, *services)
        token = random.choice((target.token, target.token, user_token, ""))
        outcome = target.fuzz(method, raw, token)
        if outcome.ok and method == METHODS["AuthEnable"]:
            login = target.must_call("Authenticate", name=ADMIN, password=PASSWORD)
            target.token, was_enabled = login.token, True
        elif outcome.ok and method == METHODS["AuthDisable"]:
            target.token = ""
        elif outcome.ok and method == METHODS["Authenticate"]:
            user_token = method.response.FromString(outcome.messages[0]).token

    run(body, 400, long_run)
    assert was_enabled
    target.must_call("AuthDisable")
    target.token = ""


def test_unknown_enum_values(shared_target: Target) -> None:
    """Unknown enum values are rejected with a reason, or ignored as in etcd."""
    outcomes = {}
    for number in (-1, 6, 99, 2**31 - 1):
        for method in methods():
            for field in method.request.DESCRIPTOR.fields:
                if field.enum_type is not None:
                    raw = length_field(1, b"k") if field.number != 1 else b""
                    raw += number_field(field.number, number)
                    outcomes[method.path, field.name] = shared_target.fuzz(method, raw)
    assert len(outcomes) >= 5
    # Listing alarms of an unknown type succeeds with an empty list.
    accepted = {name for name, outcome in outcomes.items() if outcome.ok}
    assert accepted == {("/etcdserverpb.Maintenance/Alarm", "alarm")}, outcomes
