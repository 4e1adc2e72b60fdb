"""The listener suite passes correct listeners, and finds each planted fault."""

import os

import pytest

from revstore.cli.main import main
from revstore_conformance.checks import run_check
from revstore_conformance.harness import Subject, find
from revstore_conformance.verdict import Verdict
from tests.support.repository import REPOSITORY

pytestmark = pytest.mark.slow

FAULTS = {
    "OpensInFactory": ("factory_starts_nothing", "F-01"),
    "RaisesOnEntries": ("works_in_a_member", "F-02"),
    "LeaksThread": ("works_in_a_member", "F-02"),
    "CursorInMemory": ("cursor_is_kept", "F-03"),
    "CursorAfterCommit": ("kill_at_every_line", "F-04"),
    "Autocommits": ("failed_call_has_no_effect", "F-04"),
    "SkipsDeletions": ("changes_are_stored", "F-04"),
    "SkipsKnownRevisions": ("changes_are_stored", "F-04"),
    "KeepsOldKeys": ("changes_are_stored", "F-05"),
    "AcceptsPartialState": ("failed_call_has_no_effect", "F-05"),
    "EmptyIsDeleted": ("special_contents", "F-06"),
    "CapsBatches": ("large_revision", "F-06"),
    "Unfenced": ("former_leader_is_refused", "F-07"),
    "Hangs": ("changes_are_stored", "F-08"),
}
"""The check that must fail for each listener, and the clause that it must report."""
CALL_TIMEOUTS_S = {"Hangs": 1.0, "LeaksThread": 4.0}


def faulty(name):
    module = "tests.conformance.faulty.listeners"
    return Subject(kind="listener", module=module, name=name, quick=True)


@pytest.fixture
def run(tmp_path, monkeypatch):
    paths = [REPOSITORY, REPOSITORY / "examples/revstore-sqlitefeed/src"]
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(map(str, paths)), os.pathsep)

    def run(subject, check):
        timeout_s = CALL_TIMEOUTS_S.get(subject.name, 60.0)
        with subject.harness(tmp_path / check, timeout_s) as harness:
            return run_check(subject.checks()[check], harness)

    return run


@pytest.mark.parametrize("check", faulty("Shared").checks())
def test_the_template_passes(run, check):
    """It would even be right for a destination that all members share."""
    outcome = run(faulty("Shared"), check)
    assert outcome.verdict is Verdict.PASS, outcome


@pytest.mark.parametrize("name", FAULTS)
def test_fault_is_found(run, name):
    """The expected check fails, and names the clause."""
    check, clause = FAULTS[name]
    outcome = run(faulty(name), check)
    assert outcome.verdict is Verdict.FAIL
    assert clause in (outcome.failed_clauses or outcome.clauses), outcome


def test_every_check_has_a_fault():
    """A check that nothing fails proves nothing."""
    assert {check for check, _ in FAULTS.values()} == set(faulty("Shared").checks())


def test_hidden_destination_is_not_run(run):
    """The suite does not pass what it cannot see."""
    assert run(faulty("Opaque"), "changes_are_stored").verdict is Verdict.NOT_RUN


def test_flag_names_a_new_destination_each_time(tmp_path):
    """A listener for a service gets its location from the command line."""
    command = ["conformance", "run", "archive", "--check", "works_in_a_member"]
    assert main([*command, "--option", f"archive={tmp_path.as_uri()}/{{store}}"]) == 0
    assert [path.name[:11] for path in tmp_path.iterdir()] == ["conformance"]
    assert main([*command, "--option", "archiv=x"]) != 0


def test_listener_of_entries_gets_its_own_checks(run):
    """The archive passes those, and the others do not apply."""
    archive = find("archive", quick=True)
    verdicts = {check: run(archive, check).verdict for check in archive.checks()}
    applied = {
        check for check in verdicts if verdicts[check] is not Verdict.UNSUPPORTED
    }
    assert applied == {"factory_starts_nothing", "works_in_a_member"}
    assert {verdicts[check] for check in applied} == {Verdict.PASS}
