"""Generates ``docs/choosing-a-backend.md`` from results."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from revstore_bench import tables
from revstore_bench.results import Comparisons, Result, Run, format_metric
from revstore_bench.subjects import CLUSTER, DURABLE, EMBEDDED, SERVER
from revstore_bench.verdict import (
    ANY_BACKEND,
    IN_MEMORY,
    best_result,
    candidates,
    is_reference,
    lead_over,
    recommendations,
)

SPACE_WORKLOADS = ("ycsb-a", "kubernetes", "bulk-load")
SYNCED_WRITE = "one-put"

TITLE = """\
# Choosing a backend

The fastest backend for each workload when the store is embedded in your program:
"""
USAGE_NOTES = """\
The lead is measured in throughput, or in time for single puts and crash recovery.
A lead under 10% counts as a tie. Workloads with neither a lead nor a tie are left out.
To [benchmark](benchmarks.md) your own workload, run
`revstore bench advise --workload mine.toml`.
Select a backend with `--backend rocksdb` or `revstore.open(path, backend="rocksdb")`.
`revstore migrate` converts existing data.
"""
MEMORY = """\
## When all data fits in memory

The `memory` backend reloads its data from the log on every start. Use it for tests and
for small data sets that rarely change. It beats the backends above on these workloads:
"""
SYNC = """\
## The cost of a synced write

Every acknowledged write survives a power failure. A single write waits for the disk;
many writes in one transaction, or from many clients, share one sync. `raw-file` is a
bare write and sync of the same bytes.
"""
ALTERNATIVES = """\
## When to use something else

revstore keeps revisions, a history and a synced log, and runs in one Python process.
If you need none of these, use a storage engine directly; the table shows the gain.
Use a database server for joins and secondary indexes, and an object store for values
above a megabyte.
"""
SERVERS = {
    SERVER: """\
## As a server, compared with etcd

A server is bound by one thread's CPU time, which `python -m revstore_bench.budget`
breaks down. Most of these workloads use 16 clients; see [performance](performance.md)
for each request shape.
""",
    CLUSTER: "## As a three-member cluster\n",
}
SPACE = """\
## Disk space and wear

Disk usage after each workload, including history and the write-ahead log. Values
compress to half their size. The second figure is the write amplification.
"""
MACHINE = """\
## The machine

`make bench-docs` reruns the benchmarks, and `make choose` generates this page from the
[samples](runs). `revstore bench report docs/runs/embedded.parquet --html page.html`
shows all metrics.
"""


def render(run: Run) -> str:
    embedded = run.comparisons(EMBEDDED)
    parts = [TITLE, tables.markdown(_choices(embedded)), USAGE_NOTES]
    if "warning" in run.machine:
        parts.append(f"Note that {run.machine['warning']}.\n")
    parts += [SPACE, tables.markdown(_space(embedded))]
    memory = _compare(embedded, lambda name: name == IN_MEMORY)
    parts += [MEMORY, tables.markdown(memory) if memory[1:] else "None.\n"]
    for comparison, results in embedded:
        if comparison.name == SYNCED_WRITE:
            parts += [SYNC, tables.markdown(_synced_write(results))]
    for level, introduction in SERVERS.items():
        if at_level := run.comparisons(level):
            parts += [introduction, tables.markdown(_servers(at_level))]
    parts.append(ALTERNATIVES)
    engines = _compare(embedded, is_reference)
    if engines[1:]:
        parts.append(tables.markdown(engines))
    machine = tables.markdown([["property", "value"], *run.machine.items()])
    return "\n".join([*parts, MACHINE, machine])


def _choices(comparisons: Comparisons) -> Sequence[tables.Row]:
    """Return the best backend for each workload, grouped by backend."""
    rows: list[tables.Row] = [["your workload", "backend", "lead", "trade-off"]]
    for name, verdicts in recommendations(comparisons).items():
        label = name if name == ANY_BACKEND else f"**`{name}`**"
        rows += [
            [v.comparison.title, label, v.lead, "; ".join(v.trade_offs)]
            for v in verdicts
        ]
    return rows


def _compare(
    comparisons: Comparisons, is_alternative: Callable[[str], bool]
) -> Sequence[tables.Row]:
    """Return the workloads in which another subject beats the best backend."""
    rows: list[tables.Row] = [["workload", "fastest", "lead"]]
    for comparison, results in comparisons:
        ours = best_result(candidates(results))
        other = best_result(
            [result for result in results if is_alternative(result.subject)]
        )
        ratio = lead_over(other, ours) if ours and other else None
        if other and ratio and ratio.differs and ratio.value > 1:
            rows.append(
                [comparison.title, f"`{other.subject}`", f"{ratio.value:.2f} x"]
            )
    return rows


def _space(comparisons: Comparisons) -> Sequence[tables.Row]:
    rows: list[tables.Row] = [["workload"]]
    for comparison, results in comparisons:
        if comparison.name in SPACE_WORKLOADS:
            backends = candidates(results)
            rows[0] = ["workload", *(f"`{result.subject}`" for result in backends)]
            cells = [
                "; ".join(
                    format_metric(name, r.median(name))
                    for name in ("disk_mb", "written")
                )
                for r in backends
            ]
            rows.append([comparison.title, *cells])
    return rows


def _servers(comparisons: Comparisons) -> Sequence[tables.Row]:
    """Return all results, and the ratio of the best backend to etcd."""
    header, *rows = tables.winner_table(comparisons)
    table: list[tables.Row] = [[*header[:-1], "best backend / etcd"]]
    for row, (_, results) in zip(rows, comparisons, strict=True):
        ours = best_result(candidates(results))
        etcd = best_result([r for r in results if is_reference(r.subject)])
        ratio = lead_over(ours, etcd) if ours and etcd else None
        caveat = "" if ratio and ratio.differs else ", not significant"
        table.append([*row[:-1], f"{ratio.value:.2f} x{caveat}" if ratio else "-"])
    return table


def _synced_write(results: Sequence[Result]) -> Sequence[tables.Row]:
    rows: list[tables.Row] = [["store", "a write survives", "median", "p99"]]
    for result in results:
        survives = "power loss" if result.durability == DURABLE else "a process crash"
        times = [
            format_metric(name, result.median(name)) for name in ("p50_us", "p99_us")
        ]
        rows.append([f"`{result.subject}`", survives, *times])
    return rows
