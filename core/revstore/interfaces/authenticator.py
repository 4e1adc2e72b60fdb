"""The contract of an authenticator, which checks passwords elsewhere."""

from __future__ import annotations


class Authenticator:
    """The base class of an authenticator, which checks passwords elsewhere."""
