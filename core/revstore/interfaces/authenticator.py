"""The contract between a server and an authenticator, which checks passwords elsewhere.

A-01  For a right name and password, ``authenticate`` returns an ``Identity``, and the
      same one each time.
A-02  For an unknown name or a wrong password it returns None, even after the right one
      was used.
A-03  The name and the password are text that anyone can send. No character in them is a
      wildcard or syntax, or causes an error.
A-04  Several threads call ``authenticate`` at once.
A-05  If its service cannot be reached, ``authenticate`` raises ``Unavailable``. The
      factory succeeds all the same, so that the server starts.
A-06  Every call ends: each connection has a timeout.
A-07  The password appears in no identity, error or log.

The server never asks about a user who has a password in revstore. It also keeps back
empty names and passwords, names with control characters, and passwords with NUL.
"""

from __future__ import annotations

from abc import ABC, abstractmethod

import msgspec

TEXT_BYTES_MAX = 8192
"""The limit on a name, a password and each field of an identity, in UTF-8."""


class Identity(msgspec.Struct, frozen=True, kw_only=True):
    """A caller whose password was right."""

    user: str
    """The revstore user that the caller acts as. It must exist, and have no password."""
    name: str
    """The caller's own name in the outside service, such as an LDAP DN, for the logs."""


class Authenticator(ABC):
    """Checks passwords for one server."""

    @abstractmethod
    def authenticate(self, name: str, password: str) -> Identity | None:
        """Return the caller's identity, or None to refuse the login. It may block.

        Raises:
            Unavailable: the password cannot be checked now; the server logs the message.
        """
