"""Runs a series of comparisons within a time budget."""

from __future__ import annotations

import re
import shutil
import signal
import tempfile
import time
from collections.abc import Callable, Sequence
from math import inf
from pathlib import Path

import click

from revstore.errors import UsageError
from revstore_bench import host
from revstore_bench.comparisons import ROUNDS_MIN, Benchmark, run_comparison
from revstore_bench.results import Comparison, Result, Run
from revstore_bench.steal import STEAL_MAX, StealMonitor
from revstore_bench.subjects import Subject
from revstore_bench.time_limit import OutOfTime, TimeLimit
from revstore_bench.verdict import NOT_MEASURED, find_winner

DISTURBED = "disturbed by CPU steal time"
"""The key in ``Run.machine`` for the comparisons that counted disturbed rounds."""
SUBJECT_MIN_S = 5.0
"""Under a time limit, the least time in which a subject is measured well."""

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
    # Leave some time for the last round and the report.
    end = time.monotonic() + 60 * minutes * 0.96
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    limit = TimeLimit(60 * minutes, 60 * limit_minutes * 0.97)
    run = Run({})
    started = time.monotonic()
    completed = 0
    with (
        tempfile.TemporaryDirectory(dir=directory, prefix="revstore-bench-") as path,
        limit.enforce(lambda: any(len(r.samples) >= ROUNDS_MIN for r in run.results)),
    ):
        run.machine = host.describe(Path(path))
        disturbed: list[str] = []
        try:
            for done, (bench, subjects) in enumerate(entries):
                first = len(run.results)
                root = Path(path, re.sub(r"[^\w-]", "-", bench.comparison.name))
                share = bench.weight / sum(later.weight for later, _ in entries[done:])
                seconds = (end - time.monotonic()) * share
                if limit_minutes < inf:
                    now = time.monotonic()
                    if done and now + (now - started) / done * 0.8 > limit.end:
                        break
                    least_s = min(SUBJECT_MIN_S * len(subjects), end - now)
                    seconds = max(seconds, least_s)
                limit.announce(bench.comparison.name)
                is_steady = bool(bench.comparison.size)
                began = time.monotonic()
                repeats = is_steady or bench.comparison.decided_by == "rate"
                steal = StealMonitor(patience * seconds * repeats, is_steady)
                try:
                    run_comparison(bench, subjects, root, seconds, run, steal, limit)
                finally:
                    on_result(bench.comparison, run.results[first:])
                completed += 1
                # Later comparisons in steady state keep their time, whatever happens.
                overrun_s = time.monotonic() - began - seconds
                end += overrun_s if is_steady else steal.repeated_s
                limit.planned_s = end - started
                if steal.share > STEAL_MAX:
                    disturbed.append(f"{bench.comparison.name} {steal.share:.0%}")
                    run.machine[DISTURBED] = ", ".join(disturbed)
                shutil.rmtree(root, ignore_errors=True)
        except OutOfTime:
            pass
        except KeyboardInterrupt:
            click.echo("\ninterrupted; showing partial results", err=True)
    if skipped := [bench.comparison.name for bench, _ in entries[completed:]]:
        run.machine[NOT_MEASURED] = ", ".join(skipped)
    return run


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
        for trade_off in verdict.trade_offs:
            click.echo(f"    {trade_off}")
    if repeated := max((len(result.disturbed) for result in results), default=0):
        click.echo(
            f"    rounds repeated because of other load or steal time: {repeated}"
        )


def _disk_writes(result: Result) -> str:
    if not result.values("disk_writes"):
        return "-"
    return f"{result.format('disk_writes')} ({result.format('disk_kb')})"
