"""Measures the time between two processes without trusting the system's clock.

That clock can step ahead, which would make all history seem old. Only some of the time
has *certainly* passed. The first row that matches applies:

    the later reading is from                      certain
    ---------------------------------------------  -------------------------------
    the same boot                                  the time by the slower clock
    a boot that began after the earlier reading    the time since that boot began
    an older boot, and so from another machine     nothing

The rest of the time between two boots is a *gap*: the machine was off, or its clock has
stepped. A program on a machine that is mostly off would never compact without the gaps.
So all but the longest of them count, and no single step can make history seem older.
"""

from __future__ import annotations

import time
from typing import NamedTuple

import msgspec

from revstore.common import native
from revstore.common.platform import boot_id

_UPTIME_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""Cannot be set, and also runs while the machine sleeps."""


class Clocks(msgspec.Struct, frozen=True):
    """One reading of the machine's clocks."""

    unix_time: float
    uptime_s: float
    boot_id: str
    """Empty where the system has none."""


class Elapsed(NamedTuple):
    """The time since some event."""

    counted_s: float
    longest_gap_s: float = 0.0
    """It is left out of ``counted_s``."""

    def extend(self, earlier: Clocks, later: Clocks) -> Elapsed:
        """Return this plus the time between two readings."""
        certain_s = _certain_s(earlier, later)
        counted_s = self.counted_s + certain_s
        gap_s = later.unix_time - earlier.unix_time - certain_s
        if gap_s < 0:
            # The clock was set back, which may undo the step that looked like a gap.
            return Elapsed(counted_s, max(self.longest_gap_s + gap_s, 0.0))
        if _is_same_boot(earlier, later):
            return Elapsed(counted_s, self.longest_gap_s)  # The machine was not off.
        shorter_s, longer_s = sorted((gap_s, self.longest_gap_s))
        return Elapsed(counted_s + shorter_s, longer_s)


def read_clocks() -> Clocks:
    return Clocks(native.time(), time.clock_gettime(_UPTIME_CLOCK), boot_id())


def _certain_s(earlier: Clocks, later: Clocks) -> float:
    """See the table above."""
    by_system_s = later.unix_time - earlier.unix_time
    if _is_same_boot(earlier, later):
        return max(min(by_system_s, later.uptime_s - earlier.uptime_s), 0.0)
    return later.uptime_s if later.uptime_s <= by_system_s else 0.0


def _is_same_boot(earlier: Clocks, later: Clocks) -> bool:
    # Without IDs, two boots can pass for one. The difference is then still too small.
    return later.boot_id == earlier.boot_id and later.uptime_s >= earlier.uptime_s
