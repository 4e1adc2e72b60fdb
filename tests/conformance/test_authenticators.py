"""The checks pass a correct authenticator, and each catches a planted fault."""

from __future__ import annotations

import socket

import pytest

from revstore_conformance.authenticator.harness import VARIABLE
from revstore_conformance.checks import run_check
from revstore_conformance.harness import Subject, load_suite, short_name
from revstore_conformance.verdict import Verdict

MODULE = "tests.conformance.faulty.authenticators"
CHECKS = [short_name(check) for check in load_suite("authenticator").CHECKS]
FAULTS = {
    "ReturnsTheUser": ("right_password", "A-01"),
    "ReturnsBytes": ("right_password", "A-01"),
    "NumbersItsLogins": ("right_password", "A-01"),
    "CachesByName": ("wrong_password", "A-02"),
    "ComparesAPrefix": ("wrong_password", "A-02"),
    "IgnoresTheName": ("unknown_name", "A-02"),
    "NameIsAPattern": ("names_are_text", "A-03"),
    "PasswordIsAPattern": ("passwords_are_text", "A-03"),
    "NeedsAscii": ("passwords_are_text", "A-03"),
    "SharesItsAnswer": ("threads", "A-04"),
    "ConnectsAtOnce": ("starts_without_its_service", "A-05"),
    "CallsAnOutageAWrongPassword": ("outage", "A-05"),
    "LetsEveryoneInDuringAnOutage": ("outage", "A-05"),
    "RaisesItsDriversError": ("outage", "A-05"),
    "WaitsForever": ("connections_have_timeouts", "A-06"),
    "QuotesThePassword": ("password_stays_secret", "A-07"),
    "LogsThePassword": ("password_stays_secret", "A-07"),
    "NamesThePassword": ("password_stays_secret", "A-07"),
}


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Return a function that runs one check on one class."""
    monkeypatch.setenv(VARIABLE, "alice:her-password")
    with socket.create_server(("127.0.0.1", 0), backlog=128) as service:

        def run(name, check):
            options = {"port": service.getsockname()[1]}
            subject = Subject(
                kind="authenticator",
                module=MODULE,
                name=name,
                options=options,
                quick=True,
            )
            with subject.harness(tmp_path) as harness:
                return run_check(subject.checks()[check], harness)

        yield run


@pytest.mark.parametrize("check", CHECKS)
def test_correct_authenticator_passes(run, check):
    """So each fault below fails for its one change."""
    outcome = run("Correct", check)
    assert outcome.verdict is Verdict.PASS, outcome


@pytest.mark.parametrize("name", FAULTS)
def test_fault_is_caught(run, name):
    """The report names the clause, and does not show the account's password."""
    check, clause = FAULTS[name]
    outcome = run(name, check)
    assert (outcome.verdict, outcome.clauses[0]) == (Verdict.FAIL, clause)
    assert "her-password" not in repr(outcome)


def test_every_check_has_a_fault():
    """A new check needs a new faulty class."""
    assert {check for check, _ in FAULTS.values()} == set(CHECKS)


def test_unseen_outage_is_not_a_pass(run):
    """The plugin may have no service, or a driver that the suite cannot see."""
    assert run("WithoutService", "outage").verdict is Verdict.UNSUPPORTED


def test_checks_need_an_account(run, monkeypatch):
    """Without one, an authenticator that refuses everyone would pass."""
    monkeypatch.delenv(VARIABLE)
    outcome = run("Correct", "wrong_password")
    assert outcome.verdict is Verdict.NOT_RUN
    assert VARIABLE in outcome.reason


@pytest.mark.parametrize("check", CHECKS)
def test_missing_option_is_not_a_failure(run, check):
    """The report says what to pass."""
    outcome = run("NeedsAnOption", check)
    assert outcome.verdict is Verdict.NOT_RUN
    assert "it needs a url" in outcome.reason
