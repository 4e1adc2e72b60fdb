"""Remembers how many keys follow the pages of recent lists.

Each page of a list reports the number of keys from its start to the end of the range.
That follows from the page before it, so a list at one revision counts its keys once.
A revision never changes, so no entry goes stale.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections import OrderedDict

BYTES_MAX = 1 << 20
_ENTRY_OVERHEAD_BYTES = 300

_PageEnd = tuple[int, bytes, bytes]
"""A revision, the end of a range (empty if it has none), and a page's last key."""


class PageEnds:
    """The oldest entries are dropped first. A list that loses its own counts again."""

    def __init__(self) -> None:
        self._keys_after: OrderedDict[_PageEnd, int] = OrderedDict()
        self._sorted: list[_PageEnd] = []
        self._bytes = 0

    def add(self, revision: int, hi: bytes | None, last: bytes, keys: int) -> None:
        """Record the number of keys after ``last`` and below ``hi``."""
        entry = revision, hi or b"", last
        if entry in self._keys_after:
            return
        self._keys_after[entry] = keys
        insort(self._sorted, entry)
        self._bytes += _size(entry)
        while self._bytes > BYTES_MAX:
            oldest, _ = self._keys_after.popitem(last=False)
            del self._sorted[bisect_right(self._sorted, oldest) - 1]
            self._bytes -= _size(oldest)

    def find(
        self, revision: int, lo: bytes, hi: bytes | None
    ) -> tuple[bytes, int] | None:
        """Return the nearest last key at or before ``lo``, and the keys after it."""
        if not self._sorted:
            return None
        same_list = revision, hi or b""
        index = bisect_right(self._sorted, (*same_list, lo))
        if not index or (entry := self._sorted[index - 1])[:2] != same_list:
            return None
        return entry[2], self._keys_after[entry]


def _size(entry: _PageEnd) -> int:
    return len(entry[1]) + len(entry[2]) + _ENTRY_OVERHEAD_BYTES
