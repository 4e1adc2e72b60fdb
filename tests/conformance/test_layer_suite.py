"""The layer suite passes correct layers, and names the clause that a faulty one breaks."""

import pytest

from revstore_conformance.checks import run_check
from revstore_conformance.harness import Subject, find, load_suite, short_name
from revstore_conformance.verdict import Verdict
from tests.support.stores.layers import write_keys

CHECKS = list(map(short_name, load_suite("layer").CHECKS))
CONCEALING = [name for name in CHECKS if "nonces" in name or "_are_" in name]
FAULTS = [
    ("GuessesByMagic", "round_trip", "Y-01"),
    ("ReturnsViews", "round_trip", "Y-01"),
    ("ChainsValues", "any_order", "Y-02"),
    ("ForgetsItsKey", "another_process", "Y-02"),
    ("SharesABuffer", "threads", "Y-03"),
    ("Base64", "growth", "Y-04"),
    ("LeaksItsErrors", "damaged_values", "Y-05"),
    ("RandomForm", "another_process", "Y-06"),
    ("OnlySigns", "values_are_hidden", "Y-07"),
    ("CountsFromZero", "nonces_never_repeat", "Y-07"),
    ("IgnoresForks", "nonces_after_a_fork", "Y-07"),
    ("UncheckedVersion", "changes_are_detected", "Y-08"),
    ("IgnoresThePlace", "moves_are_detected", "Y-08"),
    ("Hangs", "round_trip", "Y-09"),
    ("RefusesEntries", "in_a_member", "Y-10"),
]

pytestmark = pytest.mark.slow


def run(subject, check, path, timeout_s=60.0):
    harness = subject.harness(path, timeout_s)
    outcome = run_check(subject.checks()[check], harness)
    harness.abandon() if outcome.verdict is Verdict.FAIL else harness.close()
    return outcome


@pytest.mark.sample("*-Y-0?")
@pytest.mark.parametrize(("name", "check", "clause"), FAULTS)
def test_planted_fault(name, check, clause, tmp_path):
    """The check fails with the right clause, and not because the plugin crashed."""
    module = "tests.conformance.faulty.layers"
    subject = Subject(kind="layer", module=module, name=name, quick=True)
    outcome = run(subject, check, tmp_path, 0.3 if name == "Hangs" else 60.0)
    assert outcome.verdict is Verdict.FAIL
    assert clause in outcome.tested_clauses()
    assert not outcome.explanation.location


def test_every_check_has_a_planted_fault():
    """No check is there that could not fail."""
    assert {check for _, check, _ in FAULTS} == set(CHECKS)


@pytest.mark.sample(*set(CHECKS) - {"in_a_member"})
@pytest.mark.parametrize("check", CHECKS)
def test_encrypt_passes(check, tmp_path):
    """Other tests run it in members."""
    options = {"key_file": f"{write_keys(tmp_path / 'keys', 1)}"}
    outcome = run(find("encrypt", options=options, quick=True), check, tmp_path)
    assert outcome.verdict is Verdict.PASS, outcome.explanation


@pytest.mark.sample(*set(CHECKS) - {"in_a_member"})
@pytest.mark.parametrize("check", CHECKS)
def test_template_passes(check, tmp_path):
    """It does not claim to conceal anything."""
    module = "revstore_deflate.plugin"
    subject = Subject(kind="layer", module=module, name="deflate", quick=True)
    outcome = run(subject, check, tmp_path)
    expected = Verdict.UNSUPPORTED if check in CONCEALING else Verdict.PASS
    assert outcome.verdict is expected, outcome.explanation


@pytest.mark.parametrize("check", ["round_trip", "in_a_member"])
def test_missing_key_is_no_failure(check, tmp_path):
    """The verdict says which option to give."""
    outcome = run(find("encrypt"), check, tmp_path)
    assert outcome.verdict is Verdict.NOT_RUN
    assert "key-file" in outcome.reason
