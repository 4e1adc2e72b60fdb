"""Performance ratios with confidence intervals.

Subjects are measured in the same rounds, so a temporary slowdown cancels out in their
ratio. We use the Hodges-Lehmann estimator with a Wilcoxon signed-rank interval; both
are distribution-free and robust against outliers. A cost that comes in bursts is no
outlier, so it is compared by its mean.

An interval's *risk* is the probability that it misses the true ratio. The risks of
several intervals add up, so they share ``FALSE_POSITIVE_RATE``.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from itertools import accumulate, combinations_with_replacement
from math import cos, exp, inf, log, pi, sin, sqrt, tan
from statistics import fmean, median, stdev

import msgspec

FALSE_POSITIVE_RATE = 0.02
"""Probability of reporting a difference between two identical subjects."""
RELATIVE_DIFFERENCE_MIN = 0.02
"""Smaller differences are ignored."""
FIRST_LOOK = 10
"""The number of rounds after which a comparison first looks for a verdict."""
MEAN_ROUNDS_MIN = 7
"""Fewer rounds say too little about their own spread."""


class Ratio(msgspec.Struct, frozen=True):
    """A ratio and its confidence interval."""

    value: float
    low: float
    high: float

    def __str__(self) -> str:
        return f"{self.value:.2f} x ({self.low:.2f} to {self.high:.2f})"

    @property
    def differs(self) -> bool:
        """True if the difference is significant and large enough to matter."""
        significant = not self.low <= 1 <= self.high
        return significant and abs(log(self.value)) > RELATIVE_DIFFERENCE_MIN


def next_look(rounds: int) -> int:
    """Return when to look for a verdict, now or later: after 10, 20, 40... rounds."""
    look = FIRST_LOOK
    while look < rounds:
        look *= 2
    return look


def risk_of_look(rounds: int) -> float:
    """Return the risk for a comparison that may go on until it has a verdict.

    The first look gets a third of the risk, and each later one half as much as the one
    before. That leaves a third for the error of ``mean_ratio`` with lopsided noise. If
    the time ends between two looks, the last interval takes the place of the next look.
    """
    return FALSE_POSITIVE_RATE / 3 * FIRST_LOOK / next_look(rounds)


def paired_ratio(
    first: Sequence[float], second: Sequence[float], risk: float = FALSE_POSITIVE_RATE
) -> Ratio | None:
    """Return the ratio of two subjects measured in the same rounds."""
    logs = [log(a / b) for a, b in zip(first, second, strict=False) if a > 0 and b > 0]
    if not logs:
        return None
    pairs = combinations_with_replacement(logs, 2)
    return _ratio([(a + b) / 2 for a, b in pairs], _rank_bound(len(logs), risk))


def mean_ratio(
    first: Sequence[float], second: Sequence[float], risk: float = FALSE_POSITIVE_RATE
) -> Ratio | None:
    """Return the ratio of two subjects' means, with the delta method's interval."""
    pairs = [(a, b) for a, b in zip(first, second, strict=False) if a > 0 and b > 0]
    if not pairs:
        return None
    count = len(pairs)
    ours, theirs = map(fmean, zip(*pairs, strict=True))
    if count < MEAN_ROUNDS_MIN:
        return Ratio(ours / theirs, 0.0, inf)
    error = stdev(a / ours - b / theirs for a, b in pairs) / sqrt(count)
    spread = exp(student_quantile(risk, count - 1) * error)
    return Ratio(ours / theirs, ours / theirs / spread, ours / theirs * spread)


def _ratio(differences: list[float], bound: int) -> Ratio:
    """Return the ratio and interval; a negative ``bound`` means too few samples."""
    value = exp(median(differences))
    if bound < 0:
        return Ratio(value, 0.0, inf)
    differences.sort()
    return Ratio(value, exp(differences[bound]), exp(differences[-1 - bound]))


@cache
def student_quantile(risk: float, degrees: int) -> float:
    """Return the value that the size of Student's t exceeds with probability ``risk``."""
    low, high = 0.0, pi / 2
    for _ in range(50):
        angle = (low + high) / 2
        if _probability_within(angle, degrees) < 1 - risk:
            low = angle
        else:
            high = angle
    return sqrt(degrees) * tan(high)


def _probability_within(angle: float, degrees: int) -> float:
    """Abramowitz and Stegun, 26.7.3 and 26.7.4; ``angle`` is atan(t / sqrt(degrees))."""
    is_odd = degrees % 2
    term = cos(angle) if is_odd else 1.0
    total = 0.0
    for power in range(is_odd, degrees - 1, 2):
        total += term
        term *= cos(angle) ** 2 * (power + 1) / (power + 2)
    return (angle + sin(angle) * total) * 2 / pi if is_odd else sin(angle) * total


@cache
def _rank_bound(count: int, risk: float) -> int:
    """Return how many pairwise means to trim from each end; -1 if too few samples."""
    # ways[s] is the number of subsets of the ranks 1..n that sum to s.
    ways = [1]
    for rank in range(1, count + 1):
        padding = [0] * rank
        ways = [a + b for a, b in zip(ways + padding, padding + ways, strict=True)]
    tail: float = risk / 2 * 2**count
    return sum(below <= tail for below in accumulate(ways)) - 1
