"""Generates ``docs/choosing-a-backend.md`` from results."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from revstore_bench import tables
from revstore_bench.results import Contest, Result, Run, show
from revstore_bench.subjects import CLUSTER, EMBEDDED, SERVER
from revstore_bench.verdict import find_winner, is_reference

Contests = Sequence[tuple[Contest, Sequence[Result]]]

IN_MEMORY = "memory"
"""The backend that holds all data in memory, so it is no choice for most users."""
SYNCED_WRITE = "one-put"
"""The workload that shows the cost of a synced write."""

TITLE = "# Choosing a backend\n"
MORE = """\
The lead is in throughput, or in the time that the workload names. For your own workload,
run `revstore bench advise --workload mine.toml`; see [benchmarks](benchmarks.md). The
backend is a setting: `--backend rocksdb`, or `revstore.open(path, backend="rocksdb")`.
`revstore migrate` converts existing data.
"""
MEMORY = """\
## When all data fits in memory

The backend `memory` reads its data from the log at each start. Use it for tests, and for
small data that changes seldom. Compared with the best choice above:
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
revstore_bench.budget` shows where it goes.
""",
    CLUSTER: "## As a cluster of three members\n",
}
FIGURES = "## All results inside a program\n"
MACHINE = """\
## The machine

`make bench-docs` measures again, and `make choose` writes this page from the
[samples](runs).
"""


def render(run: Run) -> str:
    contests = run.contests()
    embedded = _at_level(contests, EMBEDDED)
    parts = [TITLE]
    parts += [tables.markdown(_choices(embedded)), MORE]
    if "warning" in run.machine:
        parts.append(f"Note that {run.machine['warning']}.\n")
    memory = _compare(embedded, "`memory` is faster by", lambda name: name == IN_MEMORY)
    if memory[1:]:
        parts += [MEMORY, tables.markdown(memory)]
    for contest, results in contests:
        if contest.name == SYNCED_WRITE and contest.level == EMBEDDED:
            parts += [SYNC, tables.markdown(_synced_write(results))]
    for level, introduction in SERVERS.items():
        if at_level := _at_level(contests, level):
            parts += [introduction, tables.markdown(tables.winner_table(at_level))]
    parts.append(ALTERNATIVES)
    engines = _compare(embedded, "an engine alone is faster by", is_reference)
    if engines[1:]:
        parts.append(tables.markdown(engines))
    if embedded:
        parts += [FIGURES, tables.markdown(tables.winner_table(embedded))]
    parts.append(MACHINE)
    parts.append(tables.markdown([["property", "value"], *run.machine.items()]))
    return "\n".join(parts)


def _at_level(contests: Contests, level: str) -> Contests:
    return [entry for entry in contests if entry[0].level == level]


def _is_choice(result: Result) -> bool:
    """Return True for durable backends with their default settings."""
    name = result.subject
    return not is_reference(name) and name != IN_MEMORY and ":" not in name


def _choices(contests: Contests) -> Sequence[tables.Row]:
    """Return the best backend of each workload, grouped by backend."""
    rows: dict[str, list[tables.Row]] = {}
    for contest, results in contests:
        verdict = find_winner(contest, list(filter(_is_choice, results)))
        if verdict is None or not verdict.has_enough_rounds:
            continue
        if verdict.ratio and len(verdict.winners) == 1:
            use, lead = f"**`{verdict.winners[0]}`**", f"{verdict.ratio.value:.1f} x"
        else:
            use, lead = "any", ""
        rows.setdefault(use, []).append([contest.title, use, lead])
    groups = sorted(rows.items(), key=lambda group: (group[0] == "any", -len(group[1])))
    return [["your workload", "backend", "lead"], *[r for _, g in groups for r in g]]


def _compare(
    contests: Contests, heading: str, others: Callable[[str], bool]
) -> Sequence[tables.Row]:
    """Return the workloads in which another subject beats the best choice."""
    rows: list[tables.Row] = [["workload", heading]]
    for contest, results in contests:
        verdict = find_winner(contest, list(filter(_is_choice, results)))
        if verdict is None:
            continue
        pair = [r for r in results if others(r.subject) or r.subject in verdict.winners]
        best = find_winner(contest, pair)
        if best and best.ratio and best.has_enough_rounds and others(best.winners[0]):
            rows.append([contest.title, f"{best.ratio.value:.1f} x"])
    return rows


def _synced_write(results: Sequence[Result]) -> Sequence[tables.Row]:
    rows: list[tables.Row] = [["store", "a write survives", "median", "99 %"]]
    for result in results:
        survives = (
            "a power failure" if result.durability == "synced" else "a killed process"
        )
        times = [show(name, result.median(name)) for name in ("p50_us", "p99_us")]
        rows.append([f"`{result.subject}`", survives, *times])
    return rows
