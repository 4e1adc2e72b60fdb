"""The benchmarks of many rows, a fixed rate and lagging watchers, at their smallest."""

import os

import pytest

from revstore_bench import comparisons, fixed_rate, timeline, vs_etcd
from revstore_bench.lagging_watchers import LaggingWatchersBenchmark
from revstore_bench.many_rows import ManyRowsBenchmark
from revstore_bench.results import Run
from revstore_bench.schedules import Budget
from revstore_bench.steal import StealMonitor
from revstore_bench.subjects import CLUSTER, ETCD, Subject
from tests.support.bench import LMDB
from tests.support.etcd import TOOLS, needs_tools

BENCHMARKS = [
    ManyRowsBenchmark(200),
    fixed_rate.FixedRateBenchmark("fixed-rate", 600, 300),
    fixed_rate.FixedRateBenchmark("three-fixed-rate", 100, 300, CLUSTER),
    LaggingWatchersBenchmark(400),
]


@pytest.mark.slow
@needs_tools
@pytest.mark.sample("fixed-rate")
@pytest.mark.parametrize("bench", BENCHMARKS, ids=lambda bench: bench.comparison.name)
def test_every_target_is_measured(bench, tmp_path, monkeypatch):
    """Both servers go through every step."""
    monkeypatch.setenv("PATH", str(TOOLS), prepend=os.pathsep)
    monkeypatch.setattr(comparisons, "FLUSH_WAIT_S", 0)
    monkeypatch.setattr(bench, "writes_min", 5, raising=False)
    monkeypatch.setattr(timeline, "TAIL_MIN", 0)
    bench.rounds_max = 1
    run = Run({})
    subjects = LMDB, Subject(ETCD, ETCD)
    comparisons.run_comparison(
        bench, subjects, tmp_path, Budget(1), run, StealMonitor()
    )
    name = bench.comparison.name
    wanted = {target.metric for target in vs_etcd.TARGETS if target.comparison == name}
    assert [result.problem for result in run.results] == ["", ""]
    assert wanted
    assert all(wanted <= result.samples[0].keys() for result in run.results)
