"""Latency histograms with etcd's buckets."""

from __future__ import annotations

from bisect import bisect_left

DISK_BOUNDS_S = tuple(0.001 * 2**power for power in range(14))
"""From 1 ms to 8 s, for WAL syncs and backend commits."""
NETWORK_BOUNDS_S = tuple(0.0001 * 2**power for power in range(16))
"""From 0.1 ms to 3 s, for round trips between members."""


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
