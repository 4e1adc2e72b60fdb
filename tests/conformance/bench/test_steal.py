"""Rounds that other virtual machines disturbed are repeated, but not forgotten."""

from __future__ import annotations

import signal
import time
from collections.abc import Sequence
from pathlib import Path

import pytest

from revstore_bench import host, steal
from revstore_bench.comparisons import Benchmark
from revstore_bench.measure import Sample
from revstore_bench.results import Comparison, Run, load, save
from revstore_bench.runner import run_all
from revstore_bench.subjects import Subject

SUBJECTS = [Subject("a", "memory"), Subject("b", "memory")]
ROUND_S = 10.0
NOTE = "disturbed by CPU steal time"


class Machine:
    """Virtual clocks, and the rounds that lose half of their time."""

    def __init__(self) -> None:
        self.now = self.steal_s = 0.0
        self.disturbed_rounds: Sequence[int] = ()


class CountingBenchmark(Benchmark):
    """Reports the number of the round as its result."""

    rounds_max = 4

    def __init__(self, machine: Machine, name: str, metric: str = "rate") -> None:
        super().__init__(Comparison(name, name, decided_by=metric))
        self._machine, self._round = machine, -1

    def start_round(self, subjects: Sequence[Subject], seconds: float) -> None:
        self._round += 1
        self._machine.now += ROUND_S
        if self._round in self._machine.disturbed_rounds:
            self._machine.steal_s += ROUND_S / 2

    def sample(self, subject: Subject) -> Sample:
        return {self.comparison.decided_by: self._round}


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> Machine:
    machine = Machine()
    monkeypatch.setattr(time, "monotonic", lambda: machine.now)
    monkeypatch.setattr(steal, "_read_clocks", lambda: (machine.now, machine.steal_s))
    monkeypatch.setattr(host, "describe", lambda directory: {})
    monkeypatch.setattr(signal, "signal", lambda number, handler: None)
    return machine


def run(*benchmarks: Benchmark, patience: float) -> Run:
    """Give each benchmark 38.4 seconds, which is just enough for four rounds."""
    entries = [(bench, SUBJECTS) for bench in benchmarks]
    return run_all(entries, len(benchmarks) * 4 * ROUND_S / 60, patience=patience)


def test_disturbed_rounds_are_repeated(machine: Machine, tmp_path: Path) -> None:
    """They count for no subject, cost no later round its time, and are saved."""
    machine.disturbed_rounds = range(1, 6)
    benchmarks = [CountingBenchmark(machine, name) for name in ("first", "second")]
    save(run(*benchmarks, patience=2), tmp_path / "results.parquet")
    saved = load([tmp_path / "results.parquet"])
    assert NOTE not in saved.machine
    assert len(saved.results) == 4
    for result in saved.results:
        assert result.values("rate") == [0, 6, 7, 8]
        assert [sample["rate"] for sample in result.disturbed] == [1, 2, 3, 4, 5]


@pytest.mark.parametrize(
    ("metric", "patience", "first"), [("rate", 1, 4), ("rate", 0, 0), ("disk_mb", 1, 0)]
)
def test_disturbed_rounds_count_when_patience_ends(
    machine: Machine, metric: str, patience: float, first: int
) -> None:
    """The run still finishes, and says that it was disturbed."""
    machine.disturbed_rounds = range(100)
    outcome = run(CountingBenchmark(machine, "busy", metric), patience=patience)
    assert outcome.results[0].values(metric) == list(range(first, first + 4))
    assert outcome.machine[NOTE] == "busy 50%"
