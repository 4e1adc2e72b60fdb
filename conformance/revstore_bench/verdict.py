"""Determines a comparison's winner, its lead, and whether that is significant."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import combinations
from math import comb, inf

import msgspec

from revstore_bench.metrics import get_metric
from revstore_bench.results import Comparison, Result, Run
from revstore_bench.statistics import (
    FALSE_POSITIVE_RATE,
    Ratio,
    mean_ratio,
    paired_ratio,
    risk_of_look,
)
from revstore_bench.subjects import DURABLE, ETCD

IN_MEMORY = "memory"
NOT_MEASURED = "not finished in time"
"""The key in ``Run.machine`` for the comparisons that a run left out."""
LEAD_MIN = 1.10
"""A smaller lead is a tie, however certain it is."""
TIE_HIGH_MAX = 1.5
"""If the interval allows a larger lead, a tie has not been shown either."""
TRADE_OFF_MIN = 1.5
TIE_BREAK_MIN = 1.25
COSTS = {"disk_mb": "disk space", "written": "disk wear", "memory_mb": "memory"}
"""The metrics that may outweigh speed, in the order in which they break a tie."""
BETTER = {
    "rate": "faster",
    "disk_mb": "smaller on disk",
    "memory_mb": "smaller in memory",
    "open_ms": "faster to open",
}


def is_raw(subject: str) -> bool:
    """Return True for an engine without revstore."""
    return subject.startswith("raw-")


def is_reference(subject: str) -> bool:
    """Return True for subjects that are shown for comparison only."""
    return is_raw(subject) or subject == ETCD


class Verdict(msgspec.Struct, frozen=True):
    """The outcome of a comparison within one durability class."""

    comparison: Comparison
    winners: list[str]
    """More than one if their differences are small or not significant."""
    ratio: Ratio | None
    """Ratio of the winner to the best subject that is significantly worse."""
    text: str
    has_enough_rounds: bool
    """False if the samples show neither a lead nor a tie."""
    trade_offs: list[str] = []
    """The costs in which another subject is much better than the fastest."""
    notes: list[str] = []
    """The outcome for each pair, if there are several, and the subjects left unranked."""


class Pair(msgspec.Struct, frozen=True):
    """Two subjects of one durability class, and the first one's lead."""

    ahead: Result
    behind: Result
    ratio: Ratio | None

    @property
    def is_lead(self) -> bool:
        return _is_lead(self.ratio)

    @property
    def is_decided(self) -> bool:
        return _is_lead(self.ratio) or _is_tie(self.ratio)

    def __str__(self) -> str:
        names = f"{self.ahead.subject} and {self.behind.subject}"
        if _is_lead(self.ratio):
            return f"{self.ahead.subject} leads {self.behind.subject}: {self.ratio}"
        if _is_tie(self.ratio):
            return f"{names} are tied: {self.ratio}"
        return f"{names}: too few rounds to tell"


def _sorted(results: Sequence[Result]) -> list[Result]:
    """Return the subjects that were measured and did not fail, best first."""

    def score(result: Result) -> float:
        value = result.typical(metric := result.comparison.decided_by) or 0.0
        return -value if get_metric(metric).higher_is_better else value

    sound = [r for r in results if r.values(r.comparison.decided_by) and not r.problem]
    return sorted(sound, key=score)


def rank(results: Sequence[Result]) -> list[Result]:
    """Sort the subjects in the safest durability class, best first."""
    measured = _sorted(results)
    return [result for result in measured if result.durability == DURABLE] or measured


def rank_pairs(results: Sequence[Result]) -> list[Pair]:
    """Compare every two subjects of the same durability, beginning with the best.

    The confidence holds for all pairs together.
    """
    count = comb(len(results), 2)
    return [
        Pair(ahead, behind, lead_over(ahead, behind, pairs=count))
        for ahead, behind in combinations(_sorted(results), 2)
        if ahead.durability == behind.durability
    ]


def find_winner(results: Sequence[Result]) -> Verdict | None:
    """Return a comparison's verdict, or None if there are no samples."""
    if not (measured := rank(results)):
        return None
    best = measured[0]
    metric = best.comparison.decided_by
    pairs = rank_pairs(results)
    contests = [pair for pair in pairs if pair.ahead is best]
    losers = {p.behind.subject: p.ratio for p in contests if _is_lead(p.ratio)}
    winners = [result.subject for result in measured if result.subject not in losers]
    lead = next(iter(losers.values()), None)
    has_enough_rounds = all(pair.is_decided for pair in contests)
    better = BETTER.get(metric, "better")
    if len(measured) == 1:
        text = f"{best.subject}: {best.format(metric)}"
    elif not has_enough_rounds:
        names = join(winners) if losers else "them"
        text = f"too few rounds to tell {names} apart; increase --minutes"
    elif lead is None:
        text = f"{join(winners)} are tied: no lead of {LEAD_MIN - 1:.0%} or more"
    elif len(winners) > 1:
        text = f"{join(winners)} are tied for first place"
    else:
        text = f"{best.subject} is {lead.value:.2f} times {better}"
        text += f" than {next(iter(losers))}"
        text += f" (98% confidence: {lead.low:.2f} to {lead.high:.2f})"
    costs = trade_offs(measured, winners) if has_enough_rounds else []
    notes = [str(pair) for pair in pairs if len(results) > 2]
    notes += _unranked(results, best)
    return Verdict(
        best.comparison, winners, lead, text, has_enough_rounds, costs, notes
    )


def _unranked(results: Sequence[Result], best: Result) -> list[str]:
    """Say which subjects have figures that the verdict ignores, and why."""
    notes = []
    for result in results:
        if result.problem and result.samples:
            notes.append(f"{result.subject} is not ranked, because it failed")
        elif result.samples and result.durability != best.durability:
            notes.append(
                f"{result.subject} is not ranked against {best.subject}, "
                f"because its writes are {result.durability}"
            )
    return notes


class Choice(msgspec.Struct, frozen=True):
    """The subject to use, and why."""

    subject: str
    ratio: Ratio | None
    """The best subject's lead over the runner-up, which is no lead in a tie."""
    is_tie: bool = False
    cost: str = ""
    """The metric that breaks the tie; empty if none does."""
    cost_ratio: Ratio | None = None


def choose(results: Sequence[Result]) -> Choice | None:
    """Return the winner, breaking a tie by ``COSTS``; None if nothing is shown."""
    verdict = find_winner(results)
    if verdict is None or not verdict.has_enough_rounds:
        return None
    if len(verdict.winners) == 1:
        return Choice(verdict.winners[0], verdict.ratio)
    tied = [result for result in results if result.subject in verdict.winners]
    ratio = lead_over(*rank(tied)[:2])
    for metric in _costs(tied):
        best, second, *_ = sorted(tied, key=lambda r: r.typical(metric) or inf)
        lead = lead_over(best, second, metric=metric)
        # A cost that is measured only after the last round has no interval.
        if lead and lead.value > TIE_BREAK_MIN and (lead.low > 1 or lead.high == inf):
            return Choice(best.subject, ratio, True, metric, lead)
    # The subject listed first is the default, or the one with simpler settings.
    return Choice(tied[0].subject, ratio, True)


def contradiction_report(old: Run, new: Run) -> str:
    """List the comparisons in which ``new`` contradicts a verdict of ``old``.

    It contradicts a lead if it shows the winner behind, or rules out a lead of
    ``LEAD_MIN``. It contradicts a tie if it shows that much of a lead for certain.
    """
    titles = []
    compared = 0
    later = {result.key: result for result in new.results}
    for comparison, results in old.comparisons():
        pair = rank(candidates(results))[:2]
        if len(pair) < 2 or any(result.key not in later for result in pair):
            continue
        compared += 1
        before = lead_over(*pair)
        now = lead_over(*(later[r.key] for r in pair))
        if now and _is_lead(before) and now.high < LEAD_MIN:
            titles.append(f"{comparison.title}: {before}, now {now}")
        elif now and _is_tie(before) and max(now.low, 1 / now.high) > LEAD_MIN:
            titles.append(f"{comparison.title}: a tie, now {now}")
    return "\n".join([f"Verdicts contradicted: {len(titles)} of {compared}", *titles])


def _is_lead(ratio: Ratio | None) -> bool:
    return ratio is not None and ratio.low > 1 and ratio.value >= LEAD_MIN


def _is_tie(ratio: Ratio | None) -> bool:
    return ratio is not None and ratio.value < LEAD_MIN and ratio.high <= TIE_HIGH_MAX


def _costs(results: Sequence[Result]) -> dict[str, str]:
    """Return the ``COSTS`` by which these subjects can be compared."""
    # The size of a small store says more about its fixed files than about its engine.
    has_space = not any("space" in result.left_out for result in results)
    return {
        name: text for name, text in COSTS.items() if has_space or name != "disk_mb"
    }


def trade_offs(results: Sequence[Result], winners: Sequence[str]) -> list[str]:
    """Describe each cost in which a winner is much worse than the cheapest backend."""
    backends = candidates(rank(results))
    sentences = []
    for winner in (result for result in backends if result.subject in winners):
        factors: dict[str, list[str]] = {}
        for metric, title in _costs(backends).items():
            costs = {r.subject: cost for r in backends if (cost := r.typical(metric))}
            if winner.subject not in costs:
                continue
            cheapest = min(costs, key=costs.__getitem__)
            factor = costs[winner.subject] / costs[cheapest]
            if factor >= TRADE_OFF_MIN:
                text = f"{factor:.1f} times the {title}"
                factors.setdefault(cheapest, []).append(text)
        sentences += [
            f"{winner.subject} needs {join(texts)} of {other}"
            for other, texts in factors.items()
        ]
    return sentences


def candidates(results: Sequence[Result]) -> list[Result]:
    """Return the candidate backends, omitting ``memory`` if two or more remain."""
    backends = [result for result in results if not is_reference(result.subject)]
    on_disk = [result for result in backends if result.subject != IN_MEMORY]
    return on_disk if len(on_disk) > 1 else backends


def lead_over(
    best: Result, other: Result, *, metric: str = "", pairs: int = 1
) -> Ratio | None:
    """Return how many times better ``best`` is, over the rounds both completed.

    The interval is wide enough for it to be one of ``pairs`` that are judged together.
    """
    metric = metric or best.comparison.decided_by
    power = -1 if get_metric(metric).higher_is_better else 1
    theirs, ours = (
        [s[metric] ** power if s.get(metric) else 0 for s in r.samples]
        for r in (other, best)
    )
    is_bursty = best.comparison.is_bursty(metric)
    rounds = min(len(theirs), len(ours))
    risk = risk_of_look(rounds) if best.comparison.is_steady else FALSE_POSITIVE_RATE
    return (mean_ratio if is_bursty else paired_ratio)(theirs, ours, risk / pairs)


def join(names: Sequence[str]) -> str:
    return " and ".join([", ".join(names[:-1]), names[-1]] if names[1:] else names)
