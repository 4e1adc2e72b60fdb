"""The metrics that samples have, and their units."""

from __future__ import annotations

from collections.abc import Callable
from statistics import fmean, harmonic_mean

import msgspec


class Metric(msgspec.Struct, frozen=True):
    title: str
    unit: str
    higher_is_better: bool = False


METRICS = {
    "rate": Metric("throughput", "/s", higher_is_better=True),
    "offered": Metric("offered calls", "/s"),
    "p50_us": Metric("median latency", "us"),
    "p99_us": Metric("p99 latency", "us"),
    "p999_us": Metric("p99.9 latency", "us"),
    "max_us": Metric("max latency", "us"),
    "get_p50_us": Metric("median latency of gets", "us"),
    "get_p99_us": Metric("p99 latency of gets", "us"),
    "event_p99_us": Metric("p99 delay of watch events", "us"),
    "cpu_us": Metric("CPU time", "us"),
    "cpu_s": Metric("total CPU time", "s"),
    "cpu_us_database": Metric("database CPU time", "us"),
    "generator_us": Metric("load generator CPU time", "us"),
    "memory_mb": Metric("memory usage", "MB"),
    "disk_mb": Metric("disk usage", "MB"),
    "shrunk_mb": Metric("disk usage after deleting half and defragmenting", "MB"),
    "written": Metric("write amplification", "x"),
    "space": Metric("space amplification", "x"),
    "disk_writes": Metric("disk writes per put", ""),
    "disk_kb": Metric("bytes written per put", "kB"),
    "open_ms": Metric("time to open", "ms"),
    "seconds": Metric("duration", "s"),
    "elections": Metric("leader changes", "terms"),
    "lag_s": Metric("median lag", "s"),
    "lag_max_s": Metric("max lag", "s"),
    "measured_s": Metric("time measured", "s"),
}
BURSTY: dict[str, Callable[[list[float]], float]] = {
    "rate": harmonic_mean,
    "cpu_us": fmean,
    "written": fmean,
}
"""In steady state, a few rounds pay for the others' background work, such as the merges
of an LSM tree. A median would hide it, so these metrics are averaged."""
PER_PUT = ("disk_writes", "disk_kb")
"""Reports show these for every workload, as "-" if they were not counted."""
OVERALL: dict[str, Callable[[list[float]], float]] = {
    "max_us": max,
    "lag_max_s": max,
    "memory_mb during load": max,
    "elections": sum,
    "measured_s": sum,
    **dict.fromkeys(PER_PUT, fmean),
}
"""Metrics whose name promises something other than a typical round."""


def get_metric(name: str) -> Metric:
    """Look up a metric; ``max_us during X`` is derived from ``max_us``."""
    base, during, event = name.partition(" during ")
    metric = METRICS[base]
    return msgspec.structs.replace(metric, title=metric.title + during + event)


def format_metric(metric: str, value: float | None) -> str:
    """Format a value with three significant digits and its unit."""
    if value is None:
        return "-"
    unit = get_metric(metric).unit
    if unit == "us" and value >= 1000:
        value = value / 1000
        unit = "ms"
    if value >= 100:
        text = f"{round(value, 3 - len(str(int(value)))):,.0f}"
    else:
        text = f"{value:.3g}"
    return text + (unit if unit in ("", "/s", "x") else f" {unit}")
