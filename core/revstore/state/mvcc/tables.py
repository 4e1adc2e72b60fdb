"""The keyspaces of the store and the layout of their keys.

Each value is stored once. CURRENT has the newest row of each key. REPLACED has the row
that a change replaced, until that change is compacted. CHANGES has the order in which
keys changed. See docs/design/mvcc.md.

Invariants:

1. Every key layout sorts in the order in which the store scans it, as unsigned bytes.
2. Layouts are part of the data format: changing one needs a new format number.
"""

from __future__ import annotations

from struct import Struct

CURRENT = "current"
"""User key -> KeyValue. Live keys as of the newest flushed revision."""
CHANGES = "changes"
"""Revision + user key (put) or revision + sub (deletion) -> see ``records.Change``."""
REPLACED = "replaced"
"""Revision + user key -> the KeyValue that the change at this revision replaced."""
VERSIONS = "versions"
"""Escaped key + terminator + 8 B main -> empty. A sparse index of a key's changes."""
LEASE_KEY = "lease_key"
"""8 B lease id + key -> empty."""
META = "meta"
"""A single row that describes the state of the other keyspaces."""
LEASE = "lease"
"""8 B lease id -> leasepb.Lease."""
ALARM = "alarm"
AUTH = "auth"
CLUSTER = "cluster"

SYSTEM_KEYSPACES: tuple[str, ...] = (LEASE, ALARM, AUTH, CLUSTER)
"""Small keyspaces of other components, accessed through ``Store.system_*``."""

FORMAT_1_LOG = "log"
FORMAT_1_INDEX = "index"
"""Keyspaces of data format 1; emptied by ``upgrade``."""

SUPERSEDED = FORMAT_1_LOG
"""Changes that were followed by another change of the same key in the same revision,
with etcd's row keys (``log_key``). Only members of an etcd cluster accept such
transactions."""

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

_TERMINATOR = b"\x00\x00"
_ESCAPED_ZERO = b"\x00\xff"
_LOG_KEY = Struct(">QcQ")
_SIGN = 1 << 63
_LENGTHS = [bytes((size,)) for size in range(10)]
_SUBS = [b"_" + sub.to_bytes(8, "big") for sub in range(1024)]


def revision_prefix(main: int, deleted: bool) -> bytes:
    """Return the prefix of a revision's puts, or of its deletions, in CHANGES.

    It is the shortest encoding that sorts like the numbers: the byte count comes first.
    The puts of a revision sort before its deletions.
    """
    number = main << 1 | deleted
    size = number.bit_length() + 7 >> 3
    return _LENGTHS[size] + number.to_bytes(size, "big")


def put_key(main: int, key: bytes) -> bytes:
    """Return the row key of a put in CHANGES, and of any replaced row in REPLACED."""
    return revision_prefix(main, False) + key


def deletion_key(main: int, sub: int) -> bytes:
    """Return the row key of a deletion in CHANGES.

    It contains the sub, so that a deletion of many keys can be read in order and in
    parts.
    """
    return revision_prefix(main, True) + sub.to_bytes(8, "big")


def log_suffix(sub: int, deleted: bool) -> bytes:
    """Return the part of a row key of etcd's log that follows the main revision."""
    suffix = _SUBS[sub] if sub < 1024 else b"_" + sub.to_bytes(8, "big")
    return suffix + b"t" if deleted else suffix


def log_key(main: int, sub: int, deleted: bool) -> bytes:
    """Return the row key of a change in etcd's bucket ``key``, which HashKV covers."""
    return main.to_bytes(8, "big") + log_suffix(sub, deleted)


def split_log_key(key: bytes) -> tuple[int, int, bool]:
    """Return main, sub and whether the row is a tombstone."""
    main, _, sub = _LOG_KEY.unpack_from(key)
    return main, sub, len(key) == 18


def version_bound(key: bytes) -> bytes:
    """Return a bound at or before all rows of ``key`` in VERSIONS, after those of
    smaller keys.

    A zero byte becomes ``00 ff``, so the terminator ``00 00`` sorts before any longer
    key with the same beginning.
    """
    return key.replace(b"\x00", _ESCAPED_ZERO)


def version_key(key: bytes, main: int) -> bytes:
    """Return the row key in VERSIONS for the change of ``key`` at a main revision."""
    return key.replace(b"\x00", _ESCAPED_ZERO) + _TERMINATOR + main.to_bytes(8, "big")


def split_version_key(row_key: bytes) -> tuple[bytes, int]:
    """The inverse of ``version_key``."""
    key = row_key[:-10].replace(_ESCAPED_ZERO, b"\x00")
    return key, int.from_bytes(row_key[-8:], "big")


def lease_key_prefix(lease: int) -> bytes:
    """Encode a signed lease id as eight bytes that sort like the number."""
    return (lease + _SIGN).to_bytes(8, "big")


def lease_key_bounds(lease: int) -> tuple[bytes, bytes | None]:
    """Return the range of LEASE_KEY with the keys of a lease."""
    next_id = lease + _SIGN + 1
    hi = next_id.to_bytes(8, "big") if next_id < 1 << 64 else None
    return lease_key_prefix(lease), hi


def decode_lease_prefix(prefix: bytes) -> int:
    """The inverse of ``lease_key_prefix``; bytes after the first eight are ignored."""
    return int.from_bytes(prefix[:8], "big") - _SIGN
