"""Caches per-block key counts for a read view.

A range response includes the total key count regardless of its limit. Without a cache,
each page of a long listing would recount all the remaining keys. A list at one revision
needs this only for its first page (``page_ends``).
"""

from __future__ import annotations

import sys
from bisect import bisect_right

from revstore.interfaces.backend import Snapshot
from revstore_member.state.mvcc.tables import CURRENT
from revstore_member.state.mvcc.writes.overlay import Overlay
from revstore_member.state.mvcc.writes.pace import Pace

BLOCK_KEYS = 256
FRAGMENT_KEYS_MIN = 32
FRAGMENT_COST = 2048
"""The cost, in keys, of a block that ends at a bound. Its values may be large."""
CACHE_BYTES_MAX = 2 << 20
MOVED_CHANGES_MAX = 30_000
"""Correcting the counts for a larger flush would hold up the loop."""
_BLOCK_OVERHEAD_BYTES = 200


class CountCache:
    """Key counts for one read view. The view is immutable, so they never go stale."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self._blocks: dict[bytes, tuple[int, bytes]] = {}
        """Maps each block's start key to its key count and exclusive end."""
        self._starts: list[bytes] = []
        self._bytes = 0
        self._was_used = False

    def maybe_move_to(self, snapshot: Snapshot, flushed: Overlay) -> None:
        """Correct the counts for the view after a flush, unless they are better dropped.

        Writes pay for that only while counts are asked for. A full cache starts over,
        because its blocks may no longer be where the keys are.
        """
        is_worth_it = self._was_used and self._bytes < CACHE_BYTES_MAX
        if not is_worth_it or len(flushed.events) > MOVED_CHANGES_MAX:
            return
        if self._blocks and flushed.changes_counts():
            for start, (count, end) in self._blocks.items():
                self._blocks[start] = count + flushed.count_delta(start, end, None), end
        self.snapshot = snapshot
        self._was_used = False

    def count_some(
        self, lo: bytes, hi: bytes | None, budget: int, pace: Pace
    ) -> tuple[int, bytes | None]:
        """Count keys in [lo, hi); return the count and a resume key.

        Reads roughly ``budget`` keys at most. The call ends if the engine stops
        early, because the values may be large.

        Raises: StorageError.
        """
        self._was_used = True
        pace.begin_step()
        total = 0
        position: bytes | None = lo
        while position is not None and position != hi and budget > 0:
            block = self._blocks.get(position)
            if block is not None and (hi is None or block[1] <= hi):
                count, position = block
                budget -= 1
            else:
                limit = min(BLOCK_KEYS, pace.rows)
                count, position, cost = self._scan(position, hi, limit, position != lo)
                budget = budget - cost if pace.end_chunk(limit) else 0
            total += count
        return total, None if position == hi else position

    def _scan(
        self, lo: bytes, hi: bytes | None, limit: int, follows_block: bool
    ) -> tuple[int, bytes | None, int]:
        """Count about ``limit`` keys, stopping at the next cached block.

        Returns the count, its end, and the cost in keys.
        """
        starts = self._starts
        index = bisect_right(starts, lo)
        is_inner = index < len(starts) and (hi is None or starts[index] < hi)
        if is_inner:
            hi = starts[index]
        count, resume = self.snapshot.count_some(CURRENT, lo, hi, limit)
        end = hi if resume is None else resume
        # The fragment before the first known block varies by range. A long one is still
        # worth some memory, because it shortens the next fragment in that block.
        is_long = is_inner and count >= FRAGMENT_KEYS_MIN
        has_room = self._bytes < CACHE_BYTES_MAX / 4
        is_useful = follows_block or resume is not None or (is_long and has_room)
        if is_useful and end is not None and lo not in self._blocks:
            self._add(index, lo, count, end, may_join=limit < BLOCK_KEYS)
        if count >= limit:
            return count, end, limit
        return count, end, FRAGMENT_COST if resume is None else sys.maxsize

    def _add(
        self, index: int, lo: bytes, count: int, end: bytes, *, may_join: bool
    ) -> None:
        """Cache a block that belongs at ``index``, if there is room."""
        # The short chunks of a slow disk would soon fill the cache as separate blocks.
        if may_join and index:
            start = self._starts[index - 1]
            count_before, end_before = self._blocks[start]
            if end_before == lo and count_before + count <= BLOCK_KEYS:
                self._blocks[start] = count_before + count, end
                self._bytes += len(end) - len(lo)
                return
        if self._bytes < CACHE_BYTES_MAX:
            self._blocks[lo] = count, end
            self._starts.insert(index, lo)
            self._bytes += len(lo) + len(end) + _BLOCK_OVERHEAD_BYTES
