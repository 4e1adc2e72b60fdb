"""The results of a run, and their file format."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from statistics import median
from typing import Any

import msgspec

from revstore.errors import UsageError


class Metric(msgspec.Struct, frozen=True):
    """The name and unit of a metric."""

    title: str
    unit: str
    more_is_better: bool = False


METRICS = {
    "rate": Metric("throughput", "/s", more_is_better=True),
    "p50_us": Metric("latency, median", "us"),
    "p99_us": Metric("latency, 99 %", "us"),
    "p999_us": Metric("latency, 99.9 %", "us"),
    "max_us": Metric("latency, longest", "us"),
    "cpu_us": Metric("processor time", "us"),
    "generator_us": Metric("processor time of the load generator", "us"),
    "memory_mb": Metric("memory", "MB"),
    "disk_mb": Metric("space on disk", "MB"),
    "shrunk_mb": Metric("space after deleting half, compacted and defragmented", "MB"),
    "written": Metric("bytes written per byte stored", "x"),
    "open_ms": Metric("time to open", "ms"),
    "seconds": Metric("duration", "s"),
}


def metric_of(name: str) -> Metric:
    """Return the properties of a metric; ``max_us during X`` is based on ``max_us``."""
    base, during, event = name.partition(" during ")
    metric = METRICS[base]
    return msgspec.structs.replace(metric, title=metric.title + during + event)


class Contest(msgspec.Struct, frozen=True, kw_only=True):
    """The same work for several subjects."""

    name: str
    title: str
    decided_by: str = "rate"
    """The metric that determines the winner."""
    level: str = "embedded"
    workload: str = ""
    """The workload as TOML, if there is one."""


class Result(msgspec.Struct, kw_only=True):
    """The results of one subject in one contest."""

    contest: Contest
    subject: str
    durability: str = ""
    samples: list[dict[str, float]] = []
    """One sample per round; all subjects have the same rounds."""
    problem: str = ""
    """The reason why samples are missing."""

    def values(self, metric: str) -> list[float]:
        """Return the values of a metric in all rounds that have it."""
        return [sample[metric] for sample in self.samples if metric in sample]

    def median(self, metric: str) -> float | None:
        """Return the median of a metric, or None without values."""
        values = self.values(metric)
        return median(values) if values else None


class Run(msgspec.Struct):
    """All results, in the order in which they were measured."""

    machine: dict[str, str]
    results: list[Result] = []

    def contests(self) -> list[tuple[Contest, list[Result]]]:
        """Return the results grouped by contest."""
        groups: dict[tuple[str, str], list[Result]] = {}
        for result in self.results:
            groups.setdefault((result.contest.level, result.contest.name), []).append(
                result
            )
        return [(results[0].contest, results) for results in groups.values()]


def save(run: Run, path: Path) -> None:
    """Save all samples, with one row per metric and round. Raises: OSError."""
    arrow, parquet = _arrow()
    rows = [
        {
            "contest": result.contest.name,
            "level": result.contest.level,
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
    # Metadata: the machine, the workloads, and reasons for missing metrics.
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

    A contest of a later file replaces that of an earlier one, because only subjects
    that were measured in turns can be compared.

    Raises: UsageError.
    """
    runs = [_load(path) for path in paths]
    latest = {
        (r.contest.level, r.contest.name): number
        for number, run in enumerate(runs)
        for r in run.results
    }
    results = [
        result
        for number, run in enumerate(runs)
        for result in run.results
        if latest[result.contest.level, result.contest.name] == number
    ]
    return Run(runs[0].machine, results)


def _load(path: Path) -> Run:
    _, parquet = _arrow()
    try:
        table = parquet.read_table(path)
        run = msgspec.json.decode(table.schema.metadata[b"revstore_bench"], type=Run)
    except (OSError, ValueError, KeyError, TypeError) as exc:
        raise UsageError(
            f"{path} is not a result file of 'revstore bench': {exc}"
        ) from exc
    by_name = {(r.contest.level, r.contest.name, r.subject): r for r in run.results}
    for row in table.to_pylist():
        samples = by_name[row["level"], row["contest"], row["subject"]].samples
        while len(samples) <= row["round"]:
            samples.append({})
        samples[row["round"]][row["metric"]] = row["value"]
    return run


def _arrow() -> tuple[Any, Any]:
    try:
        import pyarrow
        import pyarrow.parquet
    except ModuleNotFoundError as exc:
        raise UsageError(
            "Parquet files need pyarrow: pip install 'revstore[bench]'"
        ) from exc
    return pyarrow, pyarrow.parquet


def show(metric: str, value: float | None, *, unit: bool = True) -> str:
    """Format the value of a metric with three significant digits."""
    if value is None:
        return "-"
    unit_name = metric_of(metric).unit
    if unit_name == "us" and value >= 1000:
        value, unit_name = value / 1000, "ms"
    if value >= 100:
        text = f"{round(value, 3 - len(str(int(value)))):,.0f}"
    else:
        text = f"{value:.3g}"
    return text + (
        "" if not unit else unit_name if unit_name in ("/s", "x") else f" {unit_name}"
    )


def subject_names(results: Sequence[Result]) -> list[str]:
    """Return the names of the subjects, without duplicates, in order."""
    return list(dict.fromkeys(result.subject for result in results))
