"""Spreads: sizes and counts that vary, such as ``{"64-255": 90, "4096": 10}``.

A spread is one number, or a table of weights. Its keys are numbers or inclusive
intervals, within which all numbers are equally likely.
"""

from __future__ import annotations

import math
from bisect import bisect
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import accumulate
from typing import Any

from revstore.common.quantities import parse_by_name

Spread = int | dict[str, float]


def parse_spread(name: str, given: str | Mapping[str, Any]) -> Spread:
    """Parse what a file gives for the field ``name``, such as "1KiB-4KiB"."""
    table: dict[str, float] = {}
    for text, weight in ({given: 1} if isinstance(given, str) else given).items():
        try:
            ends = [parse_by_name(name, end) for end in text.split("-", 1)]
        except ValueError as exc:
            raise ValueError(f'{name}: {exc}; an interval is like "1-100"') from None
        if any(end < 0 or end != int(end) for end in ends):
            raise ValueError(f"{name}: {text!r} needs whole numbers, from 0")
        if isinstance(given, str) and len(ends) == 1:
            return int(ends[0])
        if (interval := "-".join(map(str, ends))) in table:
            raise ValueError(f"{name} has {interval} twice")
        if isinstance(weight, dict):
            raise ValueError(f"{name}: put a size with a point in quotes")
        table[interval] = parse_weight(name, weight)
    return table


def parse_weight(name: str, given: Any) -> Any:
    """Parse a weight in quotes, such as "80" or "80%", and return others unchanged."""
    if not isinstance(given, str):
        return given
    try:
        return float(given.strip().removesuffix("%"))
    except ValueError:
        raise ValueError(f"{name}: {given!r} is not a number") from None


def check_weights(name: str, weights: Collection[float]) -> None:
    if not math.isfinite(sum(weights)):
        raise ValueError(f"the weights of {name} must be ordinary numbers, such as 80")
    if not weights or min(weights) < 0 or not sum(weights):
        raise ValueError(f"{name} needs a weight above 0, and no negative weights")


def check_spread(name: str, spread: Spread) -> None:
    if isinstance(spread, dict):
        check_weights(name, spread.values())
    for low, high, _ in _intervals(spread):
        if low > high:
            raise ValueError(f"{name}: write {low}-{high} with the lower number first")


def smallest(spread: Spread) -> int:
    return min(low for low, _, _ in _intervals(spread))


def largest(spread: Spread) -> int:
    return max(high for _, high, _ in _intervals(spread))


def mean(spread: Spread) -> float:
    return sum((low + high) / 2 * share for low, high, share in _intervals(spread))


def blend(spreads: Iterable[tuple[Spread, float]]) -> Spread:
    """Return the spread of a number that is drawn from one of these, by their weights."""
    table: defaultdict[str, float] = defaultdict(float)
    for spread, weight in spreads:
        for low, high, share in _intervals(spread) if weight else ():
            table[str(low) if low == high else f"{low}-{high}"] += share * weight
    blended = dict(table)
    return largest(blended) if smallest(blended) == largest(blended) else blended


def quantiles(spread: Spread) -> Callable[[float], int]:
    """Return the function that maps a uniform number in [0, 1) to the spread."""
    if isinstance(spread, int):
        return lambda _: spread
    intervals = _intervals(spread)
    starts = [0.0, *accumulate(share for _, _, share in intervals[:-1])]

    def quantile(uniform: float) -> int:
        index = bisect(starts, uniform) - 1
        low, high, share = intervals[index]
        within = (uniform - starts[index]) / share
        return min(high, low + int(within * (high - low + 1)))

    return quantile


def _intervals(spread: Spread) -> list[tuple[int, int, float]]:
    """Return the lowest number, the highest and the share of each interval in use."""
    if isinstance(spread, int):
        return [(spread, spread, 1.0)]
    total = sum(spread.values())
    intervals = []
    for text, weight in spread.items():
        low, _, high = text.partition("-")
        if share := weight / total:
            intervals.append((int(low), int(high or low), share))
    return intervals
