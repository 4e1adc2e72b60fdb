"""Decides when a backend's files should shrink. It has no clock and does no I/O.

Shrinking copies all live data, which is wasted if the store soon needs the space again.
A *lull* is a time during which the store needs less than half of its files. It is
judged at the end of each interval (``--shrink-after``):

    during the lull                                            decision
    --------------------------------------------------------   --------
    the need grows fast enough to end it within the horizon    wait
    an earlier lull has lasted half as long, and then ended    wait
    a copy was tried in the second half of the lull            wait
    otherwise                                                  shrink

The first row looks at the peak of the need. A store that is compacted every five minutes
grows all the time, but its peak does not.

The second row is for loads that come in bursts. A nightly job fills the store and
empties it, and nothing in the first night shows that there will be a second. So the
files shrink once. That lull ends a day later, and the next would have to last two.

The third row makes a copy that fails, or frees nothing, ever rarer.
"""

from __future__ import annotations

FREE_BYTES_MIN = 4 << 20
"""Less is not worth a copy, and an engine needs some free pages to write at all."""
HORIZON_S = 3600.0
LULL_LEARNED_MAX_S = 2 * 86400.0
"""Space that is free for longer is worth returning, even if it is needed again."""


class _Lull:
    """One lull. It goes on after the files have shrunk, until the space is needed."""

    def __init__(self, now: float, size_bytes: int, needed_bytes: int) -> None:
        self.began_at = now
        self.size_bytes = size_bytes
        """The size of the files when it began."""
        self.has_shrunk = False
        self.is_due = False
        """The last decision. It stands while the member waits for its turn, or for room."""
        self.judged_at = now
        self._peak_bytes = needed_bytes
        self._judged_peak_bytes = needed_bytes
        self._tried_after_s = 0.0
        """Its age when the last copy began."""

    def add_sample(self, needed_bytes: int) -> None:
        self._peak_bytes = max(self._peak_bytes, needed_bytes)

    def judge(self, now: float, horizon_s: float, ended_lull_s: float) -> None:
        """Decide by the module's table."""
        rate = (self._peak_bytes - self._judged_peak_bytes) / (now - self.judged_at)
        expected_bytes = self._peak_bytes + rate * horizon_s
        age_min_s = 2 * max(ended_lull_s, self._tried_after_s)
        will_last = _is_mostly_free(self.size_bytes, expected_bytes)
        self.is_due = will_last and now - self.began_at >= age_min_s
        self.judged_at = now
        self._judged_peak_bytes = self._peak_bytes

    def on_copy_started(self, now: float) -> None:
        self._tried_after_s = now - self.began_at
        self.is_due = False

    def on_shrunk(self) -> None:
        self.has_shrunk = True


class ShrinkPolicy:
    """Follows the size of the files, and the part of it that the store needs."""

    def __init__(self, interval_s: float, history_s: float) -> None:
        """``history_s`` is the longest that automatic compaction lets history grow."""
        self._interval_s = interval_s
        self._horizon_s = max(HORIZON_S, history_s)
        self._lull: _Lull | None = None
        self._ended_lull_s = 0.0
        """The longest recent lull after which the store needed the space again."""

    def is_due(self, now: float, size_bytes: int, needed_bytes: int) -> bool:
        """Take a sample, and return whether the files should shrink now."""
        lull = self._lull
        if lull is not None and not _is_mostly_free(lull.size_bytes, needed_bytes):
            self._learn(now - lull.began_at)
            lull = self._lull = None
        if not _is_mostly_free(size_bytes, needed_bytes):
            if lull is not None:
                lull.on_shrunk()
            return False
        if lull is None or lull.has_shrunk:
            self._lull = _Lull(now, size_bytes, needed_bytes)
            return False
        lull.add_sample(needed_bytes)
        if now >= lull.judged_at + self._interval_s:
            lull.judge(now, self._horizon_s, self._ended_lull_s)
        return lull.is_due

    def on_copy_started(self, now: float) -> None:
        """Record that the member has acted on ``is_due``."""
        if self._lull is not None:
            self._lull.on_copy_started(now)

    def _learn(self, lull_s: float) -> None:
        if lull_s > LULL_LEARNED_MAX_S:
            self._ended_lull_s = 0.0
        else:
            self._ended_lull_s = max(self._ended_lull_s, lull_s)


def _is_mostly_free(size_bytes: int, needed_bytes: float) -> bool:
    return size_bytes - needed_bytes > max(needed_bytes, FREE_BYTES_MIN)
