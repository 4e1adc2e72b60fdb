"""A profiler for nested sections of code on a single thread."""

from __future__ import annotations

import functools
from collections import defaultdict
from collections.abc import Callable
from typing import Any

NO_SECTION = "outside"
TRIALS = 20_000


class Meter:
    """Measures each section's self time, minus the calibrated profiling overhead."""

    def __init__(self, clock: Callable[[], int]) -> None:
        self._clock = clock
        self._section = NO_SECTION
        self._since = clock()
        self._self_ns: defaultdict[str, float] = defaultdict(float)
        self._inner_overhead_ns = self._outer_overhead_ns = 0.0
        self._calibrate()

    def timed(self, section: str, function: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap a function so that its time is charged to ``section``."""
        clock, self_ns = self._clock, self._self_ns

        @functools.wraps(function)
        def timed(*args: Any, **kwargs: Any) -> Any:
            outer, self._section = self._section, section
            self_ns[outer] += clock() - self._since - self._outer_overhead_ns
            self._since = clock()
            try:
                return function(*args, **kwargs)
            finally:
                self_ns[section] += clock() - self._since - self._inner_overhead_ns
                self._section, self._since = outer, clock()

        return timed

    def patch(self, section: str, owner: Any, *names: str) -> None:
        """Replace functions on a class or module with timed wrappers."""
        for name in names:
            setattr(owner, name, self.timed(section, getattr(owner, name)))

    def take(self) -> dict[str, float]:
        """Return the nanoseconds spent in each section, and reset the counters."""
        times = {s: max(0.0, ns) for s, ns in self._self_ns.items() if s != NO_SECTION}
        self._self_ns.clear()
        return times

    def _calibrate(self) -> None:
        """Measure the timing overhead charged to a section and to its caller."""

        def loop(function: Callable[[], None]) -> None:
            for _ in range(TRIALS):
                function()

        self.timed("baseline", loop)(lambda: None)
        self.timed("outer", loop)(self.timed("inner", lambda: None))
        times = self.take()
        self._inner_overhead_ns = times["inner"] / TRIALS
        self._outer_overhead_ns = max(0.0, times["outer"] - times["baseline"]) / TRIALS
