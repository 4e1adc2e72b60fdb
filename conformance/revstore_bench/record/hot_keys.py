"""Finds the distribution of key popularity that fits a recording.

A sample has seen few of the keys, but it does tell how often two or three random calls
have the same key. These chances are the sums of the squares and the cubes of the keys'
probabilities. The first decides how skewed the distribution is, the second its shape.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from math import comb, log, sqrt
from typing import Any

from revstore_bench.record.observation import (
    Observation,
    rounded,
    touched_keys,
)
from revstore_bench.workload import SKEW_MAX
from revstore_member.api.recording.samples import CallSample

REPEATS_MIN = 20
"""Fewer samples that repeat an earlier one's key may be chance."""
UNEVEN = 1.5
"""Keys are hot if they repeat this many times as often as uniform ones."""
APART = 3
"""Reads and writes differ if one repeats its keys this many times as often."""
NEWEST_KEYS = 0.01
NEWEST_INSERTS = 0.05
"""A key is new while it is within these shares of all keys and of those inserted."""
NEWEST_CALLS = 0.2
"""New keys are preferred if they get this share of the calls."""
EXACT_TERMS = 50
BISECTIONS = 20


def fit_popularity(
    seen: Observation, keys: int
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return ``choice`` and its parameters, and those of the writes if they differ."""
    draws = list(filter(_is_draw, seen.samples))
    if seen.of("range", "count"):
        seen.note(
            "Ranges are assumed to start at keys chosen like those of other calls."
        )
    if len(draws) >= REPEATS_MIN and _prefers_latest(seen, keys):
        seen.note("New keys are the most popular; the skew towards them is assumed.")
        return {"choice": "latest"}, {}
    gets = [sample for sample in draws if sample.kind == "get"]
    puts = [sample for sample in draws if sample.kind == "put"]
    if _differ(gets, puts, keys):
        return _fit(seen, gets, keys), {"choice": "uniform"} | _fit(seen, puts, keys)
    return _fit(seen, draws, keys), {}


def _differ(gets: list[CallSample], puts: list[CallSample], keys: int) -> bool:
    """Return True if one kind of call repeats its keys far more than the other."""
    fewest = min(len(gets), len(puts))
    if fewest < REPEATS_MIN:
        return False
    lower, higher = sorted(
        max(_chances_of_same_key(_weights_by_key(draws))[0], 1 / keys)
        for draws in (gets, puts)
    )
    # With too few samples, a kind may have no repeats although its keys are as hot.
    return higher > APART * lower and higher * comb(fewest, 2) >= REPEATS_MIN


def _weights_by_key(draws: Iterable[CallSample]) -> list[list[float]]:
    by_key = defaultdict(list)
    for sample in draws:
        by_key[sample.checksum].append(touched_keys(sample))
    return list(by_key.values())


def _fit(seen: Observation, draws: list[CallSample], keys: int) -> dict[str, Any]:
    by_key = _weights_by_key(draws)
    if len(draws) - len(by_key) < REPEATS_MIN:
        if draws:
            seen.note(
                "Too few keys were sampled twice to find hot ones, so all are assumed "
                "to be equally popular."
            )
        return {}
    pairs, triples = _chances_of_same_key(by_key)
    if pairs * keys < UNEVEN:
        return {}
    skew = _fit_skew(pairs, keys)
    zipf_triples = _harmonic(keys, 3 * skew) / _harmonic(keys, skew) ** 3
    # If the hot keys are equally hot, the triples are about the square of the pairs.
    if triples > sqrt(zipf_triples) * pairs:
        return {"choice": "zipfian", "skew": rounded(skew)}
    return _fit_hotspot(pairs, triples, keys)


def _prefers_latest(seen: Observation, keys: int) -> bool:
    """Return True if calls go to keys while they are new, and then move on."""
    inserted = sum(map(touched_keys, seen.of("insert")))
    start = newest = seen.states[0].revision
    if not inserted:
        return False
    revisions_per_key = (seen.states[-1].revision - start) / inserted
    age_max = revisions_per_key * min(NEWEST_KEYS * keys, NEWEST_INSERTS * inserted)
    calls = new_calls = 0.0
    for sample in seen.samples:
        newest = max(newest, sample.created)
        if _is_draw(sample):
            is_new = sample.created > max(start, newest - age_max)
            calls += touched_keys(sample)
            new_calls += touched_keys(sample) * is_new
    return new_calls > NEWEST_CALLS * calls


def _is_draw(sample: CallSample) -> bool:
    """Return True if a client has chosen one of the existing keys."""
    is_chosen = sample.kind in ("get", "put") and sample.checksum is not None
    return is_chosen and not sample.is_miss


def _chances_of_same_key(weights_by_key: list[list[float]]) -> tuple[float, float]:
    same = [_combinations(weights) for weights in weights_by_key]
    pairs, triples = _combinations(w for weights in weights_by_key for w in weights)
    return sum(each[0] for each in same) / pairs, sum(e[1] for e in same) / triples


def _combinations(weights: Iterable[float]) -> tuple[float, float]:
    """Return the sums of the products of all pairs and all triples of the weights."""
    singles = pairs = triples = 0.0
    for weight in weights:
        triples += pairs * weight
        pairs += singles * weight
        singles += weight
    return pairs, triples


def _fit_skew(pairs: float, keys: int) -> float:
    low, high = 0.0, float(SKEW_MAX)
    for _ in range(BISECTIONS):
        skew = (low + high) / 2
        if _harmonic(keys, 2 * skew) / _harmonic(keys, skew) ** 2 < pairs:
            low = skew
        else:
            high = skew
    return high


def _harmonic(count: int, power: float) -> float:
    """Return the sum of ``rank ** -power``; an integral stands in for its tail."""
    exact = min(count, EXACT_TERMS)
    head: float = sum(rank**-power for rank in range(1, exact + 1))
    low, high = exact + 0.5, count + 0.5
    if abs(power - 1) < 1e-6:
        return head + log(high / low)
    return head + float(high ** (1 - power) - low ** (1 - power)) / (1 - power)


def _fit_hotspot(pairs: float, triples: float, keys: int) -> dict[str, Any]:
    """Match the variance and the skewness of the keys' popularity, whose mean is 1."""
    variance = keys * pairs - 1
    skewness = (keys**2 * triples - 3 * keys * pairs + 2) / variance**1.5
    hot_keys = (1 - skewness / sqrt(4 + skewness**2)) / 2
    # A larger hotspot would need more than all the calls.
    hot_keys = min(hot_keys, 1 / (1 + variance))
    hot_calls = hot_keys + sqrt(variance * hot_keys * (1 - hot_keys))
    return {
        "choice": "hotspot",
        "hot_keys": rounded(hot_keys),
        "hot_calls": rounded(hot_calls),
    }
