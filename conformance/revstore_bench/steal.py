"""Detects rounds in which other guests took CPU time from this virtual machine.

A round is judged only by its steal time, never by its results, and for all subjects
together.
"""

from __future__ import annotations

import os
import time

import psutil

STEAL_MAX = 0.03
"""A round is disturbed if the hypervisor took a larger share of its time."""


class StealMonitor:
    """Rejects the disturbed rounds of one comparison, for up to ``patience_s``."""

    def __init__(self, patience_s: float = 0.0) -> None:
        self._patience_s = patience_s
        self._start = (0.0, 0.0)
        self._accepted_s = self._stolen_s = 0.0
        self.repeated_s = 0.0
        """Total duration of the rejected rounds."""

    def start_round(self) -> None:
        self._start = _read_clocks()

    def accept_round(self) -> bool:
        """End the round; return False if it should be repeated."""
        (now, steal), (start, start_steal) = _read_clocks(), self._start
        round_s, stolen_s = now - start, steal - start_steal
        if stolen_s > STEAL_MAX * round_s and self.repeated_s < self._patience_s:
            self.repeated_s += round_s
            return False
        self._accepted_s += round_s
        self._stolen_s += stolen_s
        return True

    @property
    def share(self) -> float:
        """The share of the accepted rounds' time that was stolen."""
        return self._stolen_s / self._accepted_s if self._accepted_s else 0.0


def _read_clocks() -> tuple[float, float]:
    """Return the time, and the steal time of the average CPU, in seconds."""
    steal_s = getattr(psutil.cpu_times(), "steal", 0.0) / (os.cpu_count() or 1)
    return time.monotonic(), steal_s
