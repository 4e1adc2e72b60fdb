"""Latency for each kind of call, and against the offered rate."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from revstore_bench.timeline import Timeline, histogram, histogram_quantile

ALL_CALLS = "all"
KEPT_UP_SHARE = 0.9
"""A store is saturated if it answers at less than this share of the offered rate."""


class Latency(msgspec.Struct, frozen=True):
    """The percentiles of some calls; None where the calls are too few for one."""

    calls: int
    p50_us: float | None = None
    p99_us: float | None = None
    p999_us: float | None = None


class LoadPoint(msgspec.Struct, frozen=True):
    """A store's response to one offered rate. Both rates are in calls per second."""

    offered: float
    achieved: float
    latency: Latency

    @property
    def is_saturated(self) -> bool:
        """True if calls piled up, so that a longer step would show higher latencies."""
        return self.achieved < KEPT_UP_SHARE * self.offered


def summarize(histograms: Iterable[Mapping[int, int]]) -> Latency:
    """Return the percentiles of several histograms together."""
    counts = sum(map(Counter, histograms), Counter[int]())
    return Latency(
        calls=counts.total(),
        p50_us=histogram_quantile(counts, 0.5),
        p99_us=histogram_quantile(counts, 0.99),
        p999_us=histogram_quantile(counts, 0.999),
    )


def histograms_by_kind(
    kinds: Iterable[str], latencies: Iterable[float]
) -> dict[str, dict[int, int]]:
    """Count the latencies of each kind, given the kind and the latency of each call."""
    groups: dict[str, list[float]] = defaultdict(list)
    for kind, latency in zip(kinds, latencies, strict=True):
        groups[kind].append(latency)
    return {kind: histogram(group) for kind, group in groups.items()}


def latency_by_kind(timelines: Sequence[Timeline]) -> dict[str, Latency]:
    """Return the latency of ``ALL_CALLS``, and then of each kind, over all rounds."""
    kinds = sorted({kind for each in timelines for kind in each.by_kind})
    found = {ALL_CALLS: summarize(each.histogram for each in timelines)}
    for kind in kinds:
        found[kind] = summarize(each.by_kind.get(kind, {}) for each in timelines)
    return {kind: latency for kind, latency in found.items() if latency.calls}
