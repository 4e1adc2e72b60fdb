"""The store's keyspaces and key layouts.

Each value is stored once. CURRENT holds each key's newest row. REPLACED holds the row
that a change replaced, until that change is compacted. CHANGES records the order in
which keys changed. See docs/design/mvcc.md.

Invariants:

1. Every key layout sorts in the order in which the store scans it, as unsigned bytes.
2. Layouts are part of the data format: changing one requires a new format version.
"""

from __future__ import annotations

from struct import Struct

CURRENT = "current"
"""User key -> KeyValue. Live keys as of the newest flushed revision."""
CHANGES = "changes"
"""Revision + user key (for a put) or revision + sub revision (for a deletion) -> an
encoded ``changes.Change``."""
REPLACED = "replaced"
"""Revision + user key -> the KeyValue that the change at this revision replaced."""
VERSIONS = "versions"
"""Escaped key + terminator + 8-byte main revision -> empty. A sparse index of each
key's changes."""
LEASE_KEY = "lease_key"
"""8-byte lease ID + key -> empty."""
META = "meta"
"""A single row that describes the state of the other keyspaces."""
LEASE = "lease"
"""8-byte lease ID -> leasepb.Lease."""
ALARM = "alarm"
AUTH = "auth"
CLUSTER = "cluster"

SYSTEM_KEYSPACES: tuple[str, ...] = (LEASE, ALARM, AUTH, CLUSTER)
"""Small keyspaces owned by other components; see ``SystemTables``."""

FORMAT_1_LOG = "log"
FORMAT_1_INDEX = "index"
"""Keyspaces of data format 1, which ``migrations`` empties for the two uses below."""

SUPERSEDED = FORMAT_1_LOG
"""Changes overwritten by a later change to the same key in the same revision, keyed as
in etcd (``log_key``). Only etcd members accept such transactions."""
PARKED = FORMAT_1_INDEX
"""User key -> a ``parked.Mark``, if the key's row in CURRENT is a deleted one."""

KEYSPACES: tuple[str, ...] = (
    CURRENT,
    CHANGES,
    REPLACED,
    VERSIONS,
    LEASE_KEY,
    META,
    *SYSTEM_KEYSPACES,
    FORMAT_1_LOG,
    FORMAT_1_INDEX,
)
ROW_KEYSPACES: tuple[str, ...] = tuple(name for name in KEYSPACES if name != META)
"""The keyspaces that META describes."""

_TERMINATOR = b"\x00\x00"
_ESCAPED_ZERO = b"\x00\xff"
_LOG_KEY = Struct(">QcQ")
_SIGN = 1 << 63
_LENGTHS = [bytes((size,)) for size in range(10)]
_SUBS = [b"_" + sub.to_bytes(8, "big") for sub in range(1024)]


def revision_prefix(main: int, deleted: bool) -> bytes:
    """Return the CHANGES prefix for a revision's puts or deletions.

    This is a minimal, length-prefixed encoding that preserves numeric order. A
    revision's puts sort before its deletions.
    """
    number = main << 1 | deleted
    size = number.bit_length() + 7 >> 3
    return _LENGTHS[size] + number.to_bytes(size, "big")


def put_key(main: int, key: bytes) -> bytes:
    """Return the row key of a put in CHANGES, and of any replaced row in REPLACED."""
    return revision_prefix(main, False) + key


def user_key(row_key: bytes) -> bytes:
    """Return the key in a result of ``put_key``."""
    return row_key[1 + row_key[0] :]


def deletion_key(main: int, sub: int) -> bytes:
    """Return the row key of a deletion in CHANGES.

    It includes the sub revision, so a large deletion can be paged through in order.
    """
    return revision_prefix(main, True) + sub.to_bytes(8, "big")


def log_suffix(sub: int, deleted: bool) -> bytes:
    """Return the part of an etcd row key that follows the main revision."""
    suffix = _SUBS[sub] if sub < 1024 else b"_" + sub.to_bytes(8, "big")
    return suffix + b"t" if deleted else suffix


def log_key(main: int, sub: int, deleted: bool) -> bytes:
    """Return a change's row key in etcd's ``key`` bucket, which HashKV covers."""
    return main.to_bytes(8, "big") + log_suffix(sub, deleted)


def split_log_key(key: bytes) -> tuple[int, int, bool]:
    """Return (main, sub, is_tombstone)."""
    main, _, sub = _LOG_KEY.unpack_from(key)
    return main, sub, len(key) == 18


def version_bound(key: bytes) -> bytes:
    """Return the VERSIONS bound that separates ``key`` from all smaller keys.

    A zero byte becomes ``00 ff``, so the terminator ``00 00`` sorts before any longer
    key with the same prefix.
    """
    return key.replace(b"\x00", _ESCAPED_ZERO)


def version_key(key: bytes, main: int) -> bytes:
    """Return the VERSIONS row key for a change to ``key`` at a main revision."""
    return key.replace(b"\x00", _ESCAPED_ZERO) + _TERMINATOR + main.to_bytes(8, "big")


def split_version_key(row_key: bytes) -> tuple[bytes, int]:
    """The inverse of ``version_key``."""
    key = row_key[:-10].replace(_ESCAPED_ZERO, b"\x00")
    return key, int.from_bytes(row_key[-8:], "big")


def lease_key_prefix(lease: int) -> bytes:
    """Encode a signed lease ID as eight bytes, preserving numeric order."""
    return (lease + _SIGN).to_bytes(8, "big")


def lease_key_bounds(lease: int) -> tuple[bytes, bytes | None]:
    """Return the LEASE_KEY range that holds a lease's keys."""
    next_id = lease + _SIGN + 1
    hi = next_id.to_bytes(8, "big") if next_id < 1 << 64 else None
    return lease_key_prefix(lease), hi


def decode_lease_prefix(prefix: bytes) -> int:
    """The inverse of ``lease_key_prefix``; bytes after the first eight are ignored."""
    return int.from_bytes(prefix[:8], "big") - _SIGN
