"""The confidence interval for the ratio between two separate runs.

Their rounds are not paired, and there may be as few as two. This is Yuen's test on
logarithms: a t-test without the extreme rounds, so that one stall hides no change.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import exp, floor, inf, log, sqrt
from statistics import fmean
from typing import NamedTuple

from revstore_bench.statistics import student_quantile

TRIMMED_SHARE = 0.2
"""The share of the rounds that is dropped at each end."""
EXPONENT_MAX = 700
"""``exp`` overflows a little above this."""


class _Estimate(NamedTuple):
    """A run's logarithms, without the extremes."""

    mean: float
    rounds: int
    squares: float
    """The sum of the squared deviations, with each extreme set to its nearest value."""


def interval(
    now: Sequence[float], before: Sequence[float], risk: float
) -> tuple[float, float]:
    """Return the bounds of ``now / before``, which are wrong with probability ``risk``.

    Each run needs two values or more, all of them positive.
    """
    runs = _estimate(now), _estimate(before)
    difference = runs[0].mean - runs[1].mean
    # The first is too narrow if a short run is steady by chance, and the second if a
    # short run is noisier than a long one.
    error = max(_separate_error(runs, risk), _pooled_error(runs, risk))
    if error + abs(difference) > EXPONENT_MAX:
        return 0.0, inf
    return exp(difference - error), exp(difference + error)


def _estimate(values: Sequence[float]) -> _Estimate:
    logs = sorted(map(log, values))
    dropped = int(TRIMMED_SHARE * len(logs))
    kept = logs[dropped : len(logs) - dropped]
    winsorized = [kept[0]] * dropped + kept + [kept[-1]] * dropped
    middle = fmean(winsorized)
    return _Estimate(fmean(kept), len(kept), sum((x - middle) ** 2 for x in winsorized))


def _separate_error(runs: Sequence[_Estimate], risk: float) -> float:
    """Return Welch's margin of error, for which each run has its own variance."""
    variances = [run.squares / run.rounds / (run.rounds - 1) for run in runs]
    if not (total := sum(variances)):
        return 0.0
    shares = zip(variances, runs, strict=True)
    degrees = 1 / sum((part / total) ** 2 / (run.rounds - 1) for part, run in shares)
    return student_quantile(risk, max(1, floor(degrees))) * sqrt(total)


def _pooled_error(runs: Sequence[_Estimate], risk: float) -> float:
    """Return Student's margin of error, for which the runs have the same variance."""
    degrees = sum(run.rounds - 1 for run in runs)
    variance = sum(run.squares for run in runs) / degrees
    total = sum(variance / run.rounds for run in runs)
    return student_quantile(risk, degrees) * sqrt(total)
