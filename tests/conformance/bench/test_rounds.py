"""The plan of each round, and the figures that a run is long enough for."""

from itertools import product

import pytest

from revstore_bench import rounds
from revstore_bench.aged import AgedBenchmark
from revstore_bench.disks import CLOUD
from revstore_bench.results import Result
from revstore_bench.rounds import Calls, Round, choose_round, next_calls
from revstore_bench.timeline import Timeline
from revstore_bench.workload import Workload
from revstore_member.replica.settings import FLUSH_INTERVAL_S

PUTS = Workload(mix={"put": 1})


@pytest.mark.parametrize("decided_by", ["rate", "p99_us"])
def test_any_three_rounds_have_all_figures(decided_by):
    """Disk writes are counted with one store running, and long rounds run alone too."""
    load = Workload(mix={"put": 1}, decided_by=decided_by)
    for seconds, can_take_turns in product([0.1, 3.5], [False, True]):
        plans = [choose_round(load, n, seconds, can_take_turns) for n in range(9)]
        for first in range(7):
            assert any(plan.counts_writes for plan in plans[first : first + 3])
            assert any(plan.paced_s for plan in plans[first : first + 3])
        assert not any(plan.in_turns and plan.counts_writes for plan in plans)
        assert any(plan.in_turns for plan in plans) == (can_take_turns and seconds < 1)
        assert all(plan.paced_s for plan in plans) == (decided_by != "rate")


def test_rounds_on_a_limited_disk_outlast_the_flush_interval():
    """However short the time is, both phases do."""
    bench = AgedBenchmark(PUTS, "embedded", CLOUD, volumes=object())
    plan = bench.choose_round(0, bench.sample_min_s)
    assert min(plan.full_s, plan.paced_s) > FLUSH_INTERVAL_S
    assert not plan.in_turns


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"mix": {"get": 1}}, Calls(20_000, repeat=25)),
        ({"mix": {"get": 1}, "keys": 10**7}, Calls(rounds.CALLS_MAX)),
        ({"mix": {"get": 99, "put": 1}}, Calls(rounds.CALLS_MAX)),
        ({"mix": {"put": 1}, "value_bytes": 10**6 - 32}, Calls(250)),
    ],
)
def test_only_reads_of_all_keys_are_repeated(fields, expected):
    """Other calls would repeat values or find a warm cache; memory limits them."""
    rates = [500_000.5] * 2
    assert next_calls(Workload(**fields), Round(1), Calls(10**6), rates, 0) == expected


def test_a_lucky_warm_up_does_not_size_a_round():
    """A few calls may have had no write among them."""
    assert next_calls(PUTS, Round(3), Calls(16), [1e6], 0).count == 320


@pytest.mark.parametrize(
    ("round_s", "stored_mb", "keys", "left_out"),
    [
        (3.0, 500, 10**6, set()),
        (0.3, 500, 10**6, {"written", "disk_kb"}),
        (3.0, 5, 10**6, {"written", "disk_kb"}),
        (3.0, 500, 10**4, {"space"}),
    ],
)
def test_amplification_needs_a_long_run(round_s, stored_mb, keys, left_out):
    """Otherwise the result has a reason instead of a figure."""
    bench = AgedBenchmark(Workload(mix={"put": 1}, keys=keys), "embedded")
    bench.stored_bytes = stored_mb * 10**6
    metrics = {"rate", "written", "disk_kb", "space"}
    result = Result(bench.comparison, "lmdb", samples=[dict.fromkeys(metrics, 2.0)])
    result.timelines = [Timeline(rates=[(round_s, 2.0)])]
    bench.conclude([result])
    assert set(result.samples[0]) == metrics - left_out
    assert set(result.left_out) == left_out
    assert all("increase --" in reason for reason in result.left_out.values())
