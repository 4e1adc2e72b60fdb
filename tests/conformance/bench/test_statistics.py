"""Significance tests detect real differences and rarely mistake noise for one."""

from __future__ import annotations

from random import Random

import pytest

from revstore_bench.schedules import ROUNDS
from revstore_bench.statistics import paired_ratio, unpaired_ratio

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
def test_detection_rate(factor: float, low: float, high: float) -> None:
    """False positives stay under 5%; a 10% slowdown is detected 90% of the time."""
    random = Random(SEED)
    ratios = [paired_ratio(*rounds(random, factor)) for _ in range(2000)]
    fraction = sum(ratio is not None and ratio.differs for ratio in ratios) / len(
        ratios
    )
    assert low <= fraction <= high, f"seed {SEED}"


def test_few_rounds_are_not_significant() -> None:
    """Four rounds are too few for a significant difference."""
    ratio = paired_ratio([2.0] * 4, [1.0] * 4)
    assert ratio is not None
    assert (ratio.value, ratio.differs) == (2.0, False)
    assert paired_ratio([], []) is None


def test_unpaired_ratio() -> None:
    """Runs can be compared even if their rounds are not paired."""
    slow, fast = [9.8, 10, 10.2, 10.1, 9.9, 10], [19.9, 20, 20.1, 19.8, 20.2, 20]
    ratio = unpaired_ratio(fast, slow)
    assert ratio is not None
    assert ratio.differs
    assert 1.9 < ratio.low <= ratio.value <= ratio.high < 2.1
    same = unpaired_ratio(slow, slow[::-1])
    assert same is not None
    assert not same.differs
