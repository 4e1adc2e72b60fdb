"""Verdicts are reached in time, for every pair, and are seldom false."""

import time
from random import Random

import pytest

from revstore_bench.results import Comparison, Result
from revstore_bench.schedules import Budget, UntilVerdict
from revstore_bench.statistics import FALSE_POSITIVE_RATE
from revstore_bench.subjects import DURABLE, RELAXED, parse_subject
from revstore_bench.verdict import LEAD_MIN, find_winner, rank_pairs

SEED = 5


@pytest.fixture
def simulate(monkeypatch):
    """Return a function that runs the real schedule on made-up samples."""
    clock = [0.0]
    monkeypatch.setattr(time, "monotonic", lambda: clock[0])
    random = Random(SEED)

    def run(speeds, noise, budget, metric="rate"):
        comparison = Comparison("load", "Load", decided_by=metric, is_steady=True)
        results = [Result(comparison, name, DURABLE) for name in speeds]
        clock[0] = 0.0
        schedule = UntilVerdict(budget, 0.05, 3.5)
        number = 0
        while seconds := schedule.sample_s(number, results):
            machine = random.uniform(0.7, 1.3)
            for result in results:
                value = speeds[result.subject] * random.lognormvariate(0, noise)
                result.samples.append({metric: machine * value})
            took_s = 1.3 * seconds
            clock[0] += took_s * len(results)
            schedule.record(seconds, took_s)
            number += 1
        return results

    return run


@pytest.mark.sample("abc-*")
@pytest.mark.slow
@pytest.mark.parametrize(
    ("names", "metric", "runs"),
    [("ab", "rate", 2000), ("abcd", "rate", 500), ("abc", "p50_us", 300)],
)
def test_equal_subjects_seldom_have_a_lead(simulate, names, metric, runs):
    """The stated confidence holds over all looks and pairs, even in great noise."""
    false = 0
    for _ in range(runs):
        results = simulate(dict.fromkeys(names, 1.0), 0.4, Budget(30), metric)
        ratios = [pair.ratio for pair in rank_pairs(results)]
        false += any(ratio.low > 1 and ratio.value >= LEAD_MIN for ratio in ratios)
    assert false <= FALSE_POSITIVE_RATE * runs, f"seed {SEED}"


def test_rounds_end_with_the_verdict_or_the_time(simulate):
    """A clear lead stops at the first look; a doubtful one takes the spare time."""
    budget = Budget(30, limit_s=100, reserved_s=50)
    results = simulate({"a": 1.2, "b": 1.0}, 0.03, budget)
    assert (len(results[0].samples), find_winner(results).winners) == (10, ["a"])
    assert time.monotonic() <= 30
    results = simulate({"a": 1.5, "b": 1.0}, 3.0, budget)
    assert not find_winner(results).has_enough_rounds
    assert 45 < time.monotonic() <= 50


def results_of(**rates):
    comparison = Comparison("load", "Load", is_steady=True)
    return [
        Result(comparison, name, DURABLE, [{"rate": rate} for rate in values * 5])
        for name, values in rates.items()
    ]


def test_decided_pairs_are_ranked_below_an_open_one():
    """The undecided top two do not hide that both lead the third."""
    results = results_of(a=[1000, 1700], b=[1200, 950], etcd=[100, 101])
    verdict = find_winner(results)
    assert "too few rounds to tell a and b apart" in verdict.text
    notes = [note.partition(":")[0] for note in verdict.notes]
    assert notes == ["a and b", "a leads etcd", "b leads etcd"]


def test_unlike_and_failed_subjects_are_named():
    """Neither wins, however fast it is, and the verdict says why."""
    results = results_of(a=[100, 101], lax=[900, 901], broken=[800, 801])
    results[1].durability = RELAXED
    results[2].problem = "disk full"
    verdict = find_winner(results)
    assert verdict.winners == ["a"]
    unlike = "lax is not ranked against a, because its writes are not synced"
    assert verdict.notes == [unlike, "broken is not ranked, because it failed"]


@pytest.mark.parametrize(
    ("text", "durability"), [("true", RELAXED), ("1", RELAXED), ("False", DURABLE)]
)
def test_durability_follows_the_option_as_the_log_reads_it(text, durability):
    """Each spelling counts."""
    assert parse_subject(f"lmdb:wal.unsafe_no_fsync={text}").durability == durability
