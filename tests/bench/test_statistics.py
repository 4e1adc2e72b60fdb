"""Real differences are reported, and random variation rarely is."""

from __future__ import annotations

from random import Random

import pytest

from revstore_bench.advise import decide
from revstore_bench.comparison import changed_rows
from revstore_bench.contests import ROUNDS
from revstore_bench.results import Contest, Result, Run
from revstore_bench.statistics import paired_ratio, unpaired_ratio
from revstore_bench.verdict import find_winner, summary

SEED = 17


def rounds(random: Random, factor: float) -> tuple[list[float], list[float]]:
    """Return noisy samples of two subjects; the first is ``factor`` times as fast."""
    first, second = [], []
    for _ in range(ROUNDS):
        speed = random.uniform(500, 1500)
        first.append(speed * factor * random.lognormvariate(0, 0.03))
        second.append(speed * random.lognormvariate(0, 0.03))
    return first, second


@pytest.mark.parametrize(("factor", "low", "high"), [(1.0, 0.0, 0.05), (0.9, 0.9, 1.0)])
def test_false_positive_rate_and_sensitivity(
    factor: float, low: float, high: float
) -> None:
    """At most 5 % of equal subjects differ; at least 90 % of 10 % slower ones do."""
    random = Random(SEED)
    ratios = [paired_ratio(*rounds(random, factor)) for _ in range(2000)]
    share = sum(ratio is not None and ratio.differs for ratio in ratios) / len(ratios)
    assert low <= share <= high, f"seed {SEED}"


def test_few_rounds_are_not_significant() -> None:
    """Four rounds are too few for a significant difference."""
    ratio = paired_ratio([2.0] * 4, [1.0] * 4)
    assert ratio is not None
    assert (ratio.value, ratio.differs) == (2.0, False)
    run = run_of(lmdb=2000, rocksdb=1000)
    for result in run.results:
        result.samples = result.samples[:4]
    assert summary(run) == ["Too few rounds to tell, allow more --minutes: queue."]
    assert paired_ratio([], []) is None


def test_unpaired_ratio() -> None:
    """Runs without common rounds can be compared."""
    slow, fast = [9.8, 10, 10.2, 10.1, 9.9, 10], [19.9, 20, 20.1, 19.8, 20.2, 20]
    ratio = unpaired_ratio(fast, slow)
    assert ratio is not None
    assert ratio.differs
    assert 1.9 < ratio.low <= ratio.value <= ratio.high < 2.1
    same = unpaired_ratio(slow, slow[::-1])
    assert same is not None
    assert not same.differs


def run_of(**rates: float) -> Run:
    """Return a run of one contest with nearly constant rates."""
    contest = Contest(name="queue", title="Queue")
    results = [
        Result(
            contest=contest,
            subject=name.replace("_", "-"),
            durability="synced",
            samples=[{"rate": rate + number} for number in range(ROUNDS)],
        )
        for name, rate in rates.items()
    ]
    return Run({}, results)


def test_summary_names_the_winner() -> None:
    """The summary shows the winner's lead, and ignores raw engines."""
    (line,) = summary(run_of(lmdb=2000, rocksdb=1000, raw_lmdb=9000))
    assert line == "lmdb wins queue (2.00 x)."
    (line,) = summary(run_of(lmdb=1000, rocksdb=1000))
    assert line == "No significant difference at the top: queue."


def test_durability_classes_are_ranked_separately() -> None:
    """A store that can lose acknowledged writes never beats a durable one."""
    run = run_of(lmdb=1000, relaxed=9000)
    run.results[1].durability = "not synced"
    assert summary(run) == []
    verdict = find_winner(run.results[0].contest, run.results)
    assert verdict is not None
    assert verdict.winners == ["lmdb"]


def test_changes_since_a_baseline() -> None:
    """Only significant changes are listed, as better or worse."""
    old, new = run_of(lmdb=1000, rocksdb=1000), run_of(lmdb=500, rocksdb=1000)
    _, *changed = changed_rows(old, new)
    assert [(row[1], row[-1]) for row in changed] == [("lmdb", "0.50 x, worse")]


@pytest.mark.parametrize(
    ("rates", "disk", "winner"),
    [((2000, 1000), (90, 10), "lmdb"), ((1000, 1000), (90, 10), "rocksdb")],
)
def test_recommendation_prefers_speed_then_size(
    rates: tuple[int, int], disk: tuple[int, int], winner: str
) -> None:
    """Disk space decides only if the throughput is equal."""
    run = run_of(lmdb=rates[0], rocksdb=rates[1])
    for result, size in zip(run.results, disk, strict=True):
        result.samples[-1]["disk_mb"] = size
    verdict = find_winner(run.results[0].contest, run.results)
    assert verdict is not None
    assert decide(verdict, run.results)[0] == winner
