"""bcrypt password hashes, in etcd's format.

Hashing takes about 60 ms at cost 10, so it must not run on the loop. The salt is
random, so the member that receives a request hashes the password and replicates the
hash. Never put passwords or hashes in log or error messages.
"""

from __future__ import annotations

import base64
import re

import bcrypt

COST_MIN = 4
COST_MAX = 31
COST_DEFAULT = 10

PASSWORD_BYTES_MAX = 72
"""bcrypt ignores anything beyond this, so longer new passwords are rejected."""

_HASH = re.compile(rb"\$2[abxy]\$(\d\d)\$[./A-Za-z0-9]{53}")


def hash_password(password: str, cost: int) -> bytes:
    return bcrypt.hashpw(password.encode(), bcrypt.gensalt(cost, prefix=b"2a"))


def verify_password(password: str, hashed: bytes) -> bool:
    """Check a password against a hash. An invalid hash matches nothing."""
    truncated = password.encode()[:PASSWORD_BYTES_MAX]
    return is_hash(hashed) and bcrypt.checkpw(truncated, hashed)


def is_hash(hashed: bytes) -> bool:
    """Return whether these bytes are a bcrypt hash with a supported cost."""
    match = _HASH.fullmatch(hashed)
    return match is not None and COST_MIN <= int(match[1]) <= COST_MAX


def decoy_hash(cost: int) -> bytes:
    """Return a dummy hash to check for unknown users, to prevent timing attacks."""
    return b"$2a$%02d$" % cost + b"." * 53


def to_wire(hashed: bytes) -> str:
    """Encode a hash for a request's ``hashedPassword`` field."""
    return base64.b64encode(hashed).decode()


def from_wire(text: str) -> bytes | None:
    """Decode a ``hashedPassword`` field, or return None if it is not base64."""
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:
        return None
