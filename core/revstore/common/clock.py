"""The real clock. An event loop's will not do: uvloop's counts whole milliseconds."""

from __future__ import annotations

import time


class MonotonicClock:
    """The system's monotonic clock."""

    now = staticmethod(time.monotonic)
