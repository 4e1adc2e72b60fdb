"""Measures the age of archived data without trusting the wall clock.

If the retention went by the wall clock alone, a clock that jumps a year ahead would
expire every backup at once. So each upload also records the age of its *timeline*, the
store's history in the archive, as counted by the monotonic clocks of its leaders. A
backup expires only when it is old enough by both measures (``retention.py``).
"""

from __future__ import annotations

import time

from revstore_archive.headers import SegmentHeader
from revstore_archive.times import now_us

DOWNTIME_TO_RETENTION_RATIO = 0.1


class Stopwatch:
    """The age of a timeline. Each leader continues it from the last upload."""

    def __init__(self, retention_s: float) -> None:
        self.margin_us = int(retention_s * DOWNTIME_TO_RETENTION_RATIO * 1e6)
        """The most that one downtime adds to the age.

        No monotonic clock spans a restart, so the wall clock must measure the time
        since the last upload. Say that the retention is 10 days, and the store restarts
        with its clock a year ahead. The age then grows by one day, not by a year. And
        backups are kept for 11 days by this age, so none expires early.
        """
        self._offset_us = -_monotonic_us()
        self._is_set = False
        """True once ``follow`` has been called. Until then, the age counts from 0."""

    def elapsed_us(self) -> int:
        return _monotonic_us() + self._offset_us

    def follow(self, header: SegmentHeader) -> None:
        """Continue from the age in the timeline's last upload.

        The first call replaces the reading with that age, plus the downtime since that
        upload, up to ``margin_us``. Later calls only move the reading forward, if
        another leader has counted more.
        """
        elapsed_us = header.elapsed_us
        if not self._is_set:
            downtime_us = max(now_us() - header.time_us, 0)
            elapsed_us += min(downtime_us, self.margin_us)
        if not self._is_set or elapsed_us > self.elapsed_us():
            self._offset_us = elapsed_us - _monotonic_us()
            self._is_set = True


def _monotonic_us() -> int:
    return time.monotonic_ns() // 1000
