"""Measures the time between two processes without trusting the system's clock.

That clock can step ahead, which would make all history seem old. So the result is the
time that has certainly passed. The first row that matches applies:

    the later reading is from                      counted
    ---------------------------------------------  -------------------------------
    the same boot                                  the time by the slower clock
    a boot that began after the earlier reading    the time since that boot began
    an older boot, and so from another machine     nothing
"""

from __future__ import annotations

import time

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


def read_clocks() -> Clocks:
    return Clocks(native.time(), time.clock_gettime(_UPTIME_CLOCK), boot_id())


def elapsed_s(earlier: Clocks, later: Clocks) -> float:
    """Return the time that has at least passed; see the table above."""
    by_system_s = later.unix_time - earlier.unix_time
    by_uptime_s = later.uptime_s - earlier.uptime_s
    # Without IDs, two boots can pass for one. The difference is then still too small.
    if later.boot_id == earlier.boot_id and by_uptime_s >= 0:
        return max(min(by_system_s, by_uptime_s), 0.0)
    return later.uptime_s if later.uptime_s <= by_system_s else 0.0
