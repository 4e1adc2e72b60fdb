"""bcrypt password hashes, in etcd's format.

Hashing takes about 60 ms at cost 10, so it must not run on the loop. The salt is
random, so the member that receives a request hashes the password and replicates the
hash. Never put passwords or hashes in log or error messages.

bcrypt and hashlib load native libraries that a store without users does not need, so
they are imported where they are used.
"""

from __future__ import annotations

import base64
import os
import re

from revstore import errors

COST_MIN = 4
COST_MAX = 31
COST_DEFAULT = 10
PROBED_COST_MAX = 14
"""Trying a password takes a second at this cost, and doubles with each further step."""

PASSWORD_BYTES_MAX = 72
"""bcrypt ignores anything beyond this, so longer new passwords are rejected."""

_GROUP_KEY = os.urandom(16)
_HASH = rb"\$2[abxy]\$(\d\d)\$[./A-Za-z0-9]{53}"
_BASE64 = re.compile(r"[A-Za-z0-9+/]*={0,2}")


def hash_password(password: str, cost: int) -> bytes:
    import bcrypt

    return bcrypt.hashpw(password.encode(), bcrypt.gensalt(cost, prefix=b"2a"))


def is_empty(password: str) -> bool:
    """Return whether bcrypt treats a password like the empty one.

    It repeats the password with a NUL byte after it, so NUL bytes alone add nothing.
    """
    return not password.encode()[:PASSWORD_BYTES_MAX].strip(b"\0")


def is_hash_of_empty(hashed: bytes) -> bool:
    """Return whether a hash is known to be that of the empty password."""
    match = re.fullmatch(_HASH, hashed)
    is_affordable = match is not None and int(match[1]) <= PROBED_COST_MAX
    return is_affordable and verify_password("", hashed)


def verify_password(password: str, hashed: bytes) -> bool:
    """Check a password against a hash. An invalid hash matches nothing."""
    import bcrypt

    truncated = password.encode()[:PASSWORD_BYTES_MAX]
    return is_hash(hashed) and bcrypt.checkpw(truncated, hashed)


def group_of(user: str, password: str) -> int:
    """Return one of 256 groups, so that logins with different passwords take turns.

    A client can tell from its wait whether it shares a group with others. So the groups
    are secret, and too few to confirm a guess at what those others have sent.
    """
    from hashlib import blake2b

    text = user.encode() + b"\0" + password.encode()[:PASSWORD_BYTES_MAX]
    return blake2b(text, key=_GROUP_KEY, digest_size=1).digest()[0]


def is_hash(hashed: bytes) -> bool:
    """Return whether these bytes are a bcrypt hash with a supported cost."""
    match = re.fullmatch(_HASH, hashed)
    return match is not None and COST_MIN <= int(match[1]) <= COST_MAX


def decoy_hash(cost: int) -> bytes:
    """Return a dummy hash to check for unknown users, to prevent timing attacks."""
    return b"$2a$%02d$" % cost + b"." * 53


def to_wire(hashed: bytes) -> str:
    """Encode a hash for a request's ``hashedPassword`` field."""
    return base64.b64encode(hashed).decode()


def require_hash(text: str) -> bytes:
    """Decode a ``hashedPassword`` field. Raises: ApiError unless it holds a hash."""
    try:
        hashed = base64.b64decode(text, validate=True)
    except ValueError:
        hashed = b""
    if not is_hash(hashed):
        raise errors.INVALID_AUTH_MGMT.fresh()
    return hashed


def from_entry(password: str, text: str, seed: str) -> bytes:
    """Return what etcd stores for an entry's ``password`` and ``hashedPassword``.

    The result need not be a hash. Raises: ApiError.
    """
    if password and not text:
        return _hash_logged_password(password.encode(), seed)
    # Go's decoder skips line breaks, and insists on exact padding.
    text = text.replace("\r", "").replace("\n", "")
    if len(text) % 4 or not _BASE64.fullmatch(text):
        raise errors.NO_PASSWORD_USER.fresh()
    return base64.b64decode(text)


def _hash_logged_password(password: bytes, seed: str) -> bytes:
    """Hash a password from etcd 3.4's log, with the same salt on every member."""
    from hashlib import sha256

    import bcrypt

    if len(password) > PASSWORD_BYTES_MAX:
        raise errors.NO_PASSWORD_USER.fresh()
    # A salt has 22 characters, and the last one has only two free bits.
    salt = sha256(seed.encode()).hexdigest()[:21] + "."
    return bcrypt.hashpw(password, f"$2a${COST_DEFAULT}${salt}".encode())
