"""Checks of an authenticator whose service is down, and of what it reveals.

An outage is simulated in Python's ``socket``, which a C library does not use.
"""

from __future__ import annotations

import errno
import logging
import socket
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from io import StringIO
from unittest.mock import patch

from revstore.errors import Unavailable
from revstore.interfaces.authenticator import Authenticator
from revstore_conformance.authenticator.harness import AuthenticatorHarness
from revstore_conformance.failures import ClauseError, Unsupported

MARKED_PASSWORD = "marked-password-4711"


def check_starts_without_its_service(harness: AuthenticatorHarness) -> None:
    """A-05: the factory succeeds while every connection is refused."""
    harness.make()  # A mistake in the options is no fault of the plugin's.
    with _refusing_connections():
        try:
            harness.make()
        except Exception as error:
            found = f"the factory raised {type(error).__name__}: {error}"
            raise ClauseError(found, "an Authenticator") from error


def check_outage(harness: AuthenticatorHarness) -> None:
    """A-05: a login raises Unavailable while every connection is refused."""
    answer, _ = _log_in_during_outage(harness)
    if not isinstance(answer, Unavailable):
        verb = "raised" if isinstance(answer, Exception) else "returned"
        raise ClauseError(f"the login {verb} {type(answer).__name__}", "Unavailable")


def check_connections_have_timeouts(harness: AuthenticatorHarness) -> None:
    """A-06: every connection is opened with a timeout."""
    _, timeouts = _log_in_during_outage(harness)
    if None in timeouts:
        raise ClauseError("a socket connected without a timeout", "a few seconds")


def check_password_stays_secret(harness: AuthenticatorHarness) -> None:
    """A-07: the password is in no identity, error, log record or output."""
    name, password = harness.account()
    with _capturing_output() as output:
        authenticator = harness.make()
        identity = harness.log_in(authenticator)
        answers = [_try(authenticator, name, MARKED_PASSWORD)]
        with _refusing_connections():
            answers.append(_try(authenticator, name, MARKED_PASSWORD))
    places = {"an error": repr(answers), "a log or the output": output.getvalue()}
    for place, text in places.items():
        if MARKED_PASSWORD in text:
            raise ClauseError(f"the password is in {place}")
    # A short password, or one that repeats the name, may be there by chance.
    is_distinct = len(password) >= 8 and password not in name
    places = {"the identity": f"{identity}", "a log or the output": output.getvalue()}
    for place, text in places.items():
        if is_distinct and password in text:
            raise ClauseError(f"the password is in {place}")


def _log_in_during_outage(
    harness: AuthenticatorHarness,
) -> tuple[object, list[float | None]]:
    """Return the answer, and the timeout of each socket that tried to connect."""
    account = harness.account()
    with _refusing_connections() as timeouts:
        # A new one, which cannot have an open connection.
        answer = _try(harness.make(), *account)
    if not timeouts:
        raise Unsupported("it opens no connection with Python's socket module")
    return answer, timeouts


def _try(authenticator: Authenticator, name: str, password: str) -> object:
    try:
        return authenticator.authenticate(name, password)
    except Exception as error:
        return error


@contextmanager
def _refusing_connections() -> Iterator[list[float | None]]:
    timeouts: list[float | None] = []

    def connect_ex(sock: socket.socket, address: object) -> int:
        timeouts.append(sock.gettimeout())
        return errno.ECONNREFUSED

    def connect(sock: socket.socket, address: object) -> None:
        raise ConnectionRefusedError(connect_ex(sock, address), "Connection refused")

    with patch.multiple(socket.socket, connect=connect, connect_ex=connect_ex):
        yield timeouts


@contextmanager
def _capturing_output() -> Iterator[StringIO]:
    """Collect what is printed, and what is logged at any level."""
    output, root = StringIO(), logging.getLogger()
    handler, level = logging.StreamHandler(output), root.level
    # The attributes include the fields of revstore's own loggers.
    handler.addFilter(lambda record: output.write(f"{vars(record)}") > 0)
    root.addHandler(handler)
    root.setLevel(logging.DEBUG)
    try:
        with redirect_stdout(output), redirect_stderr(output):
            yield output
    finally:
        root.setLevel(level)
        root.removeHandler(handler)
