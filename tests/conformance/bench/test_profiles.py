"""The backend guide and the profiles follow the published results."""

import re

import pytest

from revstore_bench.answer import NETWORK_PROFILE
from revstore_bench.disks import parse_disk
from revstore_bench.plots import plan
from revstore_bench.verdict import TIE_BREAK_MIN, choose, lead_over
from revstore_member.server.config.profiles import PROFILES
from tests.support.manual import section
from tests.tools.backend_guide import PAGE, fill_in, load_run

ROW = re.compile(r"^\| `(.*)` \| `(.*)` \| (.*) \| `(.*)` \|$", re.MULTILINE)


def read_evidence():
    """Return each profile with each comparison that the design page names for it."""
    text = section("design/benchmarks.md", "The backend guide's results")
    evidence = []
    for profile, workloads, size, disk in ROW.findall(text):
        limits = parse_disk(disk)
        suffix = f" at {limits}" if limits.is_limited else ""
        evidence += [(profile, f"{w} {size}{suffix}") for w in workloads.split("`, `")]
    return evidence


EVIDENCE = read_evidence()


@pytest.fixture(scope="module")
def run():
    return load_run()


@pytest.fixture(scope="module")
def results(run):
    return {comparison.name: results for comparison, results in run.comparisons()}


def test_every_profile_has_evidence():
    """A new profile needs a measurement; `cache` is about history, not a backend."""
    assert set(PROFILES) == {*dict(EVIDENCE), "cache"}


@pytest.mark.slow
def test_published_guide_is_generated_from_the_published_results(run):
    """Its results are neither edited nor out of date, and it shows all its plots."""
    text = PAGE.read_text()
    assert text == fill_in(text, run)
    assert {path.name for path in PAGE.with_suffix("").iterdir()} == set(plan(run))


@pytest.mark.parametrize(("profile", "name"), EVIDENCE)
def test_profile_uses_the_chosen_backend(results, profile, name):
    """It has a lead, or wins a tie by a cost; an open tie is no evidence."""
    choice = choose(results[name])
    assert choice.cost or not choice.is_tie
    assert choice.subject == PROFILES[profile].settings["backend"]


def test_network_disk_has_a_lead(results):
    """The profile promises speed, so a tie would not do."""
    assert not choose(results[dict(EVIDENCE)[NETWORK_PROFILE]]).is_tie


@pytest.mark.parametrize("cost", ["disk_mb", "disk_writes"])
def test_write_heavy_spares_the_disk(results, cost):
    """The profile names both costs among its reasons for RocksDB."""
    by_backend = {result.subject: result for result in results["writes-100 2 GB"]}
    lead = lead_over(by_backend["rocksdb"], by_backend["lmdb"], metric=cost)
    assert lead.value > TIE_BREAK_MIN
    assert lead.low > 1


def test_released_profiles_keep_their_backend():
    """Another backend would refuse the directories that a profile has created."""
    released = {
        "read-heavy": "lmdb",
        "large-data": "rocksdb",
        "kubernetes": "lmdb",
        "embedded": "lmdb",
    }
    assert {name: PROFILES[name].settings["backend"] for name in released} == released
