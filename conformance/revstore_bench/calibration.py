"""Checks whether the benchmarks can tell differences from noise on this machine."""

from __future__ import annotations

from math import inf

from msgspec.structs import replace

from revstore_bench import tables
from revstore_bench.results import Run
from revstore_bench.subjects import Subject

DELAY = 0.1


def subjects(backend: Subject, operation: str) -> list[Subject]:
    """Return a backend twice, and once more with a slower operation."""
    # All three measure the operation's duration, which takes time itself.
    shares = {"first": 0.0, "second": 0.0, "slower": DELAY}
    return [
        replace(backend, name=name, delays={operation: share})
        for name, share in shares.items()
    ]


def report(run: Run) -> str:
    """Format the differences that were found between the three subjects."""
    rows: list[tables.Row] = [
        ["workload", "rounds", "second / first", "slower / first"]
    ]
    false_positives: list[bool] = []
    for contest, (first, second, slower) in run.contests():
        for metric in tables.metrics_of([first]):
            ratio = tables.ratio_of([second, first], metric)
            if ratio and ratio.high < inf:
                false_positives.append(ratio.differs)
        ratios = [tables.ratio_of([r, first], "rate") for r in (second, slower)]
        cells = [
            f"{r.value:.2f}{' significant' * r.differs}" if r else "-" for r in ratios
        ]
        rows.append([contest.name, str(len(first.samples)), *cells])
    return (
        f"Throughput:\n{tables.plain(rows)}\nThe two equal stores differ in "
        f"{sum(false_positives)} of {len(false_positives)} metrics; up to 5 % is normal."
    )
