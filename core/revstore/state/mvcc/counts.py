"""Caches the number of keys in blocks of a read view.

A range response has the number of all keys in the range, however small its limit.
Without a cache, each page of a long list would count the rest of it again.
"""

from __future__ import annotations

from bisect import bisect_right

from revstore.interfaces.backend import Snapshot
from revstore.state.mvcc.tables import CURRENT

BLOCK_KEYS = 256
CACHE_BYTES_MAX = 2 << 20
_BLOCK_OVERHEAD_BYTES = 200


class CountCache:
    """Counts of one read view, which never changes."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self._blocks: dict[bytes, tuple[int, bytes]] = {}
        """Number of keys and exclusive end of each block, by its start."""
        self._starts: list[bytes] = []
        self._bytes = 0

    def count_some(
        self, lo: bytes, hi: bytes | None, budget: int
    ) -> tuple[int, bytes | None]:
        """Count keys of [lo, hi), reading about ``budget``; also return where to go on.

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
                count, position = self._scan(position, hi, follows_block=position != lo)
                budget -= BLOCK_KEYS
            total += count
        return total, None if position == hi else position

    def _scan(
        self, lo: bytes, hi: bytes | None, *, follows_block: bool
    ) -> tuple[int, bytes | None]:
        """Count up to a block of keys, but not beyond the start of a known block."""
        starts = self._starts
        at = bisect_right(starts, lo)
        if at < len(starts) and (hi is None or starts[at] < hi):
            hi = starts[at]
        count, resume = self.snapshot.count_some(CURRENT, lo, hi, BLOCK_KEYS)
        end = hi if resume is None else resume
        # The short part before the first known block is different for each range.
        is_new = (follows_block or resume is not None) and lo not in self._blocks
        if is_new and end is not None and self._bytes < CACHE_BYTES_MAX:
            self._blocks[lo] = count, end
            starts.insert(at, lo)
            self._bytes += len(lo) + len(end) + _BLOCK_OVERHEAD_BYTES
        return count, end
