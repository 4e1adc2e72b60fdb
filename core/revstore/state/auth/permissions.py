"""The key ranges that a user may read and write."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable

from revstore.proto.auth_pb2 import Permission

ROOT = "root"
"""The name of both the superuser and its role."""

OPEN_END = b"\0"
"""etcd's range end for "no upper bound"."""

Range = tuple[bytes, bytes | None]
"""A half-open range; an end of None means unbounded."""


def request_range(key: bytes, range_end: bytes) -> Range:
    """Return the range that a request needs access to.

    An empty range still requires access to its start key, so that no request succeeds
    without some permission.
    """
    if range_end == OPEN_END:
        return key, None
    if not range_end or range_end <= key:
        return key, key + b"\0"
    return key, range_end


def granted_range(permission: Permission) -> Range | None:
    """Return the granted range, or None if it is empty (older etcd allowed that)."""
    key, end = permission.key, permission.range_end
    return request_range(key, end) if end in (b"", OPEN_END) or end > key else None


def is_grantable(permission: Permission) -> bool:
    """Return whether a permission has a known type, a key and a non-empty range."""
    return (
        permission.permType in Permission.Type.values()
        and bool(permission.key)
        and granted_range(permission) is not None
    )


class RangeSet:
    """A union of ranges, with overlapping and adjacent ones merged."""

    __slots__ = ("_ends", "_starts")

    def __init__(self, ranges: Iterable[Range] = ()) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes | None] = []
        for start, end in sorted(ranges, key=lambda item: item[0]):
            if not self._ends or (
                self._ends[-1] is not None and start > self._ends[-1]
            ):
                self._starts.append(start)
                self._ends.append(end)
            elif (last := self._ends[-1]) is not None:
                self._ends[-1] = None if end is None else max(last, end)

    def covers(self, start: bytes, end: bytes | None) -> bool:
        """Return whether the set fully contains a non-empty range."""
        position = bisect_right(self._starts, start) - 1
        if position < 0:
            return False
        last = self._ends[position]
        return last is None or (end is not None and end <= last)

    def covers_key(self, key: bytes) -> bool:
        position = bisect_right(self._starts, key) - 1
        if position < 0:
            return False
        last = self._ends[position]
        return last is None or key < last

    def next_gap(self, key: bytes) -> bytes | None:
        """Return the first key from ``key`` onward that is not in the set, if any."""
        if not self.covers_key(key):
            return key
        return self._ends[bisect_right(self._starts, key) - 1]


class UserPermissions:
    """The combined permissions of a user's roles."""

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
