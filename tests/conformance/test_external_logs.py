"""The checks for external logs pass a correct plugin and catch each faulty one."""

from __future__ import annotations

from contextlib import closing
from itertools import pairwise
from pathlib import Path

import pytest

from revstore.errors import ConfigError
from revstore.interfaces.external_log import LogSnapshot
from revstore_conformance.checks import run_check
from revstore_conformance.harness import Subject
from revstore_conformance.verdict import Outcome, Verdict
from tests.support.repository import REPOSITORY

FAULTS = {
    "ClaimsBlindly": "c20_stale_claims_fail",
    "IgnoresTerm": "c21_appends_are_fenced",
    "StoresRetries": "c22_repeated_append_is_stored_once",
    "SkipsSplitBatch": "c23_batches_are_read_in_order",
    "OverwritesSnapshot": "c24_snapshots_are_atomic",
    "TrimsSplitBatch": "c24_log_continues_after_the_snapshot",
    "AppendsInTwoSteps": "c21_append_and_claim_exclude_each_other",
    "GivesUpOnConflict": "c21_snapshots_do_not_reject_appends",
    "ReadsInTwoSteps": "c23_head_and_batches_agree",
    "CreatesHeadFirst": "c24_create_is_atomic",
    "ChecksBeforeUpload": "c24_create_is_atomic",
    "SortsChunksAsText": "c24_large_snapshot_is_unchanged",
    "PublishesOldHead": "c24_snapshot_keeps_later_writes",
    "LoadsNewestChunks": "c24_snapshots_are_never_mixed",
    "PublishesDeletedUpload": "c24_deleted_upload_is_not_published",
    "ReconnectsAfterClose": "c25_closed_client_writes_nothing",
    "SnapshotClearsMark": "c27_mark_is_permanent",
    "DestroysAllStores": "c33_stores_are_independent",
    "DestroysHeadOnly": "c33_deleted_store_leaves_nothing",
    "ProposesAgain": "c25_unknown_outcomes_commit_once",
    "TrustsReads": "c25_visible_entries_are_not_committed",
    "ReadsLocally": "c26_deposed_leader_is_fenced",
    "ReusesTerms": "c27_lost_entries_stop_all_members",
    "KeepsDroppedProposals": "c07_external_dropped_proposal_has_no_effect",
    "UsesGlobalState": "c08_external_same_inputs_same_outputs",
    "IgnoresApplied": "c09_external_applied_index_is_validated",
    "ReportsAllActive": "c14_external_status_is_current",
    "KeepsRemovedMembers": "c15_external_members_are_added_and_removed",
    "NeverHandsOver": "c17_external_leadership_is_transferred",
    "ClaimsFromLiveLeader": "c19_external_returning_member_does_not_disrupt",
    "NeverStepsDown": "c28_external_leader_steps_down_in_an_outage",
    "MarksUnchecked": "c32_losses_are_confirmed_by_the_log",
    "StopsOnStaleRead": "c32_stale_reads_stop_no_member",
    "TrustsTheHead": "c33_a_clone_and_its_original_stay_apart",
    "TrustsAnyFollower": "c33_a_clone_and_its_original_stay_apart",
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
def test_scripted_checks_on_many_seeds(tmp_path: Path, long_run: bool) -> None:
    """The shipped consensus passes in whatever order its members take their steps."""
    for seed in range(200 if long_run else 5):
        for check in [*FAULTS.values(), "c26_leader_without_log_steps_down"]:
            outcome = run(subject("MemoryLog", seed), check, tmp_path)
            assert outcome.verdict is Verdict.PASS, (seed, check, outcome.explanation)


@pytest.mark.slow
def test_shared_log_consensus_on_many_seeds(tmp_path: Path, long_run: bool) -> None:
    """The shipped consensus keeps one history under each seed's faults."""
    for seed in range(200 if long_run else 3):
        outcome = run(subject("MemoryLog", seed), RANDOM_FAULTS, tmp_path)
        assert outcome.verdict is Verdict.PASS, (seed, outcome.explanation)


def test_unchecked_capability_is_not_shown_as_lacking(tmp_path: Path) -> None:
    """A declared capability that has no check for external logs is "not run"."""
    check = "c16_learner_is_promoted"
    assert run(subject("MemoryLog"), check, tmp_path).verdict is Verdict.UNSUPPORTED
    assert run(subject("DeclaresLearners"), check, tmp_path).verdict is Verdict.NOT_RUN


@pytest.mark.slow
def test_log_without_the_optional_methods(tmp_path: Path) -> None:
    """A log that has only the abstract methods passes every check for members."""
    for check in FAULTS.values():
        assert run(subject("MinimalLog"), check, tmp_path).verdict is Verdict.PASS


@pytest.fixture
def open_template(monkeypatch, tmp_path):
    """Return a function that opens the template's log, in the test's directory."""
    monkeypatch.syspath_prepend(REPOSITORY / "examples/revstore-sharedfile/src")
    monkeypatch.chdir(tmp_path)
    from revstore_sharedfile.declarations import Options
    from revstore_sharedfile.plugin import open_log

    return lambda path: closing(open_log(Options(path)))


@pytest.mark.parametrize("path", ["log.db", ":memory:"])
def test_template_keeps_its_log_in_a_private_file(open_template, path) -> None:
    """Other clients see the store, and other users cannot read its keys."""
    with open_template(path) as log, open_template(path) as other:
        assert log.create(7)
        assert other.head() == log.head()
        assert {file.stat().st_mode & 0o077 for file in Path().iterdir()} == {0}


@pytest.mark.parametrize("path", ["", ".", "missing/log.db", "notes.txt"])
def test_template_rejects_a_wrong_path(open_template, path) -> None:
    """With Unavailable, a starting member would wait forever."""
    Path("notes.txt").write_text("This is not a database. " * 10)
    with open_template(path) as log, pytest.raises(ConfigError):
        log.head()


def test_template_deletes_a_snapshot_in_small_transactions(open_template) -> None:
    """One transaction would block appends, and grow SQLite's WAL by the whole size."""
    with open_template("log.db") as log:
        log.create(7, LogSnapshot(1, 1, [b"old"] * 5))
        changes = []
        log._db.set_trace_callback(lambda _: changes.append(log._db.total_changes))
        log.save_snapshot(LogSnapshot(2, 1, [b"new"]))
        assert max(after - before for before, after in pairwise(changes)) == 1
        assert log._db.execute("SELECT data FROM chunks").fetchall() == [(b"new",)]
