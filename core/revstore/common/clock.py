"""The real clock. Event loop clocks are too coarse: uvloop's has 1 ms resolution."""

from __future__ import annotations

from revstore.common import native


class MonotonicClock:
    """The system's monotonic clock."""

    now = staticmethod(native.original("time", "monotonic"))
