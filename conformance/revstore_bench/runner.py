"""Runs contests one after the other, until the time is over or Ctrl-C."""

from __future__ import annotations

import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import click
import msgspec

from revstore_bench import host
from revstore_bench.contests import Work, run_contest
from revstore_bench.results import Contest, Result, Run, show
from revstore_bench.subjects import Subject
from revstore_bench.tables import Target
from revstore_bench.verdict import find_winner

Entry = tuple[Work, Sequence[Subject]]
"""The work, and its subjects."""
OnResult = Callable[[Contest, Sequence[Result]], None]


class Suite(msgspec.Struct, frozen=True):
    """A fixed list of loads, and the targets to reach."""

    entries: Sequence[Entry]
    targets: Sequence[Target]

    def names(self) -> list[str]:
        return [work.contest.name for work, _ in self.entries]


def run_all(
    entries: Sequence[Entry],
    minutes: float,
    directory: Path | None = None,
    on_result: OnResult = lambda contest, results: None,
) -> Run:
    """Run all contests; Ctrl-C stops the run but keeps the results so far.

    Temporary data is stored in ``directory`` and removed at the end.
    """
    # The reserve is for the last round, and for the report.
    end = time.monotonic() + 60 * minutes * 0.96
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(dir=directory, prefix="revstore-bench-") as path:
        root = Path(path)
        run = Run(host.describe(root))
        try:
            for done, (work, subjects) in enumerate(entries):
                first = len(run.results)
                contest_directory = root / work.contest.name
                seconds = (end - time.monotonic()) / (len(entries) - done)
                try:
                    run_contest(
                        work,
                        subjects,
                        contest_directory,
                        seconds,
                        show_progress,
                        run.results,
                    )
                finally:
                    show_progress("")
                    on_result(work.contest, run.results[first:])
                shutil.rmtree(contest_directory, ignore_errors=True)
        except KeyboardInterrupt:
            click.echo("\nstopped: these are the results so far", err=True)
    return run


def show_progress(text: str) -> None:
    """Show the progress on the last line of a terminal."""
    if sys.stderr.isatty():
        click.echo(f"\r\033[K{text[:78]}", err=True, nl=False)


def show_contest(contest: Contest, results: Sequence[Result]) -> None:
    """Print the result of a contest in a few lines."""
    metric = contest.decided_by
    cells = []
    for result in results:
        median = result.median(metric)
        value = (
            result.problem or "no result" if median is None else show(metric, median)
        )
        cells.append(f"{result.subject} {value}")
    click.echo(f"{contest.title}\n    {'   '.join(cells)}")
    verdict = find_winner(contest, results)
    if verdict and len(results) > 1:
        click.echo(f"    {verdict.text}")
