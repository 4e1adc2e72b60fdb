"""The options of the ``ldapauth`` authenticator."""

from __future__ import annotations

from typing import Annotated

import msgspec

from revstore.plugin import Secret


class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    url: str = ""
    """``ldaps://HOST``, or ``ldap://HOST``, which uses StartTLS."""
    ca_file: str = ""
    """The CAs that may sign the directory's certificate; by default, the system's."""
    unsafe_no_tls: bool = False
    """Send passwords to an ``ldap://`` URL in plain text."""
    base_dn: str = ""
    """The accounts are below this entry."""
    filter: str = "(uid={name})"
    """Finds the one account for the name that a caller gives."""
    search_dn: str = ""
    """The account that searches; by default, the search is anonymous."""
    search_password: Secret = ""
    user_attribute: str = "uid"
    """The account's attribute that names its revstore user, unless there are groups."""
    groups: dict[str, str] = {}
    """Revstore users, each with the DN of the group whose members act as that user.

    The first match counts, and an account in none of the groups is refused.
    """
    timeout_s: Annotated[int, msgspec.Meta(ge=1)] = 2
