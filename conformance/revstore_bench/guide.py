"""Generates ``docs/choosing-a-backend.md`` from results."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from revstore_bench import tables
from revstore_bench.results import Contest, Result, Run, show
from revstore_bench.subjects import CLUSTER, EMBEDDED, SERVER
from revstore_bench.verdict import (
    EITHER,
    IN_MEMORY,
    candidates,
    find_winner,
    is_reference,
    lead_of,
    recommendations,
)

Contests = Sequence[tuple[Contest, Sequence[Result]]]

SPACE_WORKLOADS = ("ycsb-a", "kubernetes", "bulk-load")
SYNCED_WRITE = "one-put"
"""The workload that shows the cost of a synced write."""

TITLE = """\
# Choosing a backend

The fastest backend for each workload, for a store inside your program:
"""
MORE = """\
The lead is in throughput, or in the time that the workload names. For your own workload,
run `revstore bench advise --workload mine.toml`; see [benchmarks](benchmarks.md). The
backend is a setting: `--backend rocksdb`, or `revstore.open(path, backend="rocksdb")`.
`revstore migrate` converts existing data.
"""
MEMORY = """\
## When all data fits in memory

The backend `memory` reads its data from the log at each start. Use it for tests, and for
small data that rarely changes. It beats the best backend above in these workloads:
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
Use a storage engine directly if you need none of them; this is what it would gain.
Use a database server for joins and secondary indexes, and an object store for values
above a megabyte.
"""
SERVERS = {
    SERVER: """\
## As a server, compared with etcd

A server is limited by the processor time of one thread: `python -m
revstore_bench.budget` shows where it goes. Most of these loads have 16 clients;
[performance](performance.md) has others.
""",
    CLUSTER: "## As a cluster of three members\n",
}
SPACE = """\
## Disk space and wear

Space after each workload, including its history and the write-ahead log. Values compress
to half their size. The second figure is the bytes written to the disk per byte stored.
"""
MACHINE = """\
## The machine

`make bench-docs` measures again, and `make choose` writes this page from the
[samples](runs). `revstore bench report docs/runs/embedded.parquet --html page.html`
shows all metrics.
"""


def render(run: Run) -> str:
    contests = run.contests()
    embedded = _at_level(contests, EMBEDDED)
    parts = [TITLE]
    parts += [tables.markdown(_choices(embedded)), MORE]
    if "warning" in run.machine:
        parts.append(f"Note that {run.machine['warning']}.\n")
    parts += [SPACE, tables.markdown(_space(embedded))]
    memory = _compare(embedded, lambda name: name == IN_MEMORY)
    parts += [MEMORY, tables.markdown(memory) if memory[1:] else "None.\n"]
    for contest, results in contests:
        if contest.name == SYNCED_WRITE and contest.level == EMBEDDED:
            parts += [SYNC, tables.markdown(_synced_write(results))]
    for level, introduction in SERVERS.items():
        if at_level := _at_level(contests, level):
            parts += [introduction, tables.markdown(_servers(at_level))]
    parts.append(ALTERNATIVES)
    engines = _compare(embedded, is_reference)
    if engines[1:]:
        parts.append(tables.markdown(engines))
    parts.append(MACHINE)
    parts.append(tables.markdown([["property", "value"], *run.machine.items()]))
    return "\n".join(parts)


def _at_level(contests: Contests, level: str) -> Contests:
    return [entry for entry in contests if entry[0].level == level]


def _choices(contests: Contests) -> Sequence[tables.Row]:
    """Return the best backend of each workload, grouped by backend."""
    rows: list[tables.Row] = [["your workload", "backend", "lead"]]
    for name, verdicts in recommendations(contests).items():
        use = name if name == EITHER else f"**`{name}`**"
        rows += [[verdict.contest.title, use, verdict.lead] for verdict in verdicts]
    return rows


def _best(results: Sequence[Result]) -> Result | None:
    verdict = find_winner(results[0].contest, results) if results else None
    return next(
        (r for r in results if verdict and r.subject == verdict.winners[0]), None
    )


def _compare(contests: Contests, others: Callable[[str], bool]) -> Sequence[tables.Row]:
    """Return the workloads in which another subject beats the best backend."""
    rows: list[tables.Row] = [["workload", "fastest", "lead"]]
    for contest, results in contests:
        ours = _best(candidates(results))
        other = _best([result for result in results if others(result.subject)])
        ratio = lead_of(other, ours) if ours and other else None
        if other and ratio and ratio.differs and ratio.value > 1:
            rows.append([contest.title, f"`{other.subject}`", f"{ratio.value:.2f} x"])
    return rows


def _space(contests: Contests) -> Sequence[tables.Row]:
    rows: list[tables.Row] = [["workload"]]
    for contest, results in contests:
        if contest.name in SPACE_WORKLOADS:
            backends = candidates(results)
            rows[0] = ["workload", *(f"`{result.subject}`" for result in backends)]
            cells = [
                "; ".join(show(name, r.median(name)) for name in ("disk_mb", "written"))
                for r in backends
            ]
            rows.append([contest.title, *cells])
    return rows


def _servers(contests: Contests) -> Sequence[tables.Row]:
    """Return all results, and the ratio of the best backend to etcd."""
    header, *rows = tables.winner_table(contests)
    table: list[tables.Row] = [[*header[:-1], "best backend / etcd"]]
    for row, (_, results) in zip(rows, contests, strict=True):
        ours = _best(candidates(results))
        etcd = _best([result for result in results if is_reference(result.subject)])
        ratio = lead_of(ours, etcd) if ours and etcd else None
        doubt = "" if ratio and ratio.differs else ", not significant"
        table.append([*row[:-1], f"{ratio.value:.2f} x{doubt}" if ratio else "-"])
    return table


def _synced_write(results: Sequence[Result]) -> Sequence[tables.Row]:
    rows: list[tables.Row] = [["store", "a write survives", "median", "99 %"]]
    for result in results:
        survives = (
            "a power failure" if result.durability == "synced" else "a killed process"
        )
        times = [show(name, result.median(name)) for name in ("p50_us", "p99_us")]
        rows.append([f"`{result.subject}`", survives, *times])
    return rows
