"""The tables of latency: for each kind of call, and at rising rates."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from revstore_bench.latencies import ALL_CALLS, Latency, LoadPoint
from revstore_bench.metrics import format_metric
from revstore_bench.results import Result, Run, subject_names
from revstore_bench.sections import COLUMN_WIDTH, Section
from revstore_bench.tables import Row

PERCENTILES = {"p50_us": "p50", "p99_us": "p99", "p999_us": "p99.9"}
BY_KIND = (
    "All contenders were offered the same rate, in calls per second.",
    "A percentile that is missing had too few calls.",
)
SATURATED = "A store is saturated where it falls behind the offered rate."
ABOVE_THROUGHPUT = (
    "No compaction runs during these steps, and a server may have more calls in "
    "flight, so a store can exceed its throughput here."
)


def by_kind(run: Run) -> Section:
    """Return a row for each kind of call in each workload, with a line per percentile."""
    names = subject_names(run.results)
    table: list[Row] = [["workload", "call", "", *names]]
    for _, results in run.comparisons():
        table += _kind_rows([r for r in results if not r.problem], names)
    lines = BY_KIND if table[1:] else ()
    return Section("Latency by kind of call", lines, table, column_width=COLUMN_WIDTH)


def _kind_rows(results: Sequence[Result], names: Sequence[str]) -> Iterator[Row]:
    found = {result.subject: result.latencies() for result in results}
    kinds = dict.fromkeys(kind for each in found.values() for kind in each)
    # A blend of reads and writes describes neither, but old files have nothing else.
    if len(kinds) > 1:
        del kinds[ALL_CALLS]
    for number, kind in enumerate(kinds):
        latencies = [found.get(name, {}).get(kind, Latency(0)) for name in names]
        shown = [p for p in PERCENTILES if any(getattr(x, p) for x in latencies)]
        labels = "\n".join(PERCENTILES[name] for name in shown)
        cells = ["\n".join(_format(each, p) for p in shown) for each in latencies]
        yield ["" if number else _workload_and_rate(results), kind, labels, *cells]


def _workload_and_rate(results: Sequence[Result]) -> str:
    name = results[0].comparison.name
    offered = max(result.typical("offered") or 0 for result in results)
    return f"{name}\nat {format_metric('offered', offered)}" if offered else name


def _format(latency: Latency, percentile: str) -> str:
    return format_metric(percentile, getattr(latency, percentile))


def by_rate(run: Run) -> Section:
    """Return a row for each contender's curve, with a line for each offered rate."""
    header = ["workload", "contender", "offered", "achieved", *PERCENTILES.values()]
    table: list[Row] = [header]
    for comparison, results in run.comparisons():
        for number, result in enumerate(with_curves(results)):
            columns = zip(*map(_point_cells, result.curve), strict=True)
            head = ["" if number else comparison.name, result.subject]
            table.append([*head, *map("\n".join, columns)])
    lines = [SATURATED, ABOVE_THROUGHPUT] if table[1:] else []
    title = "Latency against the offered rate"
    return Section(title, lines, table, column_width=COLUMN_WIDTH)


def with_curves(results: Sequence[Result]) -> list[Result]:
    return [result for result in results if result.curve and not result.problem]


def _point_cells(point: LoadPoint) -> list[str]:
    rates = [format_metric("offered", rate) for rate in (point.offered, point.achieved)]
    # The latency of a growing queue depends only on how long the step lasted.
    if point.is_saturated:
        return [*rates, "saturated", "-", "-"]
    return [*rates, *(_format(point.latency, name) for name in PERCENTILES)]
