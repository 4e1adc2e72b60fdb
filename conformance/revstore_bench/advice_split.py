"""Judges whether a second store, on another backend, should have some of the prefixes.

Each prefix is measured alone on every backend. The time for the whole mix is then the
sum of the prefixes' times, whether they are in one store or in two.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from revstore.common.quantities import format_decimal_size
from revstore_bench.results import Result
from revstore_bench.spread import mean
from revstore_bench.verdict import LEAD_MIN, Pair, join, rank_pairs
from revstore_bench.workload import OPERATIONS, WRITES, Workload

CAVEAT = "transactions, watches, revisions and leases do not span two stores"


@dataclass(frozen=True)
class SplitAdvice:
    """The conclusion, and the measurements that it rests on."""

    conclusion: str
    evidence: Sequence[str] = ()
    is_better: bool = False


def name_prefix(number: int, prefix: Workload) -> str:
    return f"prefix {number}" + (f", {prefix.title}" if prefix.title else "")


def weigh_split(
    prefixes: Sequence[Workload], measured: Sequence[Sequence[Result]]
) -> SplitAdvice:
    """Weigh each prefix's results, which begin with those of the chosen backend."""
    evidence = []
    pairs: list[list[Pair]] = []
    seconds = []
    for number, (prefix, results) in enumerate(zip(prefixes, measured, strict=True), 1):
        chosen = results[0]
        if any(result.problem or not result.samples for result in results):
            return SplitAdvice(f"not known, because prefix {number} was not measured")
        own = [
            p for p in rank_pairs(results) if p.ahead is chosen or p.behind is chosen
        ]
        pairs.append(own)
        seconds.append(
            prefix.weight_in_keys(*OPERATIONS) / (chosen.typical("rate") or 1)
        )
        evidence.append(f"{name_prefix(number, prefix)} ({_describe(prefix)}):")
        evidence += [f"    {pair}" for pair in own]
    first, *others = (result.subject for result in measured[0])
    splits = [(*_move_to(other, pairs, seconds), other) for other in others]
    gain, moved, second = max(splits)
    if gain >= LEAD_MIN:
        names = join([f"prefix {number}" for number in moved])
        conclusion = (
            f"about {gain:.2f} times as fast as one, with {names} in a second store on "
            f"{second}"
        )
        return SplitAdvice(conclusion, [*evidence, CAVEAT], is_better=True)
    if not all(pair.is_decided for own in pairs for pair in own):
        return SplitAdvice("too few rounds to tell; increase --minutes", evidence)
    conclusion = f"no, they would gain less than {LEAD_MIN - 1:.0%} over one on {first}"
    return SplitAdvice(conclusion, evidence)


def _move_to(
    subject: str, pairs: Sequence[Sequence[Pair]], seconds: Sequence[float]
) -> tuple[float, list[int]]:
    """Return the gain from moving the prefixes that a subject leads on, and those."""
    saved = {
        number: own_s * (1 - 1 / pair.ratio.value)
        for number, (own, own_s) in enumerate(zip(pairs, seconds, strict=True), 1)
        for pair in own
        if pair.ahead.subject == subject and pair.is_lead and pair.ratio
    }
    if len(saved) == len(seconds):
        # That is one store again, and the whole mix has decided against it.
        return 1.0, []
    return sum(seconds) / (sum(seconds) - sum(saved.values())), list(saved)


def _describe(prefix: Workload) -> str:
    """Describe a prefix so that its owner can recognize it without a name."""
    size = format_decimal_size(round(mean(prefix.value_bytes)))
    writes = sum(prefix.mix.get(kind, 0) for kind in WRITES) / sum(prefix.mix.values())
    leased = ", leased" if prefix.has_leased_keys else ""
    return f"{prefix.keys:,} keys, values of {size}{leased}, {writes:.0%} writes"
