"""The profiles follow the published sweeps, as docs/profiles.md says."""

import pytest

from revstore.config.profiles import PROFILES
from revstore_bench.results import load
from revstore_bench.verdict import choose
from tests.support.repository import REPOSITORY

SWEEPS = sorted(REPOSITORY.glob("docs/runs/backends*.parquet"))
SIZES = ("20 MB", "200 MB", "2 GB")
EVIDENCE = {
    "read-heavy": (("writes-0", "writes-1", "writes-5", "ranges"), SIZES),
    "write-heavy": (("writes-100", "cold"), ("2 GB",)),
    "kubernetes": (("kubernetes",), SIZES),
    "embedded": (("writes-20", "crash"), ("20 MB",)),
}


@pytest.mark.parametrize("profile", PROFILES)
def test_profile_uses_the_chosen_backend(profile):
    """It has a lead, or wins a tie by a cost; an open tie is no evidence."""
    workloads, sizes = EVIDENCE[profile]
    results = {c.name: results for c, results in load(SWEEPS).comparisons()}
    for name in (f"{workload} {size}" for workload in workloads for size in sizes):
        choice = choose(results[name])
        assert choice.cost or not choice.is_tie, name
        assert choice.subject == PROFILES[profile].settings["backend"], name


def test_released_profiles_keep_their_backend():
    """Another backend would refuse the directories that a profile has created."""
    assert {name: PROFILES[name].settings["backend"] for name in EVIDENCE} == {
        "read-heavy": "lmdb",
        "write-heavy": "rocksdb",
        "kubernetes": "lmdb",
        "embedded": "lmdb",
    }
