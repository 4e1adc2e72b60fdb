"""Each fault in a backend's optional read is caught, and blamed on its clause."""

import pytest

from revstore.common import kernels
from revstore_conformance.checks import run_check
from revstore_conformance.harness import Subject
from revstore_conformance.verdict import Verdict
from tests.conformance.faulty import optional_reads

TREES = ("lent_trees_agree_with_scan", "B-35")
MULTI_GETS = ("multi_gets_agree_with_get", "B-36")
LIMITS = ("limits_keep_the_first_rows", "B-37")
KEYS = ("keys_and_counts_agree_with_rows", "B-38")
FAULTS = {
    "SwapsTrees": TREES,
    "LendsLatestTrees": TREES,
    "SortsMultiGets": MULTI_GETS,
    "SkipsMissingKeys": MULTI_GETS,
    "LosesEmptyValues": MULTI_GETS,
    "MultiGetsLatest": MULTI_GETS,
    "LimitsBeforeReversing": LIMITS,
    "ReturnsOnePage": LIMITS,
    "ListsOnePage": KEYS,
    "ListsLatestKeys": KEYS,
    "ResumesAtLastKey": KEYS,
    "CountsOneStep": KEYS,
    "AlwaysInherited": ("own_stores_have_no_earlier_measure", "B-39"),
}


def run(name, check, directory):
    subject = Subject(kind="backend", module=optional_reads.__name__, name=name)
    with subject.harness(directory) as harness:
        return run_check(subject.checks()[check], harness)


@pytest.mark.parametrize("name", FAULTS)
def test_fault_is_caught(name, tmp_path):
    """The check of the fault's clause fails."""
    check, clause = FAULTS[name]
    if FAULTS[name] == TREES and kernels.status() != kernels.IN_USE:
        pytest.skip("needs the kernels")
    outcome = run(name, check, tmp_path)
    assert (outcome.verdict, outcome.clauses) == (Verdict.FAIL, (clause,))


@pytest.mark.parametrize("check", sorted({check for check, _ in FAULTS.values()}))
def test_engine_without_the_faults_passes(check, tmp_path):
    """So each failure above is that of the planted fault."""
    outcome = run("OfferingEngine", check, tmp_path)
    assert outcome.verdict is Verdict.PASS, outcome.explanation
