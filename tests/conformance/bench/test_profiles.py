"""The profiles follow the published sweep, as docs/configuration.md says."""

import pytest

from revstore_bench.answer import NETWORK_PROFILE
from revstore_bench.disks import CLOUD
from revstore_bench.guide import render
from revstore_bench.plots import plan
from revstore_bench.results import load
from revstore_bench.verdict import TIE_BREAK_MIN, choose, lead_over
from revstore_server.config.profiles import PROFILES
from tests.support.repository import REPOSITORY

SWEEP = REPOSITORY / "docs/runs/backends.parquet"
CLOUD_SWEEP = REPOSITORY / "docs/runs/backends-cloud.parquet"
SIZES = ("20 MB", "200 MB", "2 GB")
EVIDENCE = {
    "read-heavy": (("writes-0", "writes-1", "writes-5", "ranges"), SIZES),
    "large-data": (
        ("small-cache", "small-cache-writes", "cold", "long-reader"),
        ("2 GB",),
    ),
    "kubernetes": (("kubernetes",), SIZES),
    "embedded": (("writes-20", "crash"), ("20 MB",)),
}


@pytest.fixture(scope="module")
def results():
    return {c.name: results for c, results in load([SWEEP]).comparisons()}


def test_every_profile_has_evidence():
    """A new profile needs a measurement; `cache` is about history, not a backend."""
    assert set(PROFILES) == {*EVIDENCE, NETWORK_PROFILE, "cache"}


def test_network_disk_uses_the_backend_that_the_guide_chooses_there():
    """It has a lead in overwrites, and not just a tie."""
    by_name = {c.name: results for c, results in load([CLOUD_SWEEP]).comparisons()}
    choice = choose(by_name[f"writes-100 200 MB at {CLOUD}"])
    assert not choice.is_tie
    assert choice.subject == PROFILES[NETWORK_PROFILE].settings["backend"]


@pytest.mark.slow
def test_published_guide_is_generated_from_the_published_results():
    """Its text is neither edited nor out of date."""
    run = load([SWEEP, CLOUD_SWEEP])
    page = REPOSITORY / "docs/choosing-a-backend.md"
    assert page.read_text() == render(run, page.stem)
    assert {path.name for path in page.with_suffix("").iterdir()} == set(plan(run))


@pytest.mark.parametrize("profile", EVIDENCE)
def test_profile_uses_the_chosen_backend(results, profile):
    """It has a lead, or wins a tie by a cost; an open tie is no evidence."""
    workloads, sizes = EVIDENCE[profile]
    for name in (f"{workload} {size}" for workload in workloads for size in sizes):
        choice = choose(results[name])
        assert choice.cost or not choice.is_tie, name
        assert choice.subject == PROFILES[profile].settings["backend"], name


@pytest.mark.parametrize("cost", ["disk_mb", "written"])
def test_write_heavy_spares_the_disk(results, cost):
    """The profile names both costs among its reasons for RocksDB."""
    by_backend = {result.subject: result for result in results["writes-100 2 GB"]}
    lead = lead_over(by_backend["rocksdb"], by_backend["lmdb"], metric=cost)
    assert lead.value > TIE_BREAK_MIN
    assert lead.low > 1


def test_released_profiles_keep_their_backend():
    """Another backend would refuse the directories that a profile has created."""

    assert {name: PROFILES[name].settings["backend"] for name in EVIDENCE} == {
        "read-heavy": "lmdb",
        "large-data": "rocksdb",
        "kubernetes": "lmdb",
        "embedded": "lmdb",
    }
