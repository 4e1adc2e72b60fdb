"""Benchmark results and their file format."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from statistics import median
from typing import Any

import msgspec

from revstore.common.extras import install_hint
from revstore.common.file_kinds import wrong_kind
from revstore.errors import UsageError


class Metric(msgspec.Struct, frozen=True):
    title: str
    unit: str
    higher_is_better: bool = False


METRICS = {
    "rate": Metric("throughput", "/s", higher_is_better=True),
    "p50_us": Metric("median latency", "us"),
    "p99_us": Metric("p99 latency", "us"),
    "p999_us": Metric("p99.9 latency", "us"),
    "max_us": Metric("max latency", "us"),
    "cpu_us": Metric("CPU time", "us"),
    "cpu_s": Metric("total CPU time", "s"),
    "cpu_us_database": Metric("database CPU time", "us"),
    "generator_us": Metric("load generator CPU time", "us"),
    "memory_mb": Metric("memory usage", "MB"),
    "disk_mb": Metric("disk usage", "MB"),
    "shrunk_mb": Metric("disk usage after deleting half and defragmenting", "MB"),
    "written": Metric("write amplification", "x"),
    "open_ms": Metric("time to open", "ms"),
    "seconds": Metric("duration", "s"),
    "elections": Metric("leader changes", "terms"),
}


def get_metric(name: str) -> Metric:
    """Look up a metric; ``max_us during X`` is derived from ``max_us``."""
    base, during, event = name.partition(" during ")
    metric = METRICS[base]
    return msgspec.structs.replace(metric, title=metric.title + during + event)


class Comparison(msgspec.Struct, frozen=True):
    """Describes a benchmark that is run on several subjects."""

    name: str
    title: str
    level: str = "embedded"
    decided_by: str = "rate"
    """The metric that determines the winner."""
    workload: str = ""
    """The workload as TOML, if there is one."""


class Result(msgspec.Struct):
    """One subject's measurements in one comparison."""

    comparison: Comparison = msgspec.field(name="contest")  # The name in saved files.
    subject: str
    durability: str = ""
    samples: list[dict[str, float]] = []
    """One sample per round; all subjects run in the same rounds."""
    problem: str = ""
    """The error that cut the measurements short, if any."""
    disturbed: list[dict[str, float]] = []
    """Samples of rounds that were repeated because of steal time. They do not count."""

    @property
    def key(self) -> tuple[str, str, str]:
        return self.comparison.level, self.comparison.name, self.subject

    def values(self, metric: str) -> list[float]:
        return [sample[metric] for sample in self.samples if metric in sample]

    def median(self, metric: str) -> float | None:
        values = self.values(metric)
        return median(values) if values else None


Comparisons = Sequence[tuple[Comparison, Sequence[Result]]]


class Run(msgspec.Struct):
    """All results, in the order they were measured."""

    machine: dict[str, str]
    results: list[Result] = []

    def comparisons(self, level: str | None = None) -> Comparisons:
        """Group the results by comparison, optionally for one level only."""
        groups: dict[tuple[str, str], list[Result]] = {}
        for result in self.results:
            if level in (None, result.comparison.level):
                groups.setdefault(result.key[:2], []).append(result)
        return [(results[0].comparison, results) for results in groups.values()]


def save(run: Run, path: Path) -> None:
    """Save all samples to a Parquet file, one row per metric and round."""
    arrow, parquet = _arrow()
    rows = [
        {
            "contest": result.comparison.name,
            "level": result.comparison.level,
            "subject": result.subject,
            "durability": result.durability,
            "round": number,
            "metric": metric,
            "value": value,
        }
        for result in run.results
        for number, sample in enumerate(result.samples)
        for metric, value in sample.items()
    ]
    # Metadata: the machine, the workloads, errors, and the disturbed samples.
    without_samples = [msgspec.structs.replace(r, samples=[]) for r in run.results]
    metadata = msgspec.json.encode(Run(run.machine, without_samples))
    fields = [("contest", "string"), ("level", "string"), ("subject", "string")]
    fields += [("durability", "string"), ("round", "int32"), ("metric", "string")]
    schema = arrow.schema([*fields, ("value", "float64")], {"revstore_bench": metadata})
    path.parent.mkdir(parents=True, exist_ok=True)
    table = arrow.Table.from_pylist(rows, schema)
    parquet.write_table(table, path, compression="zstd")


def load(paths: Iterable[Path]) -> Run:
    """Load one or more files as a single run.

    If files share a comparison, the last one wins: subjects are only comparable when
    they were measured together.
    """
    runs = [_load(path) for path in paths]
    results: list[Result] = []
    for run in runs:
        comparisons = {result.key[:2] for result in run.results}
        results = [r for r in results if r.key[:2] not in comparisons] + run.results
    return Run(runs[0].machine, results)


def _load(path: Path) -> Run:
    _, parquet = _arrow()
    try:
        table = parquet.read_table(path)
        run = msgspec.json.decode(table.schema.metadata[b"revstore_bench"], type=Run)
    except (OSError, ValueError, KeyError, TypeError) as exc:
        raise UsageError(wrong_kind(path, "a benchmark result file")) from exc
    by_name = {result.key: result for result in run.results}
    for row in table.to_pylist():
        samples = by_name[row["level"], row["contest"], row["subject"]].samples
        while len(samples) <= row["round"]:
            samples.append({})
        samples[row["round"]][row["metric"]] = row["value"]
    return run


def _arrow() -> tuple[Any, Any]:
    try:
        import pyarrow.parquet
    except ModuleNotFoundError as exc:
        raise UsageError(f"pyarrow is required: {install_hint('bench')}") from exc
    return pyarrow, pyarrow.parquet


def format_metric(metric: str, value: float | None) -> str:
    """Format a value with three significant digits and its unit."""
    if value is None:
        return "-"
    unit = get_metric(metric).unit
    if unit == "us" and value >= 1000:
        value, unit = value / 1000, "ms"
    if value >= 100:
        text = f"{round(value, 3 - len(str(int(value)))):,.0f}"
    else:
        text = f"{value:.3g}"
    return text + (unit if unit in ("/s", "x") else f" {unit}")


def subject_names(results: Sequence[Result]) -> list[str]:
    return list(dict.fromkeys(result.subject for result in results))
