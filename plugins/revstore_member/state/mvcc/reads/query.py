"""Range queries and their results."""

from __future__ import annotations

import msgspec

from revstore.proto.varint import varint
from revstore_member.state.mvcc.rows.records import messages_field

SORT_NONE, SORT_ASCEND, SORT_DESCEND = 0, 1, 2
TARGET_KEY, TARGET_VERSION, TARGET_CREATE, TARGET_MOD, TARGET_VALUE = 0, 1, 2, 3, 4
"""These values match RangeRequest.SortOrder and RangeRequest.SortTarget."""


class RangeQuery(msgspec.Struct, frozen=True, gc=False):
    """A read of a key or a key range. The fields mirror RangeRequest."""

    key: bytes
    end: bytes = b""
    """The exclusive end of the range. An empty value selects only ``key``, and a zero
    byte selects all keys >= ``key``."""
    limit: int = 0
    revision: int = 0
    order: int = 0
    target: int = 0
    keys_only: bool = False
    count_only: bool = False
    min_mod: int = 0
    max_mod: int = 0
    min_create: int = 0
    max_create: int = 0
    serializable: bool = False


class RangeResult(msgspec.Struct, frozen=True, gc=False):
    """Result of a range query; the rows are serialized KeyValue messages."""

    kvs: list[bytes]
    more: bool
    """True if there are keys beyond the limit."""
    count: int
    """Number of keys in the range, before applying the filters and limit."""
    revision: int
    """The current revision, not the requested one."""


Bounds = tuple[bytes, bytes | None]


def bounds(key: bytes, end: bytes) -> Bounds | None:
    """Convert an etcd key and range end to [lo, hi), or None if the range is empty.

    If ``hi`` is None, the range has no upper bound.
    """
    if not end:
        return key, key + b"\x00"
    if end == b"\x00":
        return key, None
    if end <= key:
        return None
    return key, end


def contains(lo: bytes, hi: bytes | None, key: bytes) -> bool:
    """Return whether a key is in the range [lo, hi)."""
    return lo <= key and (hi is None or key < hi)


def range_body(result: RangeResult) -> bytes:
    """Serialize a RangeResponse without its header."""
    return messages_field(2, result.kvs) + totals_body(result.more, result.count)


def totals_body(more: bool, count: int) -> bytes:
    """Serialize a RangeResponse's ``more`` and ``count`` fields."""
    fields = b"\x18\x01" if more else b""
    return fields + b"\x20" + varint(count) if count else fields
