"""Checks of what an authenticator accepts, and what it refuses.

A failure describes a password, and never shows it.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import partial
from threading import Barrier

from revstore.interfaces.authenticator import TEXT_BYTES_MAX, Authenticator
from revstore_conformance.authenticator.harness import AuthenticatorHarness
from revstore_conformance.deadline import CallThread, note_progress
from revstore_conformance.failures import ClauseError

THREADS = 8
"""As many as a server uses."""
WRONG = "not-the-password"
SYNTAX = (
    *("*", "%", "_", ".*", "?", "\\", "\\2a", "(", ")", "'", '"', ",", ":", "/", "#"),
    *("*)(objectClass=*", "' OR '1'='1", "' --", "%s", "{0}", "{name}", "$HOME"),
    *(" ", "\u00ad", "\u00e9", "\U0001f511"),
)
"""Special in LDAP, SQL, URLs, patterns, templates and shells, or beyond ASCII."""


def check_right_password(harness: AuthenticatorHarness) -> None:
    """A-01: the right password gets the same complete identity each time."""
    authenticator = harness.make()
    identity = harness.log_in(authenticator)
    for field in ("user", "name"):
        text = getattr(identity, field)
        if not isinstance(text, str) or not 0 < len(text.encode()) <= TEXT_BYTES_MAX:
            raise ClauseError(f"Identity.{field} is {text!r:.100}", "a short str")
    for instance in (authenticator, harness.make()):
        if (other := harness.log_in(instance)) != identity:
            raise ClauseError(f"a later login got {other}", f"{identity}")


def check_wrong_password(harness: AuthenticatorHarness) -> None:
    """A-02: a wrong password is refused, before and after the right one."""
    name, password = harness.account()
    authenticator = harness.make()
    wrong = {
        "another password": WRONG,
        "the password without its last character": password[:-1],
        "the password and one more character": f"{password}x",
        "the password in other letter case": password.swapcase(),
    }
    for description, text in wrong.items():
        if text not in ("", password):
            _require_refusal(authenticator, name, text, description)
            harness.log_in(authenticator)


def check_unknown_name(harness: AuthenticatorHarness) -> None:
    """A-02: an unknown name is refused, even with another account's password."""
    name, password = harness.account()
    authenticator = harness.make()
    harness.log_in(authenticator)
    for unknown in ("no-such-account", f"no-such-{name}"):
        _require_refusal(authenticator, unknown, password, "the account's password")


def check_names_are_text(harness: AuthenticatorHarness) -> None:
    """A-03: a name with a wildcard or a quote matches no other account."""
    name, password = harness.account()
    authenticator = harness.make()
    harness.log_in(authenticator)
    for odd in _odd_names(name):
        _require_refusal(authenticator, odd, password, "the account's password")


def check_passwords_are_text(harness: AuthenticatorHarness) -> None:
    """A-03: a password with a wildcard or a quote is just a wrong password."""
    name, _ = harness.account()
    authenticator = harness.make()
    for odd in (*SYNTAX, "x" * TEXT_BYTES_MAX):
        # This also resets a count of failures, which could lock the account.
        harness.log_in(authenticator)
        _require_refusal(authenticator, name, odd, f"the password {odd[:30]!r}")


def check_threads(harness: AuthenticatorHarness) -> None:
    """A-04: logins at the same time each get their own answer."""
    name, password = harness.account()
    authenticator = harness.make()
    identity = harness.log_in(authenticator)
    logins = [(name, password), (name, WRONG), (name, password), ("nobody", password)]
    barrier = Barrier(THREADS)

    def is_right(number: int) -> bool:
        login = logins[number % len(logins)]
        barrier.wait()
        expected = identity if login == (name, password) else None
        return authenticator.authenticate(*login) == expected

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        for _ in range(harness.scaled(30)):
            threads = [CallThread(partial(is_right, n)) for n in range(THREADS)]
            answers = [thread.result() for thread in threads]
            if not all(answers):
                found = f"{answers.count(False)} of {THREADS} logins got a wrong answer"
                raise ClauseError(found, "the answers that they get one at a time")
            note_progress()
    finally:
        sys.setswitchinterval(interval)


def _odd_names(name: str) -> Iterator[str]:
    for text in SYNTAX:
        yield text
        # A service may ignore spaces and invisible characters, or accents.
        if text.strip(" \u00ad\u00e9") and name != name[:-1] + text:
            yield name[:-1] + text
            yield name + text
    yield f"{name[:-1]}\\{ord(name[-1]):02x}"
    yield f"{name[:-1]}%{ord(name[-1]):02x}"
    yield "x" * TEXT_BYTES_MAX


def _require_refusal(
    authenticator: Authenticator, name: str, password: str, description: str
) -> None:
    __tracebackhide__ = True
    login = f"the name {name[:60]!r} with {description}"
    try:
        answer = authenticator.authenticate(name, password)
    except Exception as error:
        error.add_note(f"The login was {login}.")
        raise
    if answer is not None:
        raise ClauseError(f"{login} got {type(answer).__name__}", "None")
    note_progress()
