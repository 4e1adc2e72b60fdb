"""etcd's "permission denied", with what was denied, for the member's log."""

from __future__ import annotations

from revstore.errors import PERMISSION_DENIED, ApiError


class DenialError(ApiError):
    """Equal to ``PERMISSION_DENIED``. A client gets only the code and the message."""

    key = b""
    """Empty if the call names no key."""
    range_end = b""
    user = ""
    """Set if the call's token may no longer name its user."""

    def fresh(self) -> DenialError:
        copy = deny(self.key, self.range_end)
        copy.user = self.user
        return copy


def deny(key: bytes = b"", range_end: bytes = b"") -> DenialError:
    """Return the error for a key or a range that a user may not access."""
    error = DenialError(PERMISSION_DENIED.code, PERMISSION_DENIED.message)
    error.key, error.range_end = key, range_end
    return error
