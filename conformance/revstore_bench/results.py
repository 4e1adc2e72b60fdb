"""Benchmark results and their file format."""

from __future__ import annotations

import os
import zlib
from base64 import b64decode, b64encode
from collections.abc import Iterable, Sequence
from pathlib import Path
from statistics import median
from typing import Any

import msgspec

from revstore.common.extras import arrow_obstacle, install_hint
from revstore.common.file_kinds import wrong_kind
from revstore.common.quantities import parse_size
from revstore.errors import UsageError
from revstore_bench.latencies import Latency, LoadPoint, latency_by_kind
from revstore_bench.metrics import BURSTY, OVERALL, format_metric
from revstore_bench.timeline import QUANTILES, Timeline, pooled_quantile

COLUMNS = dict.fromkeys(("contest", "level", "subject", "durability"), "string")
COLUMNS |= {"round": "int32", "metric": "string", "value": "float64"}
RUN_KEY = b"revstore_bench"
TIMELINES_KEY = b"revstore_bench_timelines"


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
    disk: str = ""
    """The limits of the disk in words, if it had any."""
    is_steady: bool = False
    """True if the stores were aged, and stayed open for all rounds."""

    def on_disk(self, limits: str) -> Comparison:
        """Return the same comparison on a disk with these limits."""
        suffix = f" at {limits}" if limits else ""
        name = self.name + suffix
        title = self.title + suffix
        return msgspec.structs.replace(self, name=name, title=title, disk=limits)

    @property
    def workload_title(self) -> str:
        title = self.title.removesuffix(f" at {self.disk}")
        return title.removesuffix(f", {self.size}")

    def is_bursty(self, metric: str) -> bool:
        """Return True if the rounds of a metric are averaged; see ``BURSTY``."""
        return metric in BURSTY and bool(self.is_steady or self.size or self.disk)

    @property
    def size_bytes(self) -> int:
        return parse_size(self.size) if self.size else 0


class Software(msgspec.Struct, frozen=True):
    """A plugin that a subject runs on."""

    role: str
    name: str
    version: str
    """The packages and the engine, each with its version."""
    options: str = ""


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
    timelines: list[Timeline] = []
    """One for each sample, if the benchmark records them."""
    left_out: dict[str, str] = {}
    """The metrics that are not reported, each with the reason."""
    software: list[Software] = []
    curve: list[LoadPoint] = []
    """The latency at rising rates, which ends at saturation unless time ran out."""
    compaction: str = ""
    """How often the history was compacted, in words; empty if that is not recorded."""
    checked_answers: int = 0
    """The number of keys whose values were read back, and found to be right."""
    source: str = ""
    """The name of the file that it was loaded from."""

    @property
    def key(self) -> tuple[str, str, str]:
        return self.comparison.level, self.comparison.name, self.subject

    def values(self, metric: str) -> list[float]:
        return [sample[metric] for sample in self.samples if metric in sample]

    def typical(self, metric: str) -> float | None:
        """Return the median of the rounds, or the mean of a bursty metric."""
        values = self.values(metric)
        average = BURSTY[metric] if self.comparison.is_bursty(metric) else median
        return average(values) if values else None

    def overall(self, metric: str) -> float | None:
        """Return the figure to report: a maximum or a percentile covers all rounds."""
        values = self.values(metric)
        combine = OVERALL.get(metric) or OVERALL.get(metric.partition(" during ")[0])
        if combine and values:
            return combine(values)
        if metric in QUANTILES and (highest := self.values("max_us")):
            # The histogram rounds up.
            pooled = pooled_quantile(self.timelines, QUANTILES[metric])
            return min(pooled, max(highest)) if pooled else self.typical(metric)
        return self.typical(metric)

    def latencies(self) -> dict[str, Latency]:
        """Return the latency at the rate ``offered``; see ``latency_by_kind``."""
        return latency_by_kind(self.timelines)

    def format(self, metric: str) -> str:
        return format_metric(metric, self.overall(metric))


Comparisons = Sequence[tuple[Comparison, Sequence[Result]]]


class Run(msgspec.Struct):
    """All results, in the order they were measured."""

    machine: dict[str, str]
    results: list[Result] = []
    machines: dict[str, dict[str, str]] = {}
    """The description in each file that was loaded, by ``Result.source``."""
    replaced: list[Result] = []
    """The results that gave way to those of a later file."""

    def machine_of(self, result: Result) -> dict[str, str]:
        return self.machines.get(result.source, self.machine)

    def select(self, results: Sequence[Result]) -> Run:
        """Return a run of some results, with only the descriptions of their files."""
        machines = {result.source: self.machine_of(result) for result in results}
        return Run(_describe_all(machines.values()), list(results), machines)

    def by_disk(self) -> dict[str, Run]:
        """Split the run by the limits of the disk, beginning with none."""
        disks = dict.fromkeys(result.comparison.disk for result in self.results)
        return {
            disk: self.select([r for r in self.results if r.comparison.disk == disk])
            for disk in sorted(disks, key=bool)
        }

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
    bare = [msgspec.structs.replace(r, samples=[], timelines=[]) for r in run.results]
    timelines = msgspec.json.encode([result.timelines for result in run.results])
    metadata = {
        RUN_KEY: msgspec.json.encode(Run(run.machine, bare)),
        # Parquet compresses no metadata, and expects text.
        TIMELINES_KEY: b64encode(zlib.compress(timelines)),
    }
    schema = arrow.schema(COLUMNS, metadata)
    path.parent.mkdir(parents=True, exist_ok=True)
    table = arrow.Table.from_pylist(named, schema)
    parquet.write_table(table, path, compression="zstd")


def load(paths: Iterable[Path]) -> Run:
    """Load one or more files as a single run.

    If files share a comparison, the last one wins: subjects are only comparable when
    they were measured together.
    """
    paths = list(dict.fromkeys(paths))
    has_unique_names = len({path.name for path in paths}) == len(paths)
    runs = {_text(p.name if has_unique_names else p): _load(p) for p in paths}
    newest = {result.key[:2]: run for run in runs.values() for result in run.results}
    machines = {name: run.machine for name, run in runs.items()}
    merged = Run(_describe_all(machines.values()), machines=machines)
    for name, run in runs.items():
        for result in run.results:
            result.source = name
            is_newest = newest[result.key[:2]] is run
            (merged.results if is_newest else merged.replaced).append(result)
    return merged


def _text(path: Path | str) -> str:
    """Reports are UTF-8, and a file's name need not be."""
    return os.fsencode(path).decode(errors="replace")


def _describe_all(machines: Iterable[dict[str, str]]) -> dict[str, str]:
    """Return one description, with each of the values in which the machines differ."""
    values: dict[str, dict[str, None]] = {}
    for machine in machines:
        for key, value in machine.items():
            values.setdefault(key, {})[value] = None
    return {
        key: ("; " if key == "warning" else " and ").join(texts)
        for key, texts in values.items()
    }


def _load(path: Path) -> Run:
    _, parquet = _arrow()
    try:
        table = parquet.read_table(path)
        run = msgspec.json.decode(table.schema.metadata[RUN_KEY], type=Run)
        if packed := table.schema.metadata.get(TIMELINES_KEY):
            text = zlib.decompress(b64decode(packed))
            timelines = msgspec.json.decode(text, type=list[list[Timeline]])
            for result, each in zip(run.results, timelines, strict=True):
                result.timelines = each
    except (OSError, ValueError, KeyError, TypeError, zlib.error) as exc:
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
