"""Each faulty plugin is caught by the expected check."""

from __future__ import annotations

import re
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from revstore_conformance import resources, system_calls
from revstore_conformance.checks import run_check
from revstore_conformance.harness import Subject, find
from revstore_conformance.html_report import to_html
from revstore_conformance.report import make_report
from revstore_conformance.runner import Runner
from revstore_conformance.transport import server
from revstore_conformance.verdict import Verdict
from revstore_conformance.wal import races

COSTLY = re.compile(
    "any_size|large_[ab]|restarts|read_errors|works_in|damage_is"
    "|stay_cheap|than_memory|leak_nothing|sizes_follow|special_|incomplete"
)
"""Checks whose quick form must be enough to find the fault."""
CALL_TIMEOUTS_S = {
    "WriteHangs": 1.0,
    "SyncHangs": 1.0,
    "CloseDeadlocks": 1.0,
    "SharesOneWindow": 3.0,
}

BACKENDS = {
    "GapBetweenLogs": ("power_cut_between_files", "B-07"),
    "NeverSyncs": ("power_cut_sync", "B-06"),
    "NoOpSync": ("power_cut_ordered", "B-06"),
    "RetriesSync": ("failed_sync_is_fatal", "B-11"),
    "SplitBatch": ("power_cut_sync", "B-01"),
    "RangesLast": ("order_within_a_batch", "B-02"),
    "NoIsolation": ("snapshot_is_consistent", "B-05"),
    "TruncatesScans": ("every_small_range", "B-04"),
    "SortsKeys": ("get_many_preserves_key_order", "B-16"),
    "DedupesKeys": ("get_many_preserves_key_order", "B-16"),
    "ThreadBound": ("calls_from_any_thread", "B-17"),
    "LeaksDescriptors": ("closed_snapshots_release_resources", "B-18"),
    "IdleConnections": ("closed_backends_release_resources", "B-18"),
    "LeaksThreads": ("closed_backends_release_resources", "B-18"),
    "WriteHangs": ("rejected_batch_has_no_effect", "B-19"),
    "CommitsLongDeletes": ("power_cut_in_large_batches", "B-01"),
    "CommitsLargeValues": ("interrupted_large_batches", "B-01"),
    "SyncsOnlyPuts": ("power_cut_across_restarts", "B-06"),
    "HidesReadErrors": ("read_errors_are_reported", "B-23"),
    "CapsCounts": ("reads_of_any_size", "B-04"),
    "ListsUpperBound": ("other_reads_agree_with_scan", "B-04"),
    "NoLastNeighbor": ("other_reads_agree_with_scan", "B-04"),
    "ClaimsChecksums": ("damage_is_detected", "B-24"),
    "CopiesMainFile": ("checkpoint_in_any_state", "B-20"),
    "CompactionRevivesRows": ("compaction_keeps_any_write", "B-21"),
    "CutsOffEveryReader": ("quota_cuts_off_only_willing_readers", "B-25"),
    "SplitsByCount": ("skewed_sizes", "B-26"),
    "LendsOnlyTheRange": ("lent_rows_agree_with_scan", "B-27"),
    "PreparesByClearing": ("preparing_changes_nothing", "B-28"),
    "OnlyAppends": ("sorted_writes_are_puts", "B-29"),
    "RowCacheIgnoresRanges": ("rereads_after_each_write", "B-02"),
    "StepSwallowsError": ("read_errors_are_reported", "B-23"),
    "ReaderSlotPerThread": ("many_threads_take_turns", "B-17"),
    "ClosesDescriptorTwice": ("second_close_touches_nothing", "B-09"),
    "CompactionReusesCopy": ("compaction_after_a_killed_one", "B-21"),
    "SkipsRowBetweenRanges": ("every_pair_of_ranges", "B-02"),
    "FailedCompactionCloses": ("maintenance_on_a_full_disk", "B-21"),
    "LastStopsAtEmptyPage": ("reads_across_holes", "B-04"),
    "ReleasesSnapshotTwice": ("closing_leaves_other_snapshots", "B-05"),
}
"""The check that must fail for each plugin, and the clause that it must report."""

WRAPPERS = {
    "ReversesInMemory": ("small_requests_stay_cheap", "B-30"),
    "StatsWalkTheMap": ("small_requests_stay_cheap", "B-30"),
    "QueriesWithoutIndex": ("small_requests_stay_cheap", "B-30"),
    "SyncCopiesTheFile": ("small_requests_stay_cheap", "B-30"),
    "CachesEveryValue": ("data_larger_than_memory", "B-30"),
    "RemembersSnapshots": ("repeated_calls_leak_nothing", "B-31"),
    "LeaksNativeBuffers": ("repeated_calls_leak_nothing", "B-31"),
    "AbandonedScanLeaks": ("repeated_calls_leak_nothing", "B-31"),
    "ScanPinsOldPages": ("repeated_calls_leak_nothing", "B-31"),
    "ThreadPerCompaction": ("repeated_calls_leak_nothing", "B-31"),
    "CountsFreePages": ("sizes_follow_the_data", "B-32"),
    "ReportsPages": ("sizes_follow_the_data", "B-32"),
    "NeverShrinks": ("sizes_follow_the_data", "B-32"),
    "CompactionKeepsOldFile": ("sizes_follow_the_data", "B-32"),
    "PrivateTombstone": ("special_keys_and_values", "B-33"),
    "SniffsCompression": ("special_keys_and_values", "B-33"),
    "SkipsEqualChecksums": ("special_keys_and_values", "B-33"),
    "ClearsByNamePrefix": ("special_keyspace_names", "B-33"),
    "PathAsUri": ("special_directory_names", "B-33"),
    "EmptyFileIsNew": ("incomplete_files_are_refused", "B-34"),
    "RefusesOnlyOnce": ("incomplete_files_are_refused", "B-34"),
    "TrustsItsJournal": ("incomplete_files_are_refused", "B-34"),
}

LOGS = {
    "CommitsOnClose": ("w03_kill_loses_no_durable_data", "W-03"),
    "NeverSyncs": ("w03_power_failure_loses_no_durable_data", "W-03"),
    "IgnoresSyncErrors": ("w08_failed_sync_is_fatal", "W-08"),
    "LeaksThread": ("w14_closed_log_releases_resources", "W-14"),
    "SyncHangs": ("w04_append_replaces_later_entries", "W-15"),
    "VoteInMemory": ("w03_power_failure_loses_no_durable_data", "W-03"),
    "RenamesBeforeSync": ("w03_exhaustive_power_failures", "W-03"),
    "UnsyncedMarker": ("w03_exhaustive_power_failures", "W-03"),
    "TrustsFiles": ("w06_recovered_data_is_durable", "W-06"),
    "RejectsTornTail": ("w03_exhaustive_power_failures", "W-06"),
    "KeepsTail": ("w04_append_replaces_later_entries", "W-04"),
    "SplitsLargeAppends": ("w01_power_failures_in_large_appends", "W-06"),
    "AcksHereEarly": ("w03_power_failures_across_restarts", "W-03"),
    "CapsReads": ("w04_appends_of_any_size", "W-04"),
    "HidesReadErrors": ("w18_read_errors_are_reported", "W-18"),
    "DefersLateVote": ("w03_exhaustive_power_failures", "W-03"),
    "CallsBackUnlocked": ("w02_slow_callback_is_not_overtaken", "W-02"),
    "CachesReads": ("w12_opening_and_reading_keep_no_entries", "W-12"),
    "LargeAppendKeepsCache": ("w04_replacements_of_any_size", "W-04"),
    "ReplayRevivesEntries": ("w04_every_short_sequence", "W-06"),
    "LoneVoteNotSynced": ("w03_each_change_is_synced_alone", "W-03"),
    "SurvivesFailedMarker": ("w08_full_disk_is_fatal", "W-08"),
    "LimitSkipsLargeEntry": ("limited_reads_of_mixed_sizes", "W-16"),
    "FailedOpenLeaks": ("w14_failed_open_releases_resources", "W-14"),
    "OpenErrorStartsOver": ("w18_unopenable_files_are_kept", "W-18"),
    "ZerosEndTheLog": ("w07_overwritten_runs_are_reported", "W-07"),
    "DropsWitnessOnDamage": ("w07_corruption_is_reported", "W-07"),
    "IndexNeverTrimmed": ("w12_purged_entries_use_no_memory", "W-12"),
    "CloseDeadlocks": ("w02_close_with_appends_in_flight", "W-15"),
    "SurvivesFailedReplacement": ("w08_full_disk_is_fatal", "W-08"),
    "LimitsAfterReading": ("w19_small_requests_stay_cheap", "W-19"),
    "CountsOnAppend": ("w19_small_requests_stay_cheap", "W-19"),
    "LoadsAllToOpen": ("w19_data_larger_than_memory", "W-19"),
    "PurgeOnlyHides": ("w20_repeated_calls_leak_nothing", "W-20"),
    "ReplacementLeaks": ("w20_repeated_calls_leak_nothing", "W-20"),
    "InflatesPayloads": ("w21_special_payloads", "W-21"),
    "StripsMetadata": ("w21_special_metadata_and_last_entries", "W-21"),
    "SearchesForRecords": ("w21_power_failure_in_nested_records", "W-21"),
    "GlobsItsPath": ("w21_special_directory_names", "W-21"),
    "NoWitness": ("w22_incomplete_files_are_refused", "W-22"),
    "WitnessOnlyOnClose": ("w22_incomplete_files_are_refused", "W-22"),
}


CONSENSUS = {
    "ForgetsVote": ("c01_vote_is_remembered", "C-13"),
    "SendsBeforeSync": ("c02_acknowledged_entries_are_durable", "C-04"),
    "CommitsBeforeSync": ("c04_committed_entries_are_durable", "C-04"),
    "SkipsReadQuorum": ("c05_deposed_leader_confirms_no_reads", "C-05"),
    "Nondeterministic": ("c08_same_inputs_same_outputs", "C-08"),
    "ForgetsCommit": ("c03_hard_state_never_regresses", "C-03"),
    "SilentNewTerm": ("c11_every_term_starts_with_an_empty_entry", "C-11"),
    "SkipsLogMatching": ("c12_deposed_leaders_entries_are_replaced", "C-12"),
    "HidesLeader": ("c13_members_report_the_leader", "C-13"),
    "AlwaysActive": ("c14_leader_reports_progress", "C-14"),
    "IgnoresSnapshotReports": ("c15_lagging_member_gets_a_snapshot", "C-15"),
    "LearnersVote": ("c16_learner_follows_but_does_not_count", "C-16"),
    "NeverHandsOver": ("c17_leadership_is_transferred", "C-17"),
    "SkipsJointPhase": ("c18_joint_change_needs_both_quorums", "C-18"),
    "NoPreVote": ("c19_returning_member_does_not_disrupt", "C-19"),
    "NoQuorumCheck": ("c28_isolated_leader_steps_down", "C-28"),
    "EndlessLease": ("c29_lease_ends_before_the_next_term", "C-29"),
    "OnlySmallEntries": ("c30_works_in_members", "C-30"),
    "IgnoresNewLog": ("c31_member_with_a_new_log_is_refilled", "C-31"),
    "RestartEndsJointPhase": ("c18_joint_phase_survives_restarts", "C-18"),
}

TRANSPORTS = {
    "RetriesCalls": ("h01_connection_lost_mid_call", "H-02"),
    "ClaimsNotSent": ("h01_connection_lost_mid_call", "H-01"),
    "UnboundedQueue": ("t03_send_never_blocks", "T-03"),
    "LeaksExceptions": ("t05_exception_fails_one_call", "T-05"),
    "LeaksWatches": ("t02_nothing_after_cancel", "T-02"),
    "IgnoresGracePeriod": ("t10_in_flight_calls_finish", "T-10"),
    "IgnoresSizeLimit": ("t12_oversized_requests_are_rejected", "T-12"),
    "SharesOneWindow": ("t13_unread_stream_does_not_block_calls", "T-13"),
    "DeliversTwice": ("p01_order_and_content", "P-01"),
    "SharesOneLane": ("p05_bulk_does_not_block_other_lanes", "P-05"),
}

FAULTS = {
    "backends": ("backend", BACKENDS),
    "wrappers": ("backend", WRAPPERS),
    "logs": ("wal", LOGS),
    "consensus": ("consensus", CONSENSUS),
    "transports": ("transport", TRANSPORTS),
}
FAULTY = [(module, name) for module, (_, faults) in FAULTS.items() for name in faults]


@pytest.mark.slow
@pytest.mark.sample(every=5)
@pytest.mark.parametrize(("module", "name"), FAULTY)
def test_faulty_plugin(
    module: str, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The check fails and reports the violated clause, with a cause or evidence."""
    kind, faults = FAULTS[module]
    expected, clause = faults[name]
    subject = Subject(
        kind=kind,
        module=f"tests.conformance.faulty.{module}",
        name=name,
        quick=bool(COSTLY.search(expected)),
    )
    harness = subject.harness(tmp_path)
    # Shorten only the waits that are meant to time out. Otherwise, a slow machine could
    # make a check fail for the wrong reason.
    harness.call_timeout_s = CALL_TIMEOUTS_S.get(name, harness.call_timeout_s)
    monkeypatch.setattr(resources, "RELEASE_TIMEOUT_S", 0.2)
    monkeypatch.setattr(races, "PAUSE_S", 20.0)  # Ends as soon as it is overtaken.
    if name in ("LeaksWatches", "RetriesCalls", "SharesOneLane"):
        monkeypatch.setattr(server, "TIMEOUT_S", 2.0)
    outcome = run_check(subject.checks()[expected], harness)
    harness.abandon()  # Closing a faulty plugin could fail.
    assert outcome.verdict is Verdict.FAIL
    assert clause in outcome.tested_clauses()
    assert outcome.explanation is not None
    assert outcome.explanation.found
    assert outcome.explanation.cause or outcome.explanation.evidence
    assert not outcome.explanation.location, "the test plugin itself is broken"


@pytest.mark.slow
@pytest.mark.parametrize(
    "check", ["w03_exhaustive_power_failures", "w06_recovered_data_is_durable"]
)
def test_correct_log(check: str, tmp_path: Path) -> None:
    """The faulty logs' base class survives all power failures."""
    subject = Subject(
        kind="wal", module="tests.conformance.faulty.logs", name="FileWal"
    )
    outcome = run_check(subject.checks()[check], subject.harness(tmp_path))
    assert outcome.verdict is Verdict.PASS, outcome.explanation


@pytest.mark.slow
def test_bounded_cache_is_no_leak(tmp_path: Path) -> None:
    """Memory that grows for a thousand calls and then levels off passes."""
    module = "tests.conformance.faulty.wrappers"
    subject = Subject(kind="backend", module=module, name="BoundedHistory", quick=True)
    check = subject.checks()["repeated_calls_leak_nothing"]
    outcome = run_check(check, subject.harness(tmp_path))
    assert outcome.verdict is Verdict.PASS, outcome.explanation


@pytest.mark.parametrize(
    "name",
    [
        "checkpoint",
        "first_call_after_close",
        *(
            pytest.param(name, marks=pytest.mark.slow)
            for name in (
                "checkpoint_in_any_state",
                "maintenance_on_a_full_disk",
                "repeated_calls_leak_nothing",
                "special_directory_names",
                "special_keys_and_values",
            )
        ),
    ],
)
def test_correct_checkpoint_passes(name: str, tmp_path: Path) -> None:
    """No shipped backend has checkpoints, so this one runs the checks that take one."""
    module = "tests.conformance.faulty.backends"
    subject = Subject(kind="backend", module=module, name="PlainCheckpoint", quick=True)
    with subject.harness(tmp_path) as harness:
        outcome = run_check(subject.checks()[name], harness)
    assert outcome.verdict is Verdict.PASS, outcome.explanation


def test_options_reach_a_consensus_plugin(tmp_path: Path) -> None:
    """The checks use the requested options rather than the defaults."""
    harness = find("raft", options={"pre_vote": "false"}).harness(tmp_path)
    factory = Mock(wraps=harness.plugin.factory)
    harness.plugin = replace(harness.plugin, factory=factory)
    harness.perform(lambda solo: None)
    assert factory.call_args.args[1].pre_vote is False


def test_check_that_cannot_run_does_not_pass(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without strace, the power failure checks are reported as "not run"."""
    monkeypatch.setattr(system_calls, "unavailable_reason", lambda: "no strace")
    subject = find("lmdb")
    with subject.harness(tmp_path) as harness:
        outcome = run_check(subject.checks()["power_cut_sync"], harness)
    assert (outcome.verdict, outcome.reason) == (Verdict.NOT_RUN, "no strace")


@pytest.mark.slow
def test_failure_report() -> None:
    """A failure in a worker process is explained in every report format."""
    module = "tests.conformance.faulty.backends"
    subject = Subject(kind="backend", module=module, name="RangesLast")
    outcomes = Runner(subject, ["order_within_a_batch", "longest_key"]).run(jobs=1)
    assert [outcome.verdict for outcome in outcomes] == [Verdict.FAIL, Verdict.PASS]
    report = make_report(subject, outcomes, 1.0)
    assert "expected: [(b'a', b'1'), (b'b', b'2')]" in report.to_text()
    assert "backend.write(" in to_html(report)
    assert b'failures="1"' in report.to_junit()
    assert b'"B-02": "fail"' in report.to_json()
    assert "failing" in report.to_badge()


def test_a_log_may_name_the_files_that_it_rewrites(tmp_path: Path) -> None:
    """The check that fails for a changed file passes if the descriptor names it."""
    module, name = "tests.conformance.faulty.logs", "DropsWitnessOnDamage"
    subject = Subject(kind="wal", module=module, name=name, quick=True)
    check = subject.checks()["w07_corruption_is_reported"]
    for patterns, verdict in ((["LOG*"], Verdict.FAIL), (["dur*"], Verdict.PASS)):
        (directory := tmp_path / verdict.name).mkdir()
        with subject.harness(directory) as harness:
            harness.plugin = replace(harness.plugin, rewritten_files=patterns)
            assert run_check(check, harness).verdict is verdict
