"""Sizes and counts that span orders of magnitude.

Bugs sit at a plugin's own thresholds, which the suite cannot know. Some appear in
anything larger than the threshold, and others only exactly at it, so the numbers
include the maximum, and favor the round numbers that authors choose.
"""

from __future__ import annotations

import math
from random import Random


def ladder(random: Random, maximum: int) -> list[int]:
    """Return 1, ``maximum``, a large power of 2, and one number per factor of 8."""
    high = 1 << max(maximum.bit_length() - 2, 0)
    numbers = {1, high, maximum}
    while high > 1:
        numbers.add(draw(random, high, high // 8 + 1))
        high //= 8
    return sorted(numbers)


def draw(random: Random, maximum: int, minimum: int = 1) -> int:
    """Return a number with a random order of magnitude; half are next to round ones."""
    edges = [number for number in round_numbers(maximum) if number >= minimum]
    if edges and random.random() < 0.5:
        return random.choice(edges)
    return round(minimum * math.pow(maximum / minimum, random.random()))


def round_numbers(maximum: int) -> list[int]:
    """Return the numbers such as 1024 and 5000 up to ``maximum``, and their neighbors."""
    exponents = range(maximum.bit_length())
    numbers = {2**n for n in exponents} | {
        k * 10**n for n in exponents for k in (1, 2, 5)
    }
    return sorted({n + d for n in numbers for d in (-1, 0, 1) if 1 <= n + d <= maximum})
