"""Gives a report the form that ``--csv`` writes: a row for each figure."""

from __future__ import annotations

import csv
import io
from collections.abc import Iterator
from math import inf

from revstore_bench.latencies import Latency
from revstore_bench.latency_tables import PERCENTILES
from revstore_bench.metrics import get_metric
from revstore_bench.results import Run
from revstore_bench.standings import Standing, standings
from revstore_bench.tables import metric_names

COLUMNS = (
    "workload",
    "runs_as",
    "contender",
    "durability",
    "standing",
    "call",
    "offered",
    "metric",
    "value",
    "unit",
    "best",
    "ratio_to_best",
    "ratio_low",
    "ratio_high",
    "problem",
)
FORMULA_STARTS = ("=", "+", "-", "@")

Record = dict[str, str | float]


def to_csv(run: Run) -> str:
    """Return all figures. Only those that decide a workload have a ratio."""
    with io.StringIO() as file:
        # The quotes keep a name in one cell where the separator is a semicolon.
        writer = csv.DictWriter(file, COLUMNS, quoting=csv.QUOTE_NONNUMERIC)
        writer.writeheader()
        for _, results in run.comparisons():
            for standing in standings(results):
                for record in _records(standing):
                    writer.writerow({k: _cell(value) for k, value in record.items()})
        return file.getvalue()


def _records(standing: Standing) -> Iterator[Record]:
    result = standing.result
    deciding = result.comparison.decided_by
    common: Record = {
        "workload": result.comparison.name,
        "runs_as": result.comparison.level,
        "contender": result.subject,
        "durability": result.durability,
        "standing": standing.place,
    }
    if standing.best is None:
        yield common | {"metric": deciding, "problem": result.problem}
        return
    for metric in metric_names([result]):
        value = result.overall(metric)
        if value is not None:
            figure: Record = {"value": value, "unit": get_metric(metric).unit}
            ratio = _ratio(standing) if metric == deciding else {}
            yield common | {"metric": metric} | figure | ratio
    offered = result.typical("offered") or ""
    for kind, latency in result.latencies().items():
        yield from _percentiles(common | {"call": kind, "offered": offered}, latency)
    for point in result.curve:
        step = common | {"call": "curve", "offered": point.offered}
        yield step | {"metric": "achieved", "value": point.achieved, "unit": "/s"}
        # The latency of a growing queue depends only on how long the step lasted.
        if not point.is_saturated:
            yield from _percentiles(step, point.latency)


def _percentiles(record: Record, latency: Latency) -> Iterator[Record]:
    for name in PERCENTILES:
        if value := getattr(latency, name):
            yield record | {"metric": name, "value": value, "unit": "us"}


def _ratio(standing: Standing) -> Record:
    assert standing.best
    record: Record = {"best": standing.best.subject}
    if standing.is_best:
        record["ratio_to_best"] = 1.0
    elif ratio := standing.ratio:
        record["ratio_to_best"] = ratio.value
        if ratio.high < inf:
            record |= {"ratio_low": ratio.low, "ratio_high": ratio.high}
    return record


def _cell(value: str | float) -> str | float:
    if not isinstance(value, str):
        return float(f"{value:.6g}")
    # A spreadsheet would run such a name as a formula, even in quotes.
    return f"'{value}" if value.lstrip().startswith(FORMULA_STARTS) else value
