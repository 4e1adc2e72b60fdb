"""Places each contender of a comparison relative to the best one."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from math import comb, inf, isclose

import msgspec

from revstore_bench.metrics import get_metric
from revstore_bench.results import Result
from revstore_bench.statistics import Ratio
from revstore_bench.verdict import Pair, is_raw, lead_over, rank, rank_pairs


class Place(StrEnum):
    WINNER = "winner"
    """It leads all its rivals."""
    TIED = "tied"
    UNDECIDED = "undecided"
    """It may be first, but the rounds show neither a lead nor a tie."""
    BEHIND = "behind"
    """A rival leads it."""
    ALONE = "no rival"
    UNRANKED = "not ranked"
    """It is a raw engine, or less durable than the others."""
    FAILED = "failed"
    NOT_MEASURED = "not measured"


FIRST_PLACES = (Place.WINNER, Place.TIED, Place.UNDECIDED)


class Standing(msgspec.Struct, frozen=True):
    """One contender's outcome in the metric that decides a comparison."""

    result: Result
    place: Place
    best: Result | None = None
    """The ranked contender with the best figure; None if this one has no figure."""
    ratio: Ratio | None = None
    """This contender's figure divided by the best one's; None for the best itself."""

    @property
    def is_best(self) -> bool:
        return self.result is self.best


def standings(results: Sequence[Result]) -> list[Standing]:
    """Return the standing of each of a comparison's results, in their order."""
    ranked = _ranked(results)
    names = {result.subject for result in ranked}
    pairs = [
        pair
        for pair in rank_pairs(results)
        if {pair.ahead.subject, pair.behind.subject} <= names
    ]
    places = _places(ranked, pairs)
    pair_count = comb(len(results), 2)
    found = []
    for result in results:
        if result.problem:
            found.append(Standing(result, Place.FAILED))
        elif not result.values(result.comparison.decided_by):
            found.append(Standing(result, Place.NOT_MEASURED))
        else:
            best = ranked[0]
            ratio = None if result is best else _ratio(result, best, pair_count)
            place = places.get(result.subject, Place.UNRANKED)
            found.append(Standing(result, place, best, ratio))
    return found


def _ranked(results: Sequence[Result]) -> list[Result]:
    """Return the rivals, best first. Raw engines count only if a store has no other."""
    stores = [result for result in results if not is_raw(result.subject)]
    return (rank(stores) if len(stores) > 1 else []) or rank(results)


def _places(ranked: Sequence[Result], pairs: Sequence[Pair]) -> dict[str, Place]:
    if len(ranked) < 2:
        return {result.subject: Place.ALONE for result in ranked}
    best = ranked[0]
    places = {
        pair.behind.subject: Place.TIED if pair.is_decided else Place.UNDECIDED
        for pair in pairs
        if pair.ahead is best
    }
    # Any rival's lead counts, so that noise in the best one's rounds hides no loser.
    places |= {pair.behind.subject: Place.BEHIND for pair in pairs if pair.is_lead}
    shared = [p for p in (Place.UNDECIDED, Place.TIED) if p in places.values()]
    places[best.subject] = shared[0] if shared else Place.WINNER
    return places


def _ratio(result: Result, best: Result, pairs: int) -> Ratio | None:
    """Divide the reported figures, so that a reader can check the ratio."""
    metric = best.comparison.decided_by
    ours, theirs = result.overall(metric), best.overall(metric)
    lead = lead_over(best, result, pairs=pairs)
    if not (ours and theirs and lead):
        return None
    low, high = lead.low, lead.high
    if get_metric(metric).higher_is_better:
        low, high = 1 / high, 1 / low if low else inf
    value = ours / theirs
    # The interval is that of a typical round, so it need not cover a maximum.
    is_covered = low <= value <= high or isclose(low, value)
    return Ratio(value, low, high) if is_covered else Ratio(value, 0.0, inf)
