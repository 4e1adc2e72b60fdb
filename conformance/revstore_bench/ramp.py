"""Plans the steps of the load curves, which offer rising rates until saturation.

Each subject's rates are shares of its own throughput, since a common scale would have
few points for the slowest. All run the same calls, so that their stores stay alike.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from statistics import harmonic_mean

from revstore_bench.latencies import LoadPoint, summarize
from revstore_bench.rounds import P99_CALLS
from revstore_bench.timeline import histogram

SHARES = (0.1, 0.3, 0.5, 0.7, 0.9, 1.15, 1.5, 2, 3, 5, 8, 16)
"""A server can exceed its throughput, because more waiting calls share each sync."""
PLANNED_STEPS = 12
"""The usual nine or ten, and the time to prepare them."""
STEP_MIN_S = 0.05
STEP_MAX_S = 5.0
STRETCH_MAX = 3
"""A step may take this many times as long, if that gives it a 99th percentile."""
CALLS_MIN = 20
CALLS_MAX = 60_000
"""Enough for a 99.9th percentile. Preparing a call can take longer than running it."""
CALLS_SHARE_MAX = 1.5
"""Later steps get shorter instead, because a saturated subject has to run them too."""


class Ramp:
    """The steps for subjects with these ``rates``, in calls per second."""

    def __init__(self, rates: Mapping[str, float], seconds: float, most: int) -> None:
        """Plan for ``seconds`` in all, and ``most`` calls in a step."""
        self._rates = rates
        self._mean_rate = harmonic_mean(list(rates.values()))
        step_s = seconds / PLANNED_STEPS / len(rates)
        self._step_s = min(STEP_MAX_S, max(STEP_MIN_S, step_s))
        self._most = min(most, CALLS_MAX)
        self._shares = iter(SHARES)
        self._share = 0.0
        self._saturated: set[str] = set()
        self._has_kept_up = True
        """True if some subject has kept up with the current step."""
        self.calls = 0
        """The size of the current step."""

    def advance(self, left_s: float) -> bool:
        """Begin the next step; return False if none is needed, or there is no time."""
        self._share = next(self._shares, 0.0)
        if not (self._share and self._has_kept_up):
            return False
        self._has_kept_up = False
        wanted = min(self._share, CALLS_SHARE_MAX) * self._mean_rate * self._step_s
        if wanted < P99_CALLS <= STRETCH_MAX * wanted:
            wanted = P99_CALLS
        self.calls = min(self._most, max(CALLS_MIN, int(wanted)))
        needed_s = len(self._rates) * self.calls / self._mean_rate / min(self._share, 1)
        return needed_s < left_s

    def offered(self, subject: str) -> float:
        return self._share * self._rates[subject]

    def record(self, subject: str, point: LoadPoint) -> bool:
        """Note a subject's step; return False if its curve has ended before."""
        if subject in self._saturated:
            return False
        if point.is_saturated:
            self._saturated.add(subject)
        else:
            self._has_kept_up = True
        return True


def load_point(offered: float, latencies_us: Sequence[float]) -> LoadPoint:
    """Summarize a step, given the latencies in the order in which the calls were due."""
    ends_s = sorted(
        number / offered + latency_us / 1e6
        for number, latency_us in enumerate(latencies_us, 1)
    )
    # The best moment of the second half decides: a stall at the end is no saturation.
    achieved = max(
        done / end_s for done, end_s in enumerate(ends_s, 1) if 2 * done > len(ends_s)
    )
    return LoadPoint(offered, achieved, summarize([histogram(latencies_us)]))
