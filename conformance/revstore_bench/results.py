"""Benchmark results and their file format."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from statistics import median
from typing import Any

import msgspec

from revstore.common.extras import arrow_obstacle, install_hint
from revstore.common.file_kinds import wrong_kind
from revstore.common.quantities import parse_size
from revstore.errors import UsageError
from revstore_bench.metrics import BURSTY, format_metric

COLUMNS = dict.fromkeys(("contest", "level", "subject", "durability"), "string")
COLUMNS |= {"round": "int32", "metric": "string", "value": "float64"}


class Comparison(msgspec.Struct, frozen=True):
    """Describes a benchmark that is run on several subjects."""

    name: str
    title: str
    level: str = "embedded"
    decided_by: str = "rate"
    """The metric that determines the winner."""
    workload: str = ""
    """The workload as TOML, if there is one."""
    size: str = ""
    """The amount of data, if the stores are in steady state; see ``steady``."""

    @property
    def workload_title(self) -> str:
        return self.title.removesuffix(f", {self.size}")

    @property
    def size_bytes(self) -> int:
        return parse_size(self.size) if self.size else 0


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

    def typical(self, metric: str) -> float | None:
        """Return the median of the rounds, or the mean of a bursty metric."""
        values = self.values(metric)
        average = BURSTY.get(metric, median) if self.comparison.size else median
        return average(values) if values else None

    def format(self, metric: str) -> str:
        return format_metric(metric, self.typical(metric))


Comparisons = Sequence[tuple[Comparison, Sequence[Result]]]


class Run(msgspec.Struct):
    """All results, in the order they were measured."""

    machine: dict[str, str]
    results: list[Result] = []

    def comparisons(self, level: str | None = None) -> Comparisons:
        """Group the results by comparison, smallest store first, or of one level."""
        groups: dict[tuple[str, str], list[Result]] = {}
        for result in sorted(self.results, key=lambda r: r.comparison.size_bytes):
            if level in (None, result.comparison.level):
                groups.setdefault(result.key[:2], []).append(result)
        return [(results[0].comparison, results) for results in groups.values()]


def save(run: Run, path: Path) -> None:
    """Save all samples to a Parquet file, one row per metric and round."""
    arrow, parquet = _arrow()
    rows = [
        (r.comparison.name, r.comparison.level, r.subject, r.durability, number, *item)
        for r in run.results
        for number, sample in enumerate(r.samples)
        for item in sample.items()
    ]
    named = [dict(zip(COLUMNS, row, strict=True)) for row in rows]
    # Metadata: the machine, the workloads, errors, and the disturbed samples.
    without_samples = [msgspec.structs.replace(r, samples=[]) for r in run.results]
    metadata = msgspec.json.encode(Run(run.machine, without_samples))
    schema = arrow.schema(COLUMNS, {"revstore_bench": metadata})
    path.parent.mkdir(parents=True, exist_ok=True)
    table = arrow.Table.from_pylist(named, schema)
    parquet.write_table(table, path, compression="zstd")


def load(paths: Iterable[Path]) -> Run:
    """Load one or more files as a single run.

    If files share a comparison, the last one wins: subjects are only comparable when
    they were measured together.
    """
    merged = Run({})
    for run in map(_load, paths):
        comparisons = {result.key[:2] for result in run.results}
        kept = [r for r in merged.results if r.key[:2] not in comparisons]
        # Keep the later files' warnings.
        merged = Run(run.machine | merged.machine, kept + run.results)
    return merged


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
    if obstacle := arrow_obstacle():
        raise UsageError(obstacle)
    try:
        import pyarrow.parquet
    except ModuleNotFoundError as exc:
        raise UsageError(f"pyarrow is required: {install_hint('bench')}") from exc
    return pyarrow, pyarrow.parquet


def subject_names(results: Sequence[Result]) -> list[str]:
    return list(dict.fromkeys(result.subject for result in results))
