"""The clock interface, which the simulator implements with virtual time."""

from __future__ import annotations

from typing import Protocol


class Clock(Protocol):
    """Monotonic time."""

    def now(self) -> float:
        """Return the seconds since an arbitrary epoch. Raises: nothing."""
        ...
