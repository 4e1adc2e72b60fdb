"""Chooses keys by their popularity, in constant memory for any number of keys."""

from __future__ import annotations

from collections.abc import Callable
from math import exp, log
from random import Random

from revstore_bench.workload import Workload

SCRAMBLED_ITEMS = 10**10
"""YCSB draws from this many items, and hashes them onto the keys."""
GOLDEN_RATIO_64 = 0x9E3779B97F4A7C15


def make_ranks(workload: Workload) -> Callable[[Random], int]:
    """Return a function that draws a rank below ``keys``, as ``choice`` says."""
    keys = workload.keys
    match workload.choice:
        case "uniform":
            return lambda random: random.randrange(keys)
        case "zipfian" | "latest":
            return _zipf(keys, workload.skew)
        case "scrambled":
            items = _zipf(SCRAMBLED_ITEMS, workload.skew)
            return lambda random: int(scatter(items(random)) * keys)
        case "hotspot":
            return _hotspot(keys, workload.hot_keys, workload.hot_calls)


def scatter(number: int) -> float:
    """Hash a number to [0, 1)."""
    mixed = (number + 1) * GOLDEN_RATIO_64 % 2**64
    mixed = (mixed ^ mixed >> 32) * GOLDEN_RATIO_64 % 2**64
    return (mixed >> 11) / 2**53


def _hotspot(keys: int, hot_keys: float, hot_calls: float) -> Callable[[Random], int]:
    hot = max(1, round(keys * hot_keys))

    def draw(random: Random) -> int:
        if hot == keys or random.random() < hot_calls:
            return random.randrange(hot)
        return random.randrange(hot, keys)

    return draw


def _zipf(count: int, skew: float) -> Callable[[Random], int]:
    """Sample Zipf's law by rejection-inversion (Hoermann and Derflinger, 1996)."""
    power = 1 - skew
    is_harmonic = abs(power) < 1e-6

    def area(x: float) -> float:
        return log(x) if is_harmonic else x**power / power

    def inverse(y: float) -> float:
        return exp(y) if is_harmonic else (y * power) ** (1 / power)

    lowest = area(1.5) - 1
    highest = area(count + 0.5)

    def draw(random: Random) -> int:
        while True:
            y = random.uniform(lowest, highest)
            rank = min(count, max(1, round(inverse(y))))
            # The area around a rank slightly exceeds its weight; reject the excess.
            if y >= area(rank + 0.5) - rank**-skew:
                return rank - 1

    return draw
