"""The checks for external logs pass a correct plugin and catch each faulty one."""

from __future__ import annotations

from pathlib import Path

import pytest

from revstore_conformance.checks import run_check
from revstore_conformance.harness import Subject
from revstore_conformance.verdict import Outcome, Verdict

FAULTS = {
    "ClaimsBlindly": "c20_stale_claims_fail",
    "IgnoresTerm": "c21_appends_are_fenced",
    "StoresRetries": "c22_repeated_append_is_stored_once",
    "SkipsSplitBatch": "c23_batches_are_read_in_order",
    "OverwritesSnapshot": "c24_snapshots_are_atomic",
    "TrimsSplitBatch": "c24_log_continues_after_the_snapshot",
    "ProposesAgain": "c25_unknown_outcomes_commit_once",
    "TrustsReads": "c25_visible_entries_are_not_committed",
    "ReadsLocally": "c26_deposed_leader_is_fenced",
    "ReusesTerms": "c27_lost_entries_stop_all_members",
}
RANDOM_FAULTS = "c25_one_order_under_random_faults"


def subject(name: str, seed: int = 0) -> Subject:
    module = "tests.conformance.faulty.external_logs"
    return Subject(kind="consensus", module=module, name=name, seed=seed)


def run(subject: Subject, check: str, tmp_path: Path) -> Outcome:
    with subject.harness(tmp_path) as harness:
        return run_check(subject.checks()[check], harness)


@pytest.mark.parametrize(("name", "check"), FAULTS.items())
def test_faulty_plugin(name: str, check: str, tmp_path: Path) -> None:
    """The check that the correct plugin passes fails for the faulty one."""
    assert run(subject("MemoryLog"), check, tmp_path).verdict is Verdict.PASS
    outcome = run(subject(name), check, tmp_path)
    assert outcome.verdict is Verdict.FAIL
    assert f"C-{check[1:3]}" in outcome.tested_clauses()
    assert not outcome.explanation.location, "the test plugin itself is broken"


@pytest.mark.slow
@pytest.mark.parametrize("name", ["IgnoresTerm", "ProposesAgain", "ReadsLocally"])
def test_random_faults_find_defects(name: str, tmp_path: Path) -> None:
    """The random schedules are harsh enough to expose these defects on their own."""
    assert run(subject(name), RANDOM_FAULTS, tmp_path).verdict is Verdict.FAIL


@pytest.mark.slow
def test_shared_log_consensus_on_many_seeds(tmp_path: Path, long_run: bool) -> None:
    """The shipped consensus keeps one history under each seed's faults."""
    for seed in range(200 if long_run else 3):
        outcome = run(subject("MemoryLog", seed), RANDOM_FAULTS, tmp_path)
        assert outcome.verdict is Verdict.PASS, (seed, outcome.explanation)
