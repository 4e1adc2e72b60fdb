"""Caches per-block key counts for a read view.

A range response includes the total key count regardless of its limit. Without a cache,
each page of a long listing would recount all the remaining keys.
"""

from __future__ import annotations

import sys
from bisect import bisect_right

from revstore.interfaces.backend import Snapshot
from revstore.state.mvcc.tables import CURRENT

BLOCK_KEYS = 256
FRAGMENT_KEYS_MIN = 32
FRAGMENT_COST = 2048
"""The cost, in keys, of a block that ends at a bound. Its values may be large."""
CACHE_BYTES_MAX = 2 << 20
_BLOCK_OVERHEAD_BYTES = 200


class CountCache:
    """Key counts for one read view. The view is immutable, so they never go stale."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self._blocks: dict[bytes, tuple[int, bytes]] = {}
        """Maps each block's start key to its key count and exclusive end."""
        self._starts: list[bytes] = []
        self._bytes = 0

    def count_some(
        self, lo: bytes, hi: bytes | None, budget: int
    ) -> tuple[int, bytes | None]:
        """Count keys in [lo, hi); return the count and a resume key.

        Reads roughly ``budget`` keys at most. The call ends if the engine stops
        early, because the values may be large.

        Raises: StorageError.
        """
        total = 0
        position: bytes | None = lo
        while position is not None and position != hi and budget > 0:
            block = self._blocks.get(position)
            if block is not None and (hi is None or block[1] <= hi):
                count, position = block
                budget -= 1
            else:
                count, position, cost = self._scan(position, hi, position != lo)
                budget -= cost
            total += count
        return total, None if position == hi else position

    def _scan(
        self, lo: bytes, hi: bytes | None, follows_block: bool
    ) -> tuple[int, bytes | None, int]:
        """Count up to one block of keys, stopping at the next cached block.

        Returns the count, its end, and the cost in keys.
        """
        starts = self._starts
        index = bisect_right(starts, lo)
        is_inner = index < len(starts) and (hi is None or starts[index] < hi)
        if is_inner:
            hi = starts[index]
        count, resume = self.snapshot.count_some(CURRENT, lo, hi, BLOCK_KEYS)
        end = hi if resume is None else resume
        # The fragment before the first known block varies by range. A long one is still
        # worth some memory, because it shortens the next fragment in that block.
        is_long = is_inner and count >= FRAGMENT_KEYS_MIN
        has_room = self._bytes < CACHE_BYTES_MAX / 4
        is_useful = follows_block or resume is not None or (is_long and has_room)
        is_new = is_useful and lo not in self._blocks
        if is_new and end is not None and self._bytes < CACHE_BYTES_MAX:
            self._blocks[lo] = count, end
            starts.insert(index, lo)
            self._bytes += len(lo) + len(end) + _BLOCK_OVERHEAD_BYTES
        if count >= BLOCK_KEYS:
            return count, end, BLOCK_KEYS
        return count, end, FRAGMENT_COST if resume is None else sys.maxsize
