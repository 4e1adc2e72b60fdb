"""The real clock. Event loop clocks are too coarse: uvloop's has 1 ms resolution."""

from __future__ import annotations

import time


class MonotonicClock:
    """The system's monotonic clock."""

    now = staticmethod(time.monotonic)
