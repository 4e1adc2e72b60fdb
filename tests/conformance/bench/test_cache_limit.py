"""A limited process finds a quarter of its file in the page cache."""

import mmap
import os
from contextlib import closing
from functools import partial
from random import Random

import psutil
import pytest

from revstore_bench import cache_limit, cgroups, small_cache
from revstore_bench.lineup import line_up
from revstore_bench.measure import drop_page_cache
from revstore_bench.processes import run_in_process
from revstore_bench.runner import run_all
from revstore_bench.subjects import Subject
from revstore_bench.workload import find_workload
from tests.support.repository import REPOSITORY

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not psutil.LINUX, reason="needs Linux"),
]

PAGES = 16_384
FILE_BYTES = PAGES * mmap.PAGESIZE


@pytest.fixture
def file(tmp_path):
    path = tmp_path / "data"
    path.write_bytes(os.urandom(FILE_BYTES))
    drop_page_cache(tmp_path)
    before = cache_limit.incoming_bytes()
    path.read_bytes()
    if cache_limit.incoming_bytes() - before < FILE_BYTES / 2:
        pytest.skip("the temporary directory is not on a disk")
    drop_page_cache(tmp_path)
    return path


def share_of_misses(limit, path):
    """Read mapped pages at random, and count the misses once the cache is full."""
    random = Random(1)
    cache_limit.INTERVAL_S = 3600  # This loop evicts instead, so time plays no part.
    with path.open("rb") as file, limit.enforced():
        data = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        data.madvise(mmap.MADV_RANDOM)
        for _ in range(2):
            before = cache_limit.incoming_bytes()
            for number in range(PAGES):
                data[random.randrange(FILE_BYTES)]
                if number % 200 == 0 and isinstance(limit, cache_limit.SimulatedLimit):
                    limit.evict()
    return (cache_limit.incoming_bytes() - before) / FILE_BYTES


@pytest.mark.parametrize(
    "create", [cache_limit.create_limit, cache_limit.SimulatedLimit]
)
def test_three_of_four_reads_miss(file, create, monkeypatch):
    """Without a limit, a quarter would."""
    monkeypatch.syspath_prepend(REPOSITORY)  # The child imports this module.
    with closing(create(FILE_BYTES // 4, file.parent)) as limit:
        assert 0.6 < run_in_process(partial(share_of_misses, limit), file) < 0.9


def test_a_simulated_limit_is_labelled(file, monkeypatch):
    """A backend whose own cache is too large is not measured."""
    monkeypatch.setattr("revstore_bench.host.describe", lambda directory: {})
    monkeypatch.setattr(cgroups, "MEMBERSHIPS", file.parent / "absent")
    monkeypatch.setattr(small_cache, "SIZE_MIN", 0)
    subjects = [Subject(name, name) for name in ("lmdb", "rocksdb")]
    ((bench, _),) = entries = line_up(
        subjects, [find_workload("small-cache")], sizes=[2_000_000]
    )
    bench.warmups = bench.rounds_max = 1
    bench.sample_max_s = 0.1
    lmdb, rocksdb = run_all(entries, 0.01, file.parent).results
    assert "(simulated)" in lmdb.comparison.title
    assert (lmdb.problem, len(lmdb.samples)) == ("", 1)
    assert "its own cache" in rocksdb.problem
