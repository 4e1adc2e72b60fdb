"""A fake clock for tests."""

from __future__ import annotations


class ManualClock:
    """A clock that advances only when ``time`` is set."""

    def __init__(self, time: float = 1000.0) -> None:
        self.time = time

    def now(self) -> float:
        return self.time
