"""Decides when to write zeros ahead of the records; see docs/design/wal-format.md.

The first write to an allocated block changes the file's metadata, so its sync also
commits the file system's journal. Writing zeros does that once for many blocks.
"""

from __future__ import annotations

from collections.abc import Callable

CHECKS_PER_PIECE = 8
"""The load is judged this often while the log grows by one piece."""
SMALL_BATCH_BYTES = 8 << 10
"""Up to this size, a batch's zeros cost the disk less than the commit that they save."""
LIGHT_BYTES_PER_S = 4 << 20
"""A few percent of what a cheap cloud volume can write."""
LIGHT_BUSY_SHARE = 0.25


class ZeroPlanner:
    """Keeps one to two pieces of zeros ahead, while the load leaves room for them.

    It plans nothing for a log that has hardly been written since it was opened.
    """

    def __init__(
        self, piece_bytes: int, segment_bytes: int, clock: Callable[[], float]
    ) -> None:
        self._piece_bytes = piece_bytes
        self._segment_bytes = segment_bytes
        self._clock = clock
        self._is_enabled = 0 < piece_bytes <= segment_bytes
        self._has_room = False
        self._zeroed_to = 0
        self._start_period()

    def _start_period(self) -> None:
        self._started_at = self._clock()
        self._batches = 0
        self._bytes = 0
        self._busy_s = 0.0

    def count_batch(self, size: int, duration_s: float) -> None:
        """Record a batch, and how long it took to write and sync."""
        self._batches += 1
        self._bytes += size
        self._busy_s += duration_s
        if self._is_enabled and self._bytes * CHECKS_PER_PIECE >= self._piece_bytes:
            self._has_room = self._period_had_room()
            self._start_period()

    def _period_had_room(self) -> bool:
        batch_bytes = self._bytes / self._batches
        if batch_bytes <= SMALL_BATCH_BYTES:
            return True
        elapsed_s = self._clock() - self._started_at
        return (
            # A larger batch would run past the zeros, and commit the journal anyway.
            batch_bytes <= self._piece_bytes
            and self._bytes <= LIGHT_BYTES_PER_S * elapsed_s
            and self._busy_s <= LIGHT_BUSY_SHARE * elapsed_s
        )

    def is_due(self, offset: int) -> bool:
        """Return True if a piece should be written, given the end of the records."""
        return (
            self._has_room
            and self._zeroed_to < offset + self._piece_bytes
            and max(self._zeroed_to, offset) < self._segment_bytes
        )

    def take_piece(self, offset: int) -> range:
        """Return the offsets of the piece that is due; none is below ``offset``."""
        start = max(self._zeroed_to, offset)
        # Whole pieces end at the end of a block, so that no block is written twice.
        stop = start - start % self._piece_bytes + self._piece_bytes
        self._zeroed_to = min(stop, self._segment_bytes)
        return range(start, self._zeroed_to)

    def skip_segment(self) -> None:
        """Plan no more zeros for this segment."""
        self._zeroed_to = self._segment_bytes

    def start_segment(self) -> None:
        self._zeroed_to = 0
