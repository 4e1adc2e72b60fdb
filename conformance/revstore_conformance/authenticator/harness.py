"""Gives the checks an authenticator, and an account that it accepts."""

from __future__ import annotations

import os
from typing import NamedTuple

from revstore.errors import ConfigError
from revstore.interfaces.authenticator import Authenticator, Identity
from revstore_conformance.failures import ClauseError, NotRun
from revstore_conformance.harness import PluginUnderTest

VARIABLE = "CONFORMANCE_LOGIN"
"""``NAME:PASSWORD``. With the prefix ``REVSTORE_``, servers would take it for a setting."""


class Account(NamedTuple):
    name: str
    password: str


class AuthenticatorHarness(PluginUnderTest):
    hang_clause = "A-06"
    call_timeout_s_min = 15.0
    """Many services slow down after a wrong password."""

    def account(self) -> Account:
        """Return the test account. Raises: NotRun."""
        name, _, password = os.environ.get(VARIABLE, "").partition(":")
        if not name or not password:
            raise NotRun(
                f"set {VARIABLE}=NAME:PASSWORD to a test account that it accepts"
            )
        return Account(name, password)

    def make(self) -> Authenticator:
        # Not ``instantiate``, whose record of the calls would put passwords in reports.
        try:
            authenticator = self.plugin.factory(self.plugin_options())
        except ConfigError as error:
            raise NotRun(f"{error}; pass it with --option") from error
        if not isinstance(authenticator, Authenticator):
            found = f"the factory returned a {type(authenticator).__name__}"
            raise ClauseError(found, "an Authenticator")
        return authenticator

    def log_in(self, authenticator: Authenticator) -> Identity:
        """Return the test account's identity, without which a refusal proves nothing."""
        answer: object = authenticator.authenticate(*self.account())
        if not isinstance(answer, Identity):
            found = f"the login in {VARIABLE} got a {type(answer).__name__}"
            raise ClauseError(found, "an Identity", "A-01")
        return answer
