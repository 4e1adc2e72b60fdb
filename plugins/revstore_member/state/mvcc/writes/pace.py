"""Sizes the steps of reads on the loop by how fast the backend answers.

A row takes a microsecond from the page cache, and milliseconds from a disk. No fixed
number of rows suits both, so a step reads chunks until its time is up.

Invariants:

1. The pace decides only where a step ends, never a result.
2. Each read has a pace of its own, so that reads of cached rows cannot speed up one
   that waits for the disk. It starts from the latest pace of any read.
"""

from __future__ import annotations

import sys
from collections.abc import Callable

STEP_S = 0.01
"""A step starts no chunk after this long, and a chunk is sized to take no longer."""
ROWS_MIN = 4
"""Also the first pace, because nothing may be cached after a start."""
ROWS_MAX = 256
"""Bounds the one chunk in which a read passes from cached rows to the disk."""
GROWTH_DIVISOR = 8
"""The pace grows slowly, because readahead leaves short runs of cached rows."""
SMALL_ROW_BYTES = 512
"""Such rows share their pages, so a read that has met them may take twice as many."""


class Pace:
    """Without a clock, a step is limited only by its own numbers of rows and bytes."""

    __slots__ = ("_chunk_began", "_latest", "_now", "_step_began", "rows")

    def __init__(self, latest: Pace | None = None) -> None:
        """``latest`` is the store's pace, if this one is for a single read."""
        self._latest = latest
        self._now: Callable[[], float] = latest._now if latest else float
        self.rows: int = latest.rows if latest else sys.maxsize
        """The size limit of the next chunk."""
        self._step_began = self._chunk_began = 0.0

    def use_clock(self, now: Callable[[], float]) -> None:
        """Limit the steps of later reads by time."""
        self._now = now
        self.rows = ROWS_MIN

    def begin_step(self) -> None:
        self._step_began = self._chunk_began = self._now()

    def has_time(self) -> bool:
        """Return whether the step may go on, for one that looks keys up singly."""
        return self._now() - self._step_began < STEP_S

    def end_chunk(self, rows: int, size: int = sys.maxsize) -> bool:
        """Adapt to a chunk of at most ``rows`` rows; return whether time is left."""
        now = self._now()
        seconds = now - self._chunk_began
        self._chunk_began = now
        if seconds > STEP_S:
            self._set(max(int(rows * STEP_S / seconds), ROWS_MIN))
        elif rows >= self.rows and 2 * seconds < STEP_S:
            is_small = self._latest is not None and size < rows * SMALL_ROW_BYTES
            grown = rows + rows // GROWTH_DIVISOR + 1
            self._set(min(grown, 2 * ROWS_MAX if is_small else ROWS_MAX))
        return now - self._step_began < STEP_S

    def _set(self, rows: int) -> None:
        self.rows = rows
        if self._latest is not None:
            self._latest.rows = min(rows, ROWS_MAX)
