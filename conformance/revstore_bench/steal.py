"""Detects rounds in which other guests or other programs took CPU time.

A round is judged only by that time, never by its results, and for all subjects
together.
"""

from __future__ import annotations

import os
import time

import psutil

KERNEL_THREADS = 2
"""On Linux, the parent of the threads that write the benchmark's pages to disk."""
STEAL_MAX = 0.03
"""A round is disturbed if the hypervisor took a larger share of its time."""


class StealMonitor:
    """Rejects the disturbed rounds of one comparison, for up to ``patience_s``."""

    def __init__(self, patience_s: float = 0.0, wants_idle: bool = False) -> None:
        """With ``wants_idle``, the CPU time of other programs counts as stolen."""
        self._patience_s = patience_s
        self._wants_idle = wants_idle
        self._start = (0.0, 0.0)
        self._accepted_s = self._stolen_s = 0.0
        self.repeated_s = 0.0
        """Total duration of the rejected rounds."""

    def start_round(self) -> None:
        self._start = self._clocks()

    def accept_round(self) -> bool:
        """End the round; return False if it should be repeated."""
        now, steal = self._clocks()
        start, start_steal = self._start
        round_s = now - start
        stolen_s = steal - start_steal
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

    def _clocks(self) -> tuple[float, float]:
        now, steal_s = _read_clocks()
        return now, steal_s + (_other_programs_s() if self._wants_idle else 0)


def _other_programs_s() -> float:
    """Return the CPU time, per CPU, of all programs but this one and its children."""
    own = {os.getpid(), *(p.pid for p in psutil.Process().children(recursive=True))}
    times = [
        process.info["cpu_times"]
        for process in psutil.process_iter(["ppid", "cpu_times"])
        if process.pid not in own and process.info["ppid"] != KERNEL_THREADS
    ]
    return float(sum(sum(t[:4]) for t in times if t)) / (os.cpu_count() or 1)


def _read_clocks() -> tuple[float, float]:
    """Return the time, and the steal time of the average CPU, in seconds."""
    steal_s = getattr(psutil.cpu_times(), "steal", 0.0) / (os.cpu_count() or 1)
    return time.monotonic(), steal_s
