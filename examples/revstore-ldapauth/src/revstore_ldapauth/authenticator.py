"""Searches the directory for the caller's account, and then binds as that account.

Each login has a connection of its own, so threads share nothing.
"""

from __future__ import annotations

import ssl
from contextlib import suppress
from typing import Any

import ldap3
from ldap3.core.exceptions import (
    LDAPException,
    LDAPInvalidCredentialsResult,
    LDAPNoSuchAttributeResult,
)
from ldap3.utils.conv import escape_bytes

from revstore.errors import ConfigError, Unavailable
from revstore.interfaces.authenticator import Authenticator, Identity
from revstore_ldapauth.declarations import Options


class VerifiedTls(ldap3.Tls):  # type: ignore[misc]  # ldap3 has no types
    """Python's default checks of a certificate. ldap3's default is to check nothing."""

    def __init__(self, ca_file: str) -> None:
        super().__init__()
        self._context = ssl.create_default_context(cafile=ca_file or None)

    def wrap_socket(self, connection: Any, do_handshake: bool = False) -> None:
        connection.socket = self._context.wrap_socket(
            connection.socket, server_hostname=connection.server.host
        )


class LdapAuthenticator(Authenticator):
    def __init__(self, options: Options) -> None:
        if not options.url.startswith(("ldap://", "ldaps://")) or not options.base_dn:
            raise ConfigError(
                "ldapauth needs the options url (ldaps://HOST) and base_dn"
            )
        if "{name}" not in options.filter or not options.filter.startswith("("):
            raise ConfigError(
                "ldapauth needs a filter in parentheses with {name}, as in (uid={name})"
            )
        if bool(options.search_dn) != bool(options.search_password):
            raise ConfigError("ldapauth needs both search_dn and search_password")
        self._options = options
        try:
            self._tls = VerifiedTls(options.ca_file)
            self._make_connection()  # This checks the URL, and does not connect.
        except (LDAPException, OSError) as error:
            raise ConfigError(
                f"ldapauth has a wrong url or ca_file: {error}"
            ) from error

    def authenticate(self, name: str, password: str) -> Identity | None:
        connection = self._make_connection()
        try:
            connection.open()
            if not connection.server.ssl and not self._options.unsafe_no_tls:
                self._require(connection.start_tls(), "StartTLS")
            self._require(connection.bind(), "the bind for the search")
            identity = self._find(connection, name)
            if identity and self._accepts(connection, identity.name, password):
                return identity
            return None
        except (LDAPException, OSError) as error:
            raise Unavailable(f"{self._options.url}: {error}") from error
        finally:
            with suppress(LDAPException, OSError):
                connection.unbind()
            if connection.socket:
                connection.socket.close()  # ldap3 leaves it open after a failure.

    def _make_connection(self) -> Any:
        options = self._options
        server = ldap3.Server(
            options.url.removesuffix("/"),
            tls=self._tls,
            get_info=ldap3.NONE,
            connect_timeout=options.timeout_s,
        )
        return ldap3.Connection(
            server,
            user=options.search_dn or None,
            password=options.search_password.encode() or None,
            receive_timeout=options.timeout_s,
            raise_exceptions=True,
            auto_referrals=False,  # A referral would get the password too.
            check_names=False,
        )

    def _require(self, has_succeeded: bool, step: str) -> None:
        if not has_succeeded:
            raise Unavailable(f"{self._options.url}: {step} has failed")

    def _find(self, connection: Any, name: str) -> Identity | None:
        """Return the identity of the only account with this name, if it has a user."""
        options = self._options
        # With every byte escaped, no name is a wildcard or a part of the filter.
        query = options.filter.replace("{name}", escape_bytes(name.encode()))
        connection.search(options.base_dn, query, attributes=[options.user_attribute])
        if self._outcome(connection, "success", "sizeLimitExceeded") != "success":
            return None  # There are more accounts than the directory has sent.
        accounts = [r for r in connection.response if r["type"] == "searchResEntry"]
        if len(accounts) != 1:
            return None
        # Both come from the directory, which may have ignored the name's letter case.
        dn = accounts[0]["dn"]
        users = accounts[0]["raw_attributes"].get(options.user_attribute) or []
        for user, group in options.groups.items():
            if self._is_member(connection, dn, group):
                return Identity(user=user, name=dn)
        if options.groups or len(users) != 1:
            return None
        return Identity(user=users[0].decode(), name=dn)

    def _is_member(self, connection: Any, dn: str, group: str) -> bool:
        try:
            connection.compare(group, "member", dn.encode())
        except LDAPNoSuchAttributeResult:
            return False  # The group is empty.
        return self._outcome(connection, "compareTrue", "compareFalse") == "compareTrue"

    def _outcome(self, connection: Any, *expected: str) -> str:
        """ldap3 raises nothing for a referral, or for a search that was cut short."""
        outcome: str = connection.result["description"]
        if outcome not in expected:
            raise Unavailable(
                f"{self._options.url}: the directory's answer is {outcome}"
            )
        return outcome

    def _accepts(self, connection: Any, dn: str, password: str) -> bool:
        connection.authentication = ldap3.SIMPLE
        connection.user = dn
        # ldap3 drops invisible characters from a str. That could leave no password,
        # which some directories accept as an anonymous login.
        connection.password = password.encode()
        try:
            return bool(connection.bind())
        except LDAPInvalidCredentialsResult:
            return False
