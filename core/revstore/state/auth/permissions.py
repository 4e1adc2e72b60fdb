"""The key ranges that a user may read and write.

Invariants:

1. Ranges are half-open; None as an end means no upper bound. A single key ``k`` is the
   range from ``k`` to its successor ``k + NUL``.
2. A request is allowed if the union of all granted ranges covers its whole range. A
   range without an upper bound is covered only by another one.
3. The result depends only on the rows, not on a clock or the order of insertion.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable

from revstore.proto.auth_pb2 import Permission

ROOT = "root"
"""Name of the user and the role that have all permissions."""

OPEN_END = b"\0"
"""etcd's range end for all keys from the start key on."""

Range = tuple[bytes, bytes | None]


def request_range(key: bytes, range_end: bytes) -> Range:
    """Return the range for which a request needs permission.

    A request whose end is not after its key affects no keys. It needs permission for
    the key itself, so that no request is allowed without any permission.
    """
    if range_end == OPEN_END:
        return key, None
    if not range_end or range_end <= key:
        return key, key + b"\0"
    return key, range_end


def granted_range(permission: Permission) -> Range | None:
    """Return the range that a permission grants; None if it grants nothing.

    Logs of old etcd versions may contain permissions whose end is before their key.
    """
    key, end = permission.key, permission.range_end
    if end == OPEN_END:
        return key, None
    if not end:
        return key, key + b"\0"
    return (key, end) if end > key else None


def is_grantable(permission: Permission) -> bool:
    """Return whether a permission has a known type, a key and a non-empty range."""
    return (
        permission.permType in Permission.Type.values()
        and bool(permission.key)
        and granted_range(permission) is not None
    )


class RangeSet:
    """The union of ranges, stored as disjoint ranges that do not touch."""

    __slots__ = ("_ends", "_starts")

    def __init__(self, ranges: Iterable[Range] = ()) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes | None] = []
        for start, end in sorted(ranges, key=lambda item: item[0]):
            self._append(start, end)

    def _append(self, start: bytes, end: bytes | None) -> None:
        if self._ends:
            last = self._ends[-1]
            if last is None:
                return
            if start <= last:
                if end is None or end > last:
                    self._ends[-1] = end
                return
        self._starts.append(start)
        self._ends.append(end)

    def covers(self, start: bytes, end: bytes | None) -> bool:
        """Return whether the union contains the whole range, which is not empty."""
        position = bisect_right(self._starts, start) - 1
        if position < 0:
            return False
        last = self._ends[position]
        return last is None or (end is not None and end <= last)

    def covers_key(self, key: bytes) -> bool:
        """Return whether the union contains a key."""
        position = bisect_right(self._starts, key) - 1
        if position < 0:
            return False
        last = self._ends[position]
        return last is None or key < last


class UserPermissions:
    """All permissions of one user."""

    __slots__ = ("is_root", "read", "write")

    def __init__(self, is_root: bool, permissions: Iterable[Permission]) -> None:
        read: list[Range] = []
        write: list[Range] = []
        for permission in permissions:
            span = granted_range(permission)
            if span is None:
                continue
            if permission.permType in (Permission.READ, Permission.READWRITE):
                read.append(span)
            if permission.permType in (Permission.WRITE, Permission.READWRITE):
                write.append(span)
        self.is_root = is_root
        self.read = RangeSet(read)
        self.write = RangeSet(write)
