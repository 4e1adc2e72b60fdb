"""Runs a series of comparisons within a time budget."""

from __future__ import annotations

import re
import tempfile
import time
from collections.abc import Callable, Sequence
from math import inf
from pathlib import Path

import click

from revstore.errors import UsageError
from revstore_bench import host
from revstore_bench.comparisons import Benchmark, run_comparison
from revstore_bench.directories import choose_directory, memory_warning
from revstore_bench.interrupts import signals_as_ctrl_c
from revstore_bench.results import Comparison, Result, Run
from revstore_bench.schedules import ROUNDS_MIN, Budget
from revstore_bench.steal import STEAL_MAX, StealMonitor
from revstore_bench.subjects import Subject
from revstore_bench.time_limit import OutOfTime, TimeLimit
from revstore_bench.verdict import NOT_MEASURED, find_winner

DISTURBED = "disturbed by CPU steal time"
"""The key in ``Run.machine`` for the comparisons that counted disturbed rounds."""
SUBJECT_MIN_S = 1.25
"""Under a time limit, the least time for a subject, for each unit of weight."""
RESERVED_SHARE = 0.75
"""The share of their time that later comparisons keep while one lacks a verdict."""
FEW_COMPARISONS = 3
"""The last ones keep all their time, or the very last would be left with too little."""

Entry = tuple[Benchmark, Sequence[Subject]]
OnResult = Callable[[Comparison, Sequence[Result]], None]


def run_all(
    entries: Sequence[Entry],
    minutes: float,
    directory: Path | None = None,
    on_result: OnResult = lambda comparison, results: None,
    patience: float = 0.0,
    limit_minutes: float = inf,
) -> Run:
    """Run all comparisons; Ctrl-C stops the run but keeps the results so far.

    Temporary data is stored in ``directory`` and removed at the end. Disturbed rounds
    of a throughput comparison are repeated for up to ``patience`` times its own time.
    With ``limit_minutes``, each comparison takes the time that a verdict needs, and
    those that do not fit are left out.
    """
    names = [(bench.comparison.level, bench.comparison.name) for bench, _ in entries]
    if repeated := [name for level, name in names if names.count((level, name)) > 1]:
        raise UsageError(f"two workloads are named {repeated[0]!r}; rename one")
    directory = choose_directory(directory)
    limit = TimeLimit(60 * minutes, 60 * limit_minutes * 0.97)
    run = Run({})
    completed = 0
    with (
        signals_as_ctrl_c(),
        tempfile.TemporaryDirectory(dir=directory, prefix="revstore-bench-") as path,
        limit.enforce(lambda: any(len(r.samples) >= ROUNDS_MIN for r in run.results)),
    ):
        run.machine = host.describe(Path(path))
        if warning := memory_warning(directory):
            click.echo(f"warning: {warning}", err=True)
            _add_remark(run, "warning", warning, "; ")
        try:
            for entry in entries:
                budget = _budget(entries[completed:], limit)
                if completed and budget.limit_s < _least_s(entry):
                    break
                first = len(run.results)
                try:
                    _run_entry(entry, Path(path), budget, patience, run, limit)
                finally:
                    on_result(entry[0].comparison, run.results[first:])
                completed += 1
        except OutOfTime:
            pass
        except KeyboardInterrupt:
            click.echo("\ninterrupted; showing partial results", err=True)
    if skipped := [bench.comparison.name for bench, _ in entries[completed:]]:
        run.machine[NOT_MEASURED] = ", ".join(skipped)
    return run


def _budget(entries: Sequence[Entry], limit: TimeLimit) -> Budget:
    """Return the time for the first of the remaining comparisons."""
    share = entries[0][0].weight / sum(bench.weight for bench, _ in entries)
    # Leave some time for the last round and the report.
    left_s = 0.96 * limit.planned_s - limit.elapsed_s
    if limit.end == inf:
        return Budget(share * left_s)
    # A few verdicts are worth more than many comparisons without one.
    seconds = max(share * left_s, min(_least_s(entries[0]), left_s))
    reserved_share = RESERVED_SHARE if len(entries) > FEW_COMPARISONS else 1.0
    reserved_s = reserved_share * (left_s - seconds)
    # Stopping the stores takes time too.
    limit_s = 0.98 * (limit.end - time.monotonic())
    return Budget(seconds, limit_s, reserved_s)


def _least_s(entry: Entry) -> float:
    bench, subjects = entry
    return SUBJECT_MIN_S * bench.weight * len(subjects)


def _run_entry(
    entry: Entry,
    path: Path,
    budget: Budget,
    patience: float,
    run: Run,
    limit: TimeLimit,
) -> None:
    bench, subjects = entry
    comparison = bench.comparison
    limit.announce(comparison.name)
    root = path / re.sub(r"[^\w-]", "-", comparison.name)
    wants_idle = bool(comparison.size)
    repeats = comparison.is_steady or comparison.decided_by == "rate"
    steal = StealMonitor(patience * budget.seconds * repeats, wants_idle)
    began_s = limit.elapsed_s
    run_comparison(bench, subjects, root, budget, run, steal, limit)
    bench.clean_up(root)
    if comparison.is_steady and limit.end == inf:
        # Later comparisons keep their time, however long the ageing took.
        limit.planned_s += max(0.0, limit.elapsed_s - began_s - budget.seconds)
    elif limit.end == inf:
        limit.planned_s += steal.repeated_s
    if steal.share > STEAL_MAX:
        _add_remark(run, DISTURBED, f"{comparison.name} {steal.share:.0%}", ", ")


def _add_remark(run: Run, key: str, text: str, separator: str) -> None:
    run.machine[key] = separator.join(filter(None, [run.machine.get(key), text]))


def print_comparison(comparison: Comparison, results: Sequence[Result]) -> None:
    metric = comparison.decided_by
    cells = []
    for result in results:
        value = result.format(metric) if result.values(metric) else ""
        cells.append(f"{result.subject} {value or result.problem or 'no result'}")
    click.echo(f"{comparison.title}\n    {'   '.join(cells)}")
    if comparison.workload and any(result.samples for result in results):
        costs = [f"{result.subject} {_disk_writes(result)}" for result in results]
        click.echo(f"    disk writes per put: {'   '.join(costs)}")
    verdict = find_winner(results)
    if verdict and len(results) > 1:
        click.echo(f"    {verdict.text}")
        for line in verdict.trade_offs:
            click.echo(f"    {line}")
    if seconds := [
        sum(r.values("measured_s")) for r in results if r.values("measured_s")
    ]:
        rounds = max(len(result.samples) for result in results)
        click.echo(f"    measured for {sum(seconds):.1f} s in all, in {rounds} rounds")
    if repeated := max((len(result.disturbed) for result in results), default=0):
        click.echo(
            f"    rounds repeated because of other load or steal time: {repeated}"
        )


def _disk_writes(result: Result) -> str:
    if not result.values("disk_writes"):
        return "-"
    size = f" ({result.format('disk_kb')})" if result.values("disk_kb") else ""
    return result.format("disk_writes") + size
