"""Replays the scenario files in this directory, and those of etcd's Raft library."""

from __future__ import annotations

from pathlib import Path

import pytest

from revstore_sim.scenarios.__main__ import find_files, main, replay
from revstore_sim.scenarios.commands import Session
from revstore_sim.scenarios.script import ScriptError, parse, parse_arguments
from tests.support.etcd import module_source

SCENARIOS = Path(__file__).parent / "scenarios"


@pytest.mark.parametrize("path", find_files([SCENARIOS]), ids=lambda path: path.stem)
def test_local_scenarios(path: Path) -> None:
    """Each scenario produces the recorded output."""
    assert list(replay(path)) == []


def test_scenarios_of_etcd(capsys: pytest.CaptureFixture[str]) -> None:
    """Each of them produces the recorded output."""
    folders = sorted(module_source("go.etcd.io/raft/v3").rglob("testdata"))
    assert main(list(map(str, folders))) == 0
    count = len(find_files(folders))
    assert count > 40
    assert capsys.readouterr().out == f"{count} passed, 0 failed\n"


def test_mismatch_is_reported(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A failure shows the directive and a diff, followed by a summary line."""
    good, bad = tmp_path / "good.txt", tmp_path / "deep" / "bad.txt"
    bad.parent.mkdir()
    good.write_text("vote cfg=(1) votes=(y)\n----\nVoteWon\n")
    bad.write_text("vote cfg=(1) votes=(y)\n----\nVoteLost\n")
    assert main([str(tmp_path)]) == 1
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == f"{bad}:1: vote cfg=(1) votes=(y)"
    assert "-VoteLost" in lines
    assert "+VoteWon" in lines
    assert lines[-1] == "1 passed, 1 failed"


def test_empty_directory_is_a_failure(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A directory without scenarios counts as a failure."""
    assert main([str(tmp_path)]) == 1
    assert capsys.readouterr().out == "0 passed, 0 failed\n"


def test_rewrite_replaces_outputs(tmp_path: Path) -> None:
    """``--rewrite`` replaces outputs, and keeps comments, inputs and blank lines."""
    path = tmp_path / "a.txt"
    path.write_text("# Why.\n\nsimple\nv1\n----\nwrong\n\n# The end.\n")
    assert main(["--rewrite", str(path)]) == 0
    assert path.read_text() == (
        "# Why.\n\nsimple\nv1\n----\nvoters=(1)\n1: StateProbe match=0 next=1\n\n"
        "# The end.\n"
    )


def test_log_lines_are_ignored(tmp_path: Path) -> None:
    """Log lines and a lone "ok" are ignored in comparisons."""
    path = tmp_path / "a.txt"
    path.write_text(
        "add-nodes 1 voters=(1) index=2\n----\nINFO 1 switched to configuration\n\n"
        "tick-heartbeat 1\n----\nok\n\ncampaign 1\n----\n\n"
    )
    assert list(replay(path)) == []


def test_invalid_files_are_failures(tmp_path: Path) -> None:
    """Missing separators, unknown commands and unknown arguments are reported."""
    for text in ("campaign 1\n", "fly 1\n----\n", "add-nodes 1 wings=(2)\n----\n"):
        path = tmp_path / "a.txt"
        path.write_text(text)
        assert len(list(replay(path))) == 1, text


def test_arguments() -> None:
    """Arguments have no value, one value, or several in parentheses."""
    assert parse_arguments("1 v1=true voters=(1, 2 3) x=() drop=3") == [
        ("1", []),
        ("v1", ["true"]),
        ("voters", ["1", "2", "3"]),
        ("x", []),
        ("drop", ["3"]),
    ]


def test_double_separators_allow_blank_lines() -> None:
    """Output between double separators can contain blank lines."""
    directives, _ = parse("a\n----\n----\none\n\ntwo\n----\n----\n\nb\n----\nthree\n")
    assert [d.expected for d in directives] == [["one", "", "two"], ["three"]]


COMMANDS = """
add-nodes campaign compact deliver-msgs process-ready process-append-thread
process-apply-thread log-level raft-log raft-state stabilize status
set-randomized-election-timeout tick-election tick-heartbeat forget-leader
transfer-leadership send-snapshot propose propose-conf-change committed vote
report-unreachable simple enter-joint leave-joint
"""


@pytest.mark.parametrize("command", COMMANDS.split())
def test_all_commands_are_supported(command: str) -> None:
    """Every command in etcd's scenario format is recognized."""
    directives, _ = parse(f"{command}\n----\n")
    outcome = ""
    try:
        Session().handle(directives[0])
    except ScriptError as exc:
        outcome = str(exc)
    assert "unknown command" not in outcome
