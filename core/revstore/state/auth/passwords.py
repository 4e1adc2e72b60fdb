"""Password hashes: bcrypt, in etcd's format.

Invariants:

1. Hashing takes tens of milliseconds, so these functions must not run on the loop.
2. Passwords and hashes must not appear in logs or error messages.
3. A replicated request contains the hash in base64 (etcd's ``hashedPassword``). The
   member that receives the request computes it, because the salt is random.
"""

from __future__ import annotations

import base64
import binascii
import re

import bcrypt

from revstore.errors import ConfigError

COST_MIN = 4
COST_MAX = 31
COST_DEFAULT = 10

PASSWORD_BYTES_MAX = 72
"""Number of bytes that bcrypt uses; longer new passwords are rejected."""

_HASH = re.compile(rb"\$2[abxy]\$(\d\d)\$[./A-Za-z0-9]{53}")


def check_cost(cost: int) -> int:
    """Return the cost if bcrypt supports it.

    Raises:
        ConfigError: it is outside 4..31.
    """
    if not COST_MIN <= cost <= COST_MAX:
        raise ConfigError(
            f"bcrypt cost {cost} is outside {COST_MIN}..{COST_MAX}; "
            f"use {COST_DEFAULT} unless there is a reason"
        )
    return cost


def hash_password(password: str, cost: int) -> bytes:
    """Hash a password. Takes about 60 ms at cost 10, and twice as long for each step.

    Raises:
        ValueError: the password is longer than 72 bytes.
    """
    return bcrypt.hashpw(password.encode(), bcrypt.gensalt(cost, prefix=b"2a"))


def verify_password(password: str, hashed: bytes) -> bool:
    """Return whether a password matches a hash. As slow as ``hash_password``.

    An invalid hash matches no password.
    """
    if not is_hash(hashed):
        return False
    return bcrypt.checkpw(password.encode()[:PASSWORD_BYTES_MAX], hashed)


def is_hash(hashed: bytes) -> bool:
    """Return whether these bytes are a bcrypt hash with a supported cost."""
    match = _HASH.fullmatch(hashed)
    return match is not None and COST_MIN <= int(match[1]) <= COST_MAX


def decoy_hash(cost: int) -> bytes:
    """Return a hash that matches no password. Verifying it for unknown users takes the
    same time as for known ones."""
    return b"$2a$%02d$" % cost + b"." * 53


def to_wire(hashed: bytes) -> str:
    """Encode a hash for a request."""
    return base64.b64encode(hashed).decode()


def from_wire(text: str) -> bytes | None:
    """Decode a request's hash; empty if there is none, None if it is not base64."""
    try:
        return base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError):
        return None
