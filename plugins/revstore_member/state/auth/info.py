"""The identity attached to a request."""

from __future__ import annotations

import msgspec


class AuthInfo(msgspec.Struct, frozen=True, gc=False):
    """A username, and the auth revision at which it was verified."""

    username: str
    revision: int
