"""Registers the ``ldapauth`` authenticator."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import AuthenticatorPlugin, hookimpl
from revstore.interfaces.authenticator import Authenticator
from revstore_ldapauth.declarations import Options


def make(options: Options) -> Authenticator:
    # Import here, so that listing plugins is fast and needs no driver.
    from revstore_ldapauth.authenticator import LdapAuthenticator

    return LdapAuthenticator(options)


@hookimpl
def revstore_register_authenticator(
    register: Callable[[AuthenticatorPlugin], None],
) -> None:
    register(
        AuthenticatorPlugin(
            name="ldapauth",
            summary="Passwords from an LDAP directory.",
            options=Options,
            factory=make,
            api_version=2,
        )
    )
