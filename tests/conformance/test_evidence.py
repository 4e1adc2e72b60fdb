"""A failed power-cut check names what was not synced, instead of guessing a cause."""

import json
from html import escape

import pytest

from revstore_conformance.checks import run_check
from revstore_conformance.harness import Subject
from revstore_conformance.html_report import to_html
from revstore_conformance.power_failures import LOSS, NO_SYNC_MISSING, PARTIAL_LOSS
from revstore_conformance.report import make_report

EVERYWHERE = "w03_exhaustive_power_failures"
STALE = "was not synced after its last change"
DIRECTORY = "the plugin's directory was not synced after"
EVIDENCE = {
    "RenamesBeforeSync": (EVERYWHERE, "file 'log' was never synced", PARTIAL_LOSS),
    "UnsyncedMarker": (EVERYWHERE, f"file 'log' {STALE}", LOSS),
    "UnsyncedBesideScratch": (EVERYWHERE, f"file 'log' {STALE}", LOSS),
    "UnsyncedCreation": (EVERYWHERE, f"{DIRECTORY} 'log' was added", LOSS),
    "UnsyncedRename": (EVERYWHERE, f"{DIRECTORY} 'log' was replaced", LOSS),
    "SyncsOnlyTheParent": (
        EVERYWHERE,
        "directory 'sub' was not synced after 'log' was added",
        LOSS,
    ),
    "RejectsTornTail": (EVERYWHERE, f"file 'log' {STALE}", PARTIAL_LOSS),
    "TrustsFiles": ("w06_recovered_data_is_durable", f"file 'log' {STALE}", LOSS),
    "RetriesFileSync": (
        "w08_failed_sync_is_fatal",
        "file 'log' had a failed sync, whose data no later sync writes",
        LOSS,
    ),
    "VoteInMemory": ("w03_each_change_is_synced_alone", NO_SYNC_MISSING),
}


@pytest.mark.slow
@pytest.mark.sample(every=3)
@pytest.mark.parametrize("name", EVIDENCE)
def test_reports_show_the_missing_sync(name, tmp_path):
    """Every format has the one loss that matters, and no usual cause."""
    check, *evidence = EVIDENCE[name]
    subject = Subject(kind="wal", module="tests.conformance.faulty.logs", name=name)
    outcome = run_check(subject.checks()[check], subject.harness(tmp_path))
    report = make_report(subject, [outcome], 1.0)
    explanation = json.loads(report.to_json())["outcomes"][0]["explanation"]
    assert explanation["evidence"] == evidence
    assert f"evidence: {evidence[0]}" in report.to_text()
    assert escape(evidence[0]) in to_html(report)
    assert "usually" not in report.to_text()
