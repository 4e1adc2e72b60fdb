"""Sizes flushes by how the disk behaves; see docs/design/flushes.md.

A flush hands all its pages to the disk at once, and the log's next sync waits behind
them. Small flushes keep that wait short, but large ones write fewer pages per change.
Sizes are shares of the configured flush size. The rules:

1. Flushes start small, because a disk does not show its limit before it is reached.
   They grow while the log does not wait for them. They start small again after a
   pause, because the limit may have changed meanwhile, as when burst credits run out.
2. A flush that delays the log halves the size. The size then recovers slowly, because
   each attempt to grow can delay some writes.
3. If the disk is busy with flushes most of the time, they grow regardless. Small
   flushes would waste the requests that the disk is short of.
4. Writes wait for the next flush rather than make it take longer than ``STALL_S``.
5. If writes wait for a flush that is much shorter, the next one is larger. Flushes
   can get cheaper, as when LMDB's pages become adjacent, and small ones would write
   the same branch pages again and again.
6. A flush that writes wait for may take longer if it has a compaction's deletes.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import NamedTuple

from revstore.common import logs

LOG = logs.get(__name__)

SHARE_START = 1 / 32
"""Smaller flushes take hardly less time, since each has its own syncs, and each delays
the log. So they are only for a disk that has shown its limit."""
SHARE_MIN = 1 / 128
PAUSE_S = 1.0
GROWTH, CAREFUL_GROWTH, CAREFUL_TIME_SHARE = 1.5, 1.1, 0.15
"""A step beyond the disk's limit costs more than small flushes that take little time."""
DELAY_S = 0.025
"""How much longer than usual a sync of the log may take during a flush."""
RECOVERY_S = 30.0
"""The time in which a size that the disk has limited may double."""
BUSY_TIME_SHARE = 0.6
STALL_S = 0.2
COMPACTING_STALL_S = 0.7
"""A compaction's deletes are spread over few pages, and each flush rewrites most of
those. A smaller flush would be hardly shorter, and writes would wait for many more."""
ROOM_GROWTH = 1.25
"""A disk may allow a burst, so a short flush does not prove that a much larger one fits."""
LIMITED_FLUSHES = 3
"""This many stalls in a row show a limit of the disk; fewer may be a hiccup."""
USUAL_FLUSHES = 8
"""The log's usual sync is its fastest one during this many flushes."""
WARN_PERIOD_S, WARN_HELD_S = 60.0, 5.0
"""Warn once per period in which writes are held back for this long."""


class FlushTimes(NamedTuple):
    """What a finished flush has shown about the disk."""

    size: float
    started_at: float
    ended_at: float
    shortest_sync_s: float
    longest_sync_s: float
    """Of the log: the shortest since the previous flush, the longest during this one."""
    overload_s: float
    """How long writes have waited for room in memory."""
    is_compacting: bool = False


class FlushSizes:
    """The sizes for the next flush."""

    def __init__(self) -> None:
        self.due = SHARE_START
        """A flush is due at this size."""
        self.room = inf
        """Writes wait at this size."""
        self.held_back_s = 0.0
        """The total time that writes have waited for a disk that could not keep up."""
        self._due_max = 1.0
        self._room_max = inf
        self._stall_count = 0
        self._ended_at = -inf
        self._shortest_syncs_s: deque[float] = deque(maxlen=USUAL_FLUSHES)
        self._period_ends_at = -inf
        self._warn_at_held_s = inf

    def on_idle(self, now: float) -> None:
        """Call this while nothing is unflushed (rule 1)."""
        if now >= self._ended_at + PAUSE_S:
            self.due = min(self.due, SHARE_START)

    def on_flushed(self, flush: FlushTimes) -> None:
        """Adapt the sizes."""
        period_s = flush.ended_at - self._ended_at
        self._ended_at = flush.ended_at
        duration_s = flush.ended_at - flush.started_at
        time_share = duration_s / period_s if period_s else 0.0
        self._shortest_syncs_s.append(flush.shortest_sync_s)
        delay_s = flush.longest_sync_s - 2 * min(self._shortest_syncs_s)
        stall_s = max(delay_s, flush.overload_s)
        recovery = 2 ** min(period_s / RECOVERY_S, 1.0)
        self._due_max *= recovery
        self._room_max *= recovery
        self._adapt_room(flush, duration_s, stall_s)
        self._adapt_due(flush.size, time_share, delay_s)
        if self._stall_count >= LIMITED_FLUSHES and time_share > BUSY_TIME_SHARE:
            self._record_held_back(stall_s)

    def _adapt_room(self, flush: FlushTimes, duration_s: float, stall_s: float) -> None:
        """Rules 4 to 6."""
        may_take_long = flush.is_compacting and flush.overload_s > 0
        limit_s = COMPACTING_STALL_S if may_take_long else STALL_S
        if stall_s > STALL_S / 2:
            # Some writes then wait for all of the flush.
            room = flush.size * limit_s / max(duration_s, stall_s)
            self._stall_count += 1
            if self._stall_count >= LIMITED_FLUSHES:
                self._room_max = max(room, SHARE_MIN)
        else:
            room = 2 * self.room
            self._stall_count = 0
        if flush.overload_s and ROOM_GROWTH * duration_s <= limit_s:
            self._room_max = max(self._room_max, ROOM_GROWTH * flush.size)
        self.room = max(min(room, self._room_max), SHARE_MIN)

    def _adapt_due(self, size: float, time_share: float, delay_s: float) -> None:
        """Rules 1 to 3."""
        if time_share > BUSY_TIME_SHARE:
            self._due_max = max(self._due_max, GROWTH * size)
        elif delay_s > DELAY_S:
            self._due_max = size / 2
        self._due_max = min(max(self._due_max, SHARE_MIN), 1.0)
        growth = GROWTH if time_share > CAREFUL_TIME_SHARE else CAREFUL_GROWTH
        grown = max(growth * size, SHARE_START)
        self.due = max(min(grown, self._due_max, self.room), SHARE_MIN)

    def _record_held_back(self, stall_s: float) -> None:
        if self._ended_at >= self._period_ends_at:
            self._period_ends_at = self._ended_at + WARN_PERIOD_S
            self._warn_at_held_s = self.held_back_s + WARN_HELD_S
        self.held_back_s += stall_s
        if self.held_back_s >= self._warn_at_held_s:
            self._warn_at_held_s = inf
            LOG.warn(
                "the disk cannot keep up, so writes are slowed down; give it more IOPS "
                "or throughput, or use a backend that writes less, such as rocksdb"
            )
