"""The key ranges that a user may read and write."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable

from revstore.proto.auth_pb2 import Permission
from revstore_member.state.auth.empty_ranges import PermissionTree

ROOT = "root"
"""The name of both the superuser and its role."""

OPEN_END = b"\0"
"""etcd's range end for "no upper bound"."""

Range = tuple[bytes, bytes | None]
"""A half-open range; an end of None means unbounded."""


def named_range(key: bytes, range_end: bytes) -> Range:
    """Return the range that a request or a permission names; it may be empty."""
    if range_end == OPEN_END:
        return key, None
    return key, range_end or key + b"\0"


def is_grantable(permission: Permission) -> bool:
    """Return whether a permission has a key and a range that is not empty."""
    span = named_range(permission.key, permission.range_end)
    return bool(permission.key) and _has_keys(span)


def _has_keys(span: Range) -> bool:
    start, end = span
    return end is None or start < end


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


class Access(RangeSet):
    """The keys that a user may read, or those that the user may write."""

    __slots__ = ("_granted", "_is_legacy", "_tree")

    def __init__(self, granted: list[Range], is_legacy: bool) -> None:
        # Older versions of etcd stored empty ranges, and ranges from the empty key.
        # To etcd, that key comes after all others.
        super().__init__(
            span for span in granted if _has_keys(span) and (span[0] or is_legacy)
        )
        self._granted = granted
        self._is_legacy = is_legacy
        self._tree: PermissionTree | None = None

    def allows(self, key: bytes, range_end: bytes) -> bool:
        """Return whether a request may name this range."""
        if not range_end:
            return self.covers_key(key)
        span = named_range(key, range_end)
        if _has_keys(span):
            return self.covers(*span)
        if self._is_legacy:
            return self.covers_key(key)
        if self._tree is None:
            self._tree = PermissionTree(self._granted)
        return self._tree.allows(key, range_end)


class UserPermissions:
    """The combined permissions of a user's roles."""

    __slots__ = ("is_root", "read", "write")

    def __init__(
        self,
        is_root: bool,
        permissions: Iterable[Permission],
        *,
        is_legacy: bool = False,
    ) -> None:
        read: list[Range] = []
        write: list[Range] = []
        for permission in permissions:
            span = named_range(permission.key, permission.range_end)
            if permission.permType in (Permission.READ, Permission.READWRITE):
                read.append(span)
            if permission.permType in (Permission.WRITE, Permission.READWRITE):
                write.append(span)
        self.is_root = is_root
        self.read = Access(read, is_legacy)
        self.write = Access(write, is_legacy)
