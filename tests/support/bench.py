"""Runs ``revstore bench`` with a tiny budget."""

from __future__ import annotations

from pathlib import Path

from revstore_bench.comparisons import Benchmark, run_comparison
from revstore_bench.results import Result, Run
from revstore_bench.schedules import Budget
from revstore_bench.steal import StealMonitor
from revstore_bench.subjects import Subject

LMDB = Subject("lmdb", "lmdb")
TINY_BUDGET = 0.01
"""A time budget so short that only the minimum number of rounds runs."""


def run(bench: Benchmark, directory: Path, *subjects: Subject) -> list[Result]:
    """Run at most one warm-up round, then two measured rounds."""
    bench.warmups, bench.rounds_max = min(1, bench.warmups), 2
    outcome = Run({})
    run_comparison(
        bench, subjects, directory, Budget(TINY_BUDGET), outcome, StealMonitor()
    )
    return outcome.results
