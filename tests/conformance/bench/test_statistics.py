"""Significance tests detect real differences and rarely mistake noise for one."""

from __future__ import annotations

from random import Random

import pytest

from revstore_bench.schedules import ROUNDS
from revstore_bench.statistics import paired_ratio, student_quantile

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


@pytest.mark.parametrize(
    ("risk", "degrees", "value"),
    [(0.05, 1, 12.706), (0.02, 2, 6.965), (0.01, 5, 4.032), (0.001, 30, 3.646)],
)
def test_student_quantiles(risk, degrees, value):
    """They match the printed tables."""
    assert student_quantile(risk, degrees) == pytest.approx(value, abs=0.001)
