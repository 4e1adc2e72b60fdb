"""Options, output and exit codes for ``revstore sim``."""

from __future__ import annotations

import sys
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from revstore.cli.main import main
from revstore_member.replica.storage.log_appender import LogAppender
from revstore_sim import cli
from revstore_sim.cli import parse_seeds
from revstore_sim.mutants import MUTANTS, Mutant
from revstore_sim.profile import CALM, PROFILES
from revstore_sim.run import Run

Capture = pytest.CaptureFixture[str]


def test_parse_seeds() -> None:
    """Seeds are numbers, inclusive ranges, or lists of them."""
    assert parse_seeds("7") == [7]
    assert parse_seeds("0..3,9") == [0, 1, 2, 3, 9]


def test_invalid_seeds_are_rejected(capsys: Capture) -> None:
    """The exit code is 2, and the error contains a valid example."""
    assert main(["sim", "--seeds", "many"]) == 2
    assert "0..99" in capsys.readouterr().err


@pytest.mark.slow
def test_violation_is_reported(capsys: Capture) -> None:
    """The report shows the checker and the command to reproduce the run."""
    arguments = ["sim", "--seed", "1", "--mutant", "resumed-watch-skips"]
    assert main(arguments) == 1
    output = capsys.readouterr().out
    assert "failed check: watch contract" in output
    assert "revstore sim --seed 1 --profile standard --mutant" in output


def test_unexpected_exception_is_reported(
    monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    """The report shows the traceback and the command to reproduce the run."""

    patches = [(Run, "_fault_phase", Mock(side_effect=ValueError("boom")))]
    monkeypatch.setitem(MUTANTS, "raising", Mutant(lambda: patches))
    assert main(["sim", "--seed", "0", "--mutant", "raising"]) == 1
    output = capsys.readouterr().out
    assert "seed 0 failed check: no unexpected exception" in output
    assert "Traceback (most recent call last)" in output
    assert "--mutant raising --trace" in output


@pytest.mark.parametrize(
    "replacement",
    [lambda self, persist: None, lambda self, persist, **kwargs: self.nothing],
    ids=["wrong signature", "missing attribute"],
)
def test_broken_mutant_does_not_count_as_caught(
    replacement: object, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    """An outdated mutant crashes before its bug is exercised, so it proves nothing."""
    broken = Mutant(lambda: [(LogAppender, "add", replacement)])
    monkeypatch.setattr(cli, "MUTANTS", {"odd": broken})
    assert main(["sim", "--mutants", "--seeds", "0", "--jobs", "1"]) == 1
    output = capsys.readouterr().out
    assert "odd                          BROKEN" in output
    assert "0 of 1 mutants caught" in output


@pytest.mark.slow
def test_trace(monkeypatch: pytest.MonkeyPatch, capsys: Capture) -> None:
    """A seed always prints the same lines; only ``starts:`` lines have member IDs."""
    monkeypatch.setitem(PROFILES, "calm", replace(CALM, fault_phase_s=8.0))
    arguments = ["sim", "--seed", "4", "--profile", "calm", "--steps", "50", "--trace"]
    assert main(arguments) == 0
    first = capsys.readouterr().out
    assert main(arguments) == 0
    assert capsys.readouterr().out == first
    starts = [line for line in first.splitlines() if "m1     starts: id=" in line]
    member = starts[0].split("id=")[1].split()[0]
    assert first.count(member) == len(starts)
    assert "<- APP from m" in first
    assert first.endswith("seed 4: ok\n")


@pytest.mark.slow
def test_summary_of_successful_runs(capsys: Capture) -> None:
    """The summary counts faults and checks."""
    assert main(["sim", "--seeds", "0..1", "--jobs", "1", "--profile", "solo"]) == 0
    output, progress = capsys.readouterr()
    assert "1/2 runs" in progress
    assert "no violations" in output
    assert "checked: operations" in output
    assert "fault: power cut" in output


def test_missing_package_is_explained(
    monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    """Without the conformance package, the error names the extra to install."""
    monkeypatch.setitem(sys.modules, "revstore_sim.cli", None)
    assert main(["sim", "--seeds", "0"]) == 1
    assert "'hypothesis>=" in capsys.readouterr().err.partition("pip install ")[2]
