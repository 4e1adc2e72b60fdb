"""Performance ratios with confidence intervals.

Subjects are measured in the same rounds, so a temporary slowdown cancels out in their
ratio. We use the Hodges-Lehmann estimator with a Wilcoxon signed-rank interval; both
are distribution-free and robust against outliers. A cost that comes in bursts is no
outlier, so it is compared by its mean.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate, combinations_with_replacement, product
from math import exp, log, sqrt
from statistics import fmean, median, stdev

import msgspec

FALSE_POSITIVE_RATE = 0.02
"""Probability of reporting a difference between two identical subjects."""
RELATIVE_DIFFERENCE_MIN = 0.02
"""Smaller differences are ignored."""
NORMAL_QUANTILE = 2.33
"""Quantile of the normal distribution for ``FALSE_POSITIVE_RATE``."""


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


def paired_ratio(first: Sequence[float], second: Sequence[float]) -> Ratio | None:
    """Return the ratio of two subjects measured in the same rounds."""
    logs = [log(a / b) for a, b in zip(first, second, strict=False) if a > 0 and b > 0]
    if not logs:
        return None
    pairs = combinations_with_replacement(logs, 2)
    return _ratio([(a + b) / 2 for a, b in pairs], _rank_bound(len(logs)))


def mean_ratio(first: Sequence[float], second: Sequence[float]) -> Ratio | None:
    """Return the ratio of two subjects' means, with the delta method's interval."""
    pairs = [(a, b) for a, b in zip(first, second, strict=False) if a > 0 and b > 0]
    if not pairs:
        return None
    count = len(pairs)
    ours, theirs = map(fmean, zip(*pairs, strict=True))
    if _rank_bound(count) < 0:
        return Ratio(ours / theirs, 0.0, float("inf"))
    error = stdev(a / ours - b / theirs for a, b in pairs) / sqrt(count)
    # Approximates Student's quantile from above.
    spread = exp(NORMAL_QUANTILE * (count - 1) / (count - 2.6) * error)
    return Ratio(ours / theirs, ours / theirs / spread, ours / theirs * spread)


def unpaired_ratio(first: Sequence[float], second: Sequence[float]) -> Ratio | None:
    """Return the ratio of two independent runs."""
    first_logs = [log(value) for value in first if value > 0]
    second_logs = [log(value) for value in second if value > 0]
    if not first_logs or not second_logs:
        return None
    n = len(first_logs)
    m = len(second_logs)
    bound = int(n * m / 2 - NORMAL_QUANTILE * sqrt(n * m * (n + m + 1) / 12))
    return _ratio([a - b for a, b in product(first_logs, second_logs)], bound)


def _ratio(differences: list[float], bound: int) -> Ratio:
    """Return the ratio and interval; a negative ``bound`` means too few samples."""
    value = exp(median(differences))
    if bound < 0:
        return Ratio(value, 0.0, float("inf"))
    differences.sort()
    return Ratio(value, exp(differences[bound]), exp(differences[-1 - bound]))


def _rank_bound(count: int) -> int:
    """Return how many pairwise means to trim from each end; -1 if too few samples."""
    # ways[s] is the number of subsets of the ranks 1..n that sum to s.
    ways = [1]
    for rank in range(1, count + 1):
        padding = [0] * rank
        ways = [a + b for a, b in zip(ways + padding, padding + ways, strict=True)]
    tail: float = FALSE_POSITIVE_RATE / 2 * 2**count
    return sum(below <= tail for below in accumulate(ways)) - 1
