"""Keeps deleted rows from slowing reads down.

An iterator steps over tombstones one by one while it holds the GIL, even past the end
of its range, and RocksDB drops them only when enough other writes cause a merge. So:

1. A view's iterator gives up after ``STEPS_MAX`` hidden entries. A second one then
   crosses the *gap*, and ``Gaps`` lets later reads seek past it.
2. A write may fill a gap, so the next views find them anew. Once that has cost as much
   as a ``Cleanup``, the writer covers the gaps with range tombstones.

The constants are estimates, and affect only speed and memory. Their benchmark is the
workload ``time-series``, which reads ranges while it deletes and compacts old keys. To
check a constant, measure before and after changing it::

    revstore bench compare rocksdb --workload time-series --out before.parquet
    revstore bench compare rocksdb --workload time-series --out after.parquet
    revstore bench report after.parquet --baseline before.parquet

That store is small. For the two constants about merges, use a workload file with the
same mix and enough keys to exceed ``MERGED_BYTES_MAX``.

``test_work_does_not_grow_with_age`` checks the aim without timing anything: it counts
the entries that iterators skip, in a store that keeps creating and deleting keys.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from operator import itemgetter

from revstore.interfaces.plugin_tools import native

STEPS_MAX = 32
"""Stepping over this many tombstones takes about as long as a seek."""
DETOUR_S = 10e-6
"""The cost of giving up and seeking again."""
KEY_BYTES_MAX = 1 << 20
"""Limits the memory for known gaps."""
GAP_OVERHEAD_BYTES = 200
"""The memory that a known gap takes besides its two keys."""
COVERED_MAX = 256
"""Range tombstones per cleanup; each one slows down reads until it is merged."""
FLUSH_S = 0.005
"""The cost of a cleanup in an empty store."""
MERGE_S_PER_BYTE = 1e-9
"""A cleanup adds a table to level 0, and every fourth one rewrites the level below."""
MERGED_BYTES_MAX = 256 << 20
"""The most that such a merge is expected to rewrite, however large the store is."""

clock = native.perf_counter

Gap = tuple[bytes, bytes]
"""A half-open range without rows."""

_get_first = itemgetter(0)
_get_end = itemgetter(1)


class Gaps:
    """The known gaps between two writes, shared by the views that were opened then."""

    def __init__(self) -> None:
        self.known: list[Gap] = []
        """Sorted and disjoint."""
        self.lost_s = 0.0
        """The time that reads have spent on tombstones."""
        self._crossed: dict[Gap, float] = {}
        """The gaps that are full of tombstones, and the time that each took."""
        self._bytes = 0
        self._lock = native.Lock()

    def find(self, key: bytes) -> Gap | None:
        """Return the gap with first <= key <= end, if one is known."""
        with self._lock:
            index = bisect_right(self.known, key, key=_get_first) - 1
            if index >= 0 and key <= self.known[index][1]:
                return self.known[index]
        return None

    def add(self, first: bytes, end: bytes, crossed_s: float | None = None) -> None:
        """Record a gap; ``crossed_s`` is given if it is known to hold tombstones."""
        if first >= end:
            return
        with self._lock:
            if self._bytes > KEY_BYTES_MAX:
                self.known.clear()
                self._crossed.clear()
                self._bytes = 0
            self._bytes += len(first) + len(end) + GAP_OVERHEAD_BYTES
            if crossed_s is not None:
                self._crossed[first, end] = crossed_s
                self.lost_s += crossed_s
            start = bisect_left(self.known, first, key=_get_end)
            stop = bisect_right(self.known, end, key=_get_first)
            if start < stop:
                first = min(first, self.known[start][0])
                end = max(end, self.known[stop - 1][1])
            self.known[start:stop] = [(first, end)]

    def costliest(self) -> list[Gap]:
        """Return the gaps that a cleanup should cover."""
        with self._lock:
            by_cost = sorted(self._crossed, key=self._crossed.__getitem__, reverse=True)
        return by_cost[:COVERED_MAX]


class Cleanup:
    """Decides when to cover gaps, so that this never costs more than they have."""

    def __init__(self) -> None:
        self.gaps = Gaps()
        """Those of the latest data."""
        self._lost_s = 0.0

    def on_write(self) -> None:
        """Call this before the data changes."""
        self._lost_s += self.gaps.lost_s
        self.gaps = Gaps()

    def take_due(self, table_bytes: int) -> list[Gap]:
        """Return the gaps to cover before the next write, if it is time."""
        cost_s = FLUSH_S + MERGE_S_PER_BYTE * min(table_bytes, MERGED_BYTES_MAX)
        if self._lost_s + self.gaps.lost_s < cost_s:
            return []
        if due := self.gaps.costliest():
            self._lost_s = self.gaps.lost_s = 0.0
        return due
