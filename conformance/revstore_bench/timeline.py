"""Keeps what a round's averages hide: when a store was slow, and all its latencies."""

from __future__ import annotations

from bisect import bisect
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import accumulate, pairwise
from math import ceil, log
from operator import itemgetter

import msgspec

INTERVAL_S = 0.1
BUCKET_RATIO = 1.02
"""The precision of a percentile over several rounds."""
QUANTILES = {"p50_us": 0.5, "p99_us": 0.99, "p999_us": 0.999, "max_us": 1.0}
TAIL_MIN = 5
"""A high percentile needs this many latencies above it; otherwise it is an outlier."""

Steps = list[tuple[float, float]]
"""Consecutive intervals: the duration of each in seconds, and its value."""
Progress = list[tuple[float, int]]
"""Times in seconds, and the number of calls that had finished by each."""


class Timeline(msgspec.Struct, frozen=True):
    """One subject's round over time."""

    rates: Steps = []
    """The throughput at full speed."""
    slowest_us: Steps = []
    """The highest latency of the calls that were due in each interval."""
    histogram: dict[int, int] = {}
    """The number of latencies in microseconds up to each power of ``BUCKET_RATIO``."""
    by_kind: dict[str, dict[int, int]] = {}
    """The histogram of each kind of call, such as "get"."""


def rate_steps(progress: Progress, keys_per_call: float) -> Steps:
    """Return the throughput in equal intervals, until the last call has finished."""
    points = [(0.0, 0), *progress]
    seconds, total = points[-1]

    def finished_by(time_s: float) -> float:
        after = bisect(points, time_s, key=itemgetter(0))
        (start_s, first), (end_s, last) = points[after - 1 : after + 1]
        return first + (last - first) * (time_s - start_s) / (end_s - start_s)

    count = max(1, round(seconds / INTERVAL_S))
    width_s = seconds / count
    edges = [0, *(finished_by(n * width_s) for n in range(1, count)), total]
    rates = [(b - a) * keys_per_call / width_s for a, b in pairwise(edges)]
    return [(round(width_s, 4), round(rate, 1)) for rate in rates]


def latency_steps(latencies: Sequence[float], rate: float) -> Steps:
    """Return the highest latency in each interval, given those of the calls in order."""
    size = max(1, round(rate * INTERVAL_S))
    parts = [latencies[n : n + size] for n in range(0, len(latencies), size)]
    return [(round(len(part) / rate, 4), round(max(part), 1)) for part in parts]


def histogram(latencies: Iterable[float]) -> dict[int, int]:
    return dict(Counter(ceil(log(max(us, 0.01), BUCKET_RATIO)) for us in latencies))


def pooled_quantile(timelines: Sequence[Timeline], quantile: float) -> float | None:
    """Return a quantile of all rounds' latencies; None if there are too few."""
    counts = sum((Counter(each.histogram) for each in timelines), Counter[int]())
    return histogram_quantile(counts, quantile)


def histogram_quantile(counts: Counter[int], quantile: float) -> float | None:
    """Return a quantile of a histogram's latencies; None if there are too few."""
    total = counts.total()
    if not total or not is_supported(quantile, total):
        return None
    buckets = sorted(counts)
    ranks = accumulate(counts[bucket] for bucket in buckets)
    wanted = _position(quantile, total)
    bucket = next(b for b, rank in zip(buckets, ranks, strict=True) if rank > wanted)
    return BUCKET_RATIO**bucket


def percentiles(latencies: list[float]) -> dict[str, float]:
    """Return the ``QUANTILES`` that this many latencies support."""
    ordered = sorted(latencies)
    count = len(latencies)
    return {
        name: ordered[_position(quantile, count)]
        for name, quantile in QUANTILES.items()
        if is_supported(quantile, count)
    }


def is_supported(quantile: float, count: int) -> bool:
    """Return True if ``count`` latencies are enough to estimate a quantile."""
    return quantile in (0.5, 1.0) or round(count * (1 - quantile), 6) >= TAIL_MIN


def _position(quantile: float, count: int) -> int:
    return min(int(quantile * count), count - 1)
