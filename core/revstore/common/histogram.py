"""Latency histograms with etcd's buckets."""

from __future__ import annotations

from bisect import bisect_left

DISK_BOUNDS_S = tuple(0.001 * 2**power for power in range(14))
"""From 1 ms to 8 s, for WAL syncs and backend commits."""
NETWORK_BOUNDS_S = tuple(0.0001 * 2**power for power in range(16))
"""From 0.1 ms to 3 s, for round trips between members."""
WORK_BOUNDS_S = tuple(0.0001 * 2**power for power in range(20))
"""From 0.1 ms to 52 s, for applying an entry and for reading a range."""


class Histogram:
    """Counts values in buckets. One thread may write while others read."""

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        """Per-bucket (not cumulative) counts. The last bucket is unbounded."""
        self.total = 0.0

    def observe(self, value: float) -> None:
        self.counts[bisect_left(self.bounds, value)] += 1
        self.total += value

    def observe_many(self, value: float, count: int) -> None:
        self.counts[bisect_left(self.bounds, value)] += count
        self.total += value * count


class Durations:
    """The histograms of a metric that has etcd's label ``success``."""

    __slots__ = ("failed", "succeeded")

    def __init__(self, bounds: tuple[float, ...] = WORK_BOUNDS_S) -> None:
        self.succeeded = Histogram(bounds)
        self.failed = Histogram(bounds)

    def share(self, seconds: float, count: int, successes: int) -> None:
        """Record operations that ran together, each with an equal part of the time."""
        self.succeeded.observe_many(seconds / count, successes)
        if successes < count:
            self.failed.observe_many(seconds / count, count - successes)
