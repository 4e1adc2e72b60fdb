"""Determines a comparison's winner, its lead, and whether that is significant."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from math import inf

import msgspec

from revstore_bench.metrics import get_metric
from revstore_bench.results import Comparison, Comparisons, Result, Run
from revstore_bench.statistics import Ratio, mean_ratio, paired_ratio
from revstore_bench.subjects import DURABLE

IN_MEMORY = "memory"
ANY_BACKEND = "any"
TIED = "Tied for first place"
UNDECIDED = "Too few rounds to tell (increase --minutes)"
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


def is_reference(subject: str) -> bool:
    """Return True for subjects that are shown for comparison only."""
    return subject.startswith("raw-") or subject == "etcd"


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

    @property
    def lead(self) -> str:
        return f"{self.ratio.value:.2f} x" if self.ratio else ""


def _rank(results: Sequence[Result]) -> list[Result]:
    """Sort the measured subjects in the safest durability class, best first."""
    measured = [r for r in results if r.values(r.comparison.decided_by)]

    def score(result: Result) -> float:
        value = result.typical(metric := result.comparison.decided_by) or 0.0
        return -value if get_metric(metric).higher_is_better else value

    durable = [result for result in measured if result.durability == DURABLE]
    return sorted(durable or measured, key=score)


def find_winner(results: Sequence[Result]) -> Verdict | None:
    """Return a comparison's verdict, or None if there are no samples."""
    if not (measured := _rank(results)):
        return None
    best = measured[0]
    metric = measured[0].comparison.decided_by
    ratios = {r.subject: lead_over(best, r) for r in measured[1:]}
    losers = {name: ratio for name, ratio in ratios.items() if _is_lead(ratio)}
    winners = [result.subject for result in measured if result.subject not in losers]
    lead = next(iter(losers.values()), None)
    has_enough_rounds = all(_is_lead(r) or _is_tie(r) for r in ratios.values())
    better = BETTER.get(metric, "better")
    if len(measured) == 1:
        text = f"{best.subject}: {best.format(metric)}"
    elif not has_enough_rounds:
        text = "too few rounds to tell them apart; increase --minutes"
    elif lead is None:
        text = f"{join(winners)} are tied: no lead of {LEAD_MIN - 1:.0%} or more"
    elif len(winners) > 1:
        text = f"{join(winners)} are tied for first place"
    else:
        text = f"{best.subject} is {lead.value:.2f} times {better}"
        text += f" (98% confidence: {lead.low:.2f} to {lead.high:.2f})"
    trade_offs = _trade_offs(measured, winners) if has_enough_rounds else []
    return Verdict(best.comparison, winners, lead, text, has_enough_rounds, trade_offs)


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
    ratio = lead_over(*_rank(tied)[:2])
    for metric in COSTS:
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
        pair = _rank(candidates(results))[:2]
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


def _trade_offs(ranked: Sequence[Result], winners: Sequence[str]) -> list[str]:
    """Describe each cost in which a winner is much worse than another backend."""
    backends = candidates(ranked)
    sentences = []
    for winner in (result for result in backends if result.subject in winners):
        for other in backends:
            factors = [
                f"{ours / theirs:.1f} times the {title}"
                for metric, title in COSTS.items()
                if (ours := winner.typical(metric))
                and (theirs := other.typical(metric))
                and ours >= TRADE_OFF_MIN * theirs
            ]
            needs = f"{winner.subject} needs {join(factors)} of {other.subject}"
            sentences += [needs] if factors else []
    return sentences


def candidates(results: Sequence[Result]) -> list[Result]:
    """Return the candidate backends, omitting ``memory`` if two or more remain."""
    backends = [result for result in results if not is_reference(result.subject)]
    on_disk = [result for result in backends if result.subject != IN_MEMORY]
    return on_disk if len(on_disk) > 1 else backends


def recommendations(comparisons: Comparisons) -> dict[str, list[Verdict]]:
    """Group workloads by winner, largest lead first; ties go to ``ANY_BACKEND``."""
    groups: dict[str, list[Verdict]] = {}
    for _, results in comparisons:
        verdict = find_winner(candidates(results))
        if verdict and verdict.has_enough_rounds:
            names = sorted(verdict.winners) if verdict.ratio else [ANY_BACKEND]
            groups.setdefault(" or ".join(names), []).append(verdict)
    for verdicts in groups.values():
        verdicts.sort(key=lambda v: -v.ratio.value if v.ratio else 0)
    # List the backends with the fewest wins first.
    return dict(sorted(groups.items(), key=lambda g: (g[0] == ANY_BACKEND, len(g[1]))))


def summary(run: Run) -> list[str]:
    """Summarize a run in one sentence per winner, ignoring reference subjects."""
    wins: dict[str, list[str]] = defaultdict(list)
    ties: dict[str, list[str]] = defaultdict(list)
    for comparison, results in run.comparisons():
        choices = [result for result in results if not is_reference(result.subject)]
        for durability in dict.fromkeys(result.durability for result in choices):
            verdict = find_winner([r for r in choices if r.durability == durability])
            if verdict and len(verdict.winners) > 1:
                label = TIED if verdict.has_enough_rounds else UNDECIDED
                ties[label].append(comparison.name)
            elif verdict and verdict.ratio:
                wins[verdict.winners[0]].append(f"{comparison.name} ({verdict.lead})")
    lines = [f"{name} wins {', '.join(leads)}." for name, leads in wins.items()]
    lines += [f"{label}: {', '.join(names)}." for label, names in ties.items()]
    # A comparison's own line shows a problem only if the subject has no figures.
    lines += [
        f"{result.subject} failed during {result.comparison.name}: {result.problem}"
        for result in run.results
        if result.problem and result.samples
    ]
    if skipped := run.machine.get(NOT_MEASURED):
        lines.append(f"Not finished in time (see --minutes, --workload): {skipped}.")
    return lines


def lead_over(best: Result, other: Result, *, metric: str = "") -> Ratio | None:
    """Return how many times better ``best`` is, over the rounds both completed."""
    metric = metric or best.comparison.decided_by
    power = -1 if get_metric(metric).higher_is_better else 1
    theirs, ours = (
        [s[metric] ** power if s.get(metric) else 0 for s in r.samples]
        for r in (other, best)
    )
    is_bursty = best.comparison.is_bursty(metric)
    return (mean_ratio if is_bursty else paired_ratio)(theirs, ours)


def join(names: Sequence[str]) -> str:
    return " and ".join([", ".join(names[:-1]), names[-1]] if names[1:] else names)
