"""Tells from the times of commits whether the disk's limit on requests holds writes back.

Passes (``free_pages``) hide that limit, since they make commits fast. So while they run,
the question is how busy the disk would be without them. This module has no clock.
"""

from __future__ import annotations

from collections import deque
from math import exp, inf

SLOW_ROWS_MIN, SLOW_ROW_S, SLOW_COMMITS = 100, 100e-6, 3
"""The disk is slow after this many commits in a row, each with this time per row."""
BUSY_SHARE = 0.5
"""A slow disk is the limit if commits take this share of the time."""
GAIN_MAX = 8
"""Adjacent pages make commits at most this many times faster, as bandwidth is limited
too. If they are faster still, the disk may have recovered."""
WINDOW_S = 1.0
"""The time constant of the moving sums."""
LINGER_S = 10.0
MEMORY_S = 600.0
"""A disk that seems to have recovered is trusted after this long. It may only allow short
bursts, and finding that out stalls a flush."""


class DiskLimit:
    """Follows one backend's commits. Any thread may ask; only the writer records."""

    def __init__(self) -> None:
        self._slow_row_times: deque[float] = deque(maxlen=SLOW_COMMITS)
        """The time per row of the last commits, back to the last fast one."""
        self._scattered_row_s = 0.0
        """The time per row with which the limit last showed."""
        self._rows = self._busy_s = 0.0
        self._recorded_at = -inf
        self._loaded_at = self._slow_at = -inf

    def record_commit(self, now: float, rows: int, duration_s: float) -> None:
        """Record a commit that has just ended."""
        kept = exp((self._recorded_at - now) / WINDOW_S)
        # Part of a long commit already lies outside the window.
        weight = exp(-min(duration_s / WINDOW_S, 1) / 2)
        self._recorded_at = now
        self._rows = kept * self._rows + weight * rows
        self._busy_s = kept * self._busy_s + weight * duration_s
        slow_times = self._slow_row_times
        if rows >= SLOW_ROWS_MIN:
            slow_times.append(duration_s / rows)
            if slow_times[-1] <= SLOW_ROW_S:
                slow_times.clear()
        busy_min_s = BUSY_SHARE * WINDOW_S
        if len(slow_times) == SLOW_COMMITS and self._busy_s >= busy_min_s:
            # One stall would make a light load seem heavy, for as long as that lasts.
            median_s = sorted(slow_times)[SLOW_COMMITS // 2]
            row_s = min(self._busy_s / self._rows, median_s)
            self._scattered_row_s = max(row_s, self._scattered_row_s)
        elif not self.is_reached(now):
            self._scattered_row_s = 0.0
            return
        if self._rows * self._scattered_row_s >= busy_min_s:
            self._loaded_at = now
        if GAIN_MAX * self._busy_s >= self._rows * SLOW_ROW_S:
            self._slow_at = now

    def is_reached(self, now: float) -> bool:
        """Return whether scattered pages would keep the disk busy under this load."""
        return now < self._loaded_at + LINGER_S and now < self._slow_at + MEMORY_S

    def is_felt(self, now: float) -> bool:
        """Like ``is_reached``, but only while commits still show a slow disk."""
        return self.is_reached(now) and now < self._slow_at + LINGER_S
