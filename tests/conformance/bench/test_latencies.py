"""Latency is kept for each kind of call, and measured at rates up to saturation."""

from pathlib import Path
from random import Random

import pytest

from revstore_bench.aged import AgedBenchmark
from revstore_bench.latencies import histograms_by_kind
from revstore_bench.lineup import line_up
from revstore_bench.ramp import Ramp, load_point
from revstore_bench.results import Comparison, Result, Run, load, save
from revstore_bench.timeline import Timeline, histogram
from revstore_bench.workload import Workload, find_workloads
from tests.support.bench import LMDB, run


def queue_latencies(offered, capacity, calls):
    """Return the latencies of a store that serves one call at a time."""
    free_at = 0.0
    latencies = []
    for number in range(calls):
        due = number / offered
        free_at = max(free_at, due) + 1 / capacity
        latencies.append((free_at - due) * 1e6)
    return latencies


def test_each_kind_has_the_percentiles_that_its_calls_allow(tmp_path):
    """They cover all rounds, and survive the result file."""
    calls = [("get", 100.0)] * 3000 + [("put", 2000.0)] * 300 + [("range", 9000.0)] * 3
    Random(0).shuffle(calls)
    kinds, latencies = zip(*calls, strict=True)
    by_kind = histograms_by_kind(kinds, latencies)
    timelines = [Timeline(histogram=histogram(latencies), by_kind=by_kind)] * 2
    curve = [load_point(10, [500.0])]
    result = Result(Comparison("a", "A"), "lmdb", timelines=timelines, curve=curve)
    save(Run({}, [result]), tmp_path / "results.parquet")
    (saved,) = load([tmp_path / "results.parquet"]).results
    figures = {
        kind: (each.calls, each.p50_us, each.p99_us, each.p999_us)
        for kind, each in saved.latencies().items()
    }
    fast, slow, slowest = (pytest.approx(us, rel=0.02) for us in (100, 2000, 9000))
    assert figures == {
        "all": (6606, fast, slow, slow),
        "get": (6000, fast, fast, fast),
        "put": (600, slow, slow, None),
        "range": (6, slowest, None, None),
    }
    assert saved.curve == curve


@pytest.mark.parametrize("release", ["0.5.0", "0.6.0"])
def test_an_old_file_has_no_kinds_and_no_curves(release):
    """It opens all the same."""
    results = load([Path(__file__).parent / f"testdata/{release}.parquet"]).results
    assert results
    assert not any(r.curve or r.latencies().keys() - {"all"} for r in results)


def test_a_stall_at_the_end_is_no_saturation():
    """It would cut the curve short at a low rate."""
    latencies = queue_latencies(1000, 5000, 900) + [500_000.0] * 100
    assert not load_point(1000, latencies).is_saturated


def test_quick_reads_do_not_hide_a_queue_of_writes():
    """Each read overtakes the writes, which arrive at twice their limit."""
    writes = queue_latencies(1000, 500, 500)
    latencies = [latency for write in writes for latency in (write, 100.0)]
    assert load_point(2000, latencies).is_saturated


@pytest.mark.parametrize("headroom", [0.6, 1, 2.5, 10])
def test_each_curve_rises_until_its_store_is_saturated(headroom):
    """A store's limit can be far from the throughput of its few clients."""
    rates = {"slow": 500.0, "fast": 8000.0}
    capacities = {"slow": 500.0, "fast": 8000.0 * headroom}
    ramp = Ramp(rates, seconds=20, most=10**6)
    curves = {name: [] for name in rates}
    while ramp.advance(left_s=1000):
        for name, curve in curves.items():
            offered = ramp.offered(name)
            latencies = queue_latencies(offered, capacities[name], ramp.calls)
            if ramp.record(name, point := load_point(offered, latencies)):
                curve.append(point)
    for name, (*kept_up, last) in curves.items():
        assert kept_up[0].offered == rates[name] / 10
        assert not any(point.is_saturated for point in kept_up)
        assert last.is_saturated
        assert last.achieved == pytest.approx(capacities[name], rel=0.02)


def test_a_step_does_not_begin_without_time_for_it():
    """``--minutes`` is a limit."""
    ramp = Ramp({"a": 1000.0, "b": 1000.0}, seconds=24, most=10**6)
    assert ramp.advance(left_s=2.1)
    assert not ramp.advance(left_s=1.9)


def test_a_slow_step_is_stretched_to_have_a_p99():
    """Otherwise the curve's lowest rate would have only a median."""
    ramp = Ramp({"a": 3000.0}, seconds=12, most=10**6)
    assert ramp.advance(left_s=100)
    assert load_point(300, [1.0] * ramp.calls).latency.p99_us


def test_the_first_workloads_that_can_have_curves_get_them():
    """Those of a cold start or of a single client cannot."""
    names = ["cold", "ycsb-a", "one-put", "ycsb-b", "queue", "leases"]
    entries = line_up([LMDB], find_workloads(names), with_curves=True)
    chosen = [bench.comparison.name for bench, _ in entries if bench._has_curve]
    assert chosen == ["ycsb-a", "ycsb-b", "queue"]


@pytest.mark.slow
@pytest.mark.parametrize("level", ["embedded", "server"])
def test_a_real_store_has_both(level, tmp_path):
    """Every paced call is counted under its kind."""
    mixed = Workload(mix={"get": 1, "put": 1}, keys=150, clients=4)
    (result,) = run(AgedBenchmark(mixed, level, has_curve=True), tmp_path, LMDB)
    assert not result.problem
    calls = {kind: each.calls for kind, each in result.latencies().items()}
    assert calls.keys() <= {"all", "get", "put"}
    assert 2 * calls["all"] == sum(calls.values())
    offered = [point.offered for point in result.curve]
    assert offered
    assert offered == sorted(set(offered))
