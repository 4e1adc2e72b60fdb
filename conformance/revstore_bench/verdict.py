"""Determines the winner of a contest, its lead and whether the lead is significant."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf

import msgspec

from revstore_bench.results import METRICS, Contest, Result, Run, show
from revstore_bench.statistics import Ratio, paired_ratio
from revstore_bench.subjects import DURABLE

IN_MEMORY = "memory"
"""The backend that holds all data in memory, which most users cannot choose."""
EITHER = "any"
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
    """The result of a contest within one durability class."""

    contest: Contest
    winners: list[str]
    """More than one if their differences are not significant."""
    ratio: Ratio | None
    """Ratio of the winner to the best subject that is significantly worse."""
    text: str
    has_enough_rounds: bool = True
    """True if there were enough rounds for a significant result."""

    @property
    def lead(self) -> str:
        """The winner's lead as text; empty if there is none."""
        return f"{self.ratio.value:.2f} x" if self.ratio else ""


def find_winner(contest: Contest, results: Sequence[Result]) -> Verdict | None:
    """Return the verdict on the safest durability class; None without measurements."""
    metric = contest.decided_by
    more_is_better = METRICS[metric].more_is_better
    measured = [result for result in results if result.values(metric)]
    measured = [r for r in measured if r.durability == DURABLE] or measured
    if not measured:
        return None
    measured.sort(key=lambda r: r.median(metric) or 0.0, reverse=more_is_better)
    best = measured[0]
    ratios = {r.subject: lead_of(best, r) for r in measured[1:]}
    losers = {name: ratio for name, ratio in ratios.items() if ratio and ratio.differs}
    winners = [result.subject for result in measured if result.subject not in losers]
    lead = next(iter(losers.values()), None)
    has_enough_rounds = all(ratio.high < inf for ratio in ratios.values() if ratio)
    if len(measured) == 1:
        text = f"{best.subject}: {show(metric, best.median(metric))}"
    elif not has_enough_rounds:
        text = "too few rounds to tell them apart: allow more --minutes"
    elif not losers:
        text = f"no significant difference between {_join(winners)}"
    elif len(winners) > 1:
        text = f"{_join(winners)} lead without a significant difference"
    else:
        text = f"{best.subject} is {_lead_text(lead, metric)}"
    return Verdict(contest, winners, lead, text, has_enough_rounds)


def candidates(results: Sequence[Result]) -> list[Result]:
    """Return the subjects to recommend; ``memory`` only if there is no other contest."""
    backends = [result for result in results if not is_reference(result.subject)]
    on_disk = [result for result in backends if result.subject != IN_MEMORY]
    return on_disk if len(on_disk) > 1 else backends


def recommendations(
    contests: Sequence[tuple[Contest, Sequence[Result]]],
) -> dict[str, list[Verdict]]:
    """Group workloads by their winner, largest lead first; ties are under ``EITHER``."""
    groups: dict[str, list[Verdict]] = {}
    for contest, results in contests:
        verdict = find_winner(contest, candidates(results))
        if verdict and verdict.has_enough_rounds:
            name = " or ".join(sorted(verdict.winners)) if verdict.ratio else EITHER
            groups.setdefault(name, []).append(verdict)
    for verdicts in groups.values():
        verdicts.sort(key=lambda v: -v.ratio.value if v.ratio else 0)
    # The exceptions come before the long list of the usual winner.
    return dict(sorted(groups.items(), key=lambda g: (g[0] == EITHER, len(g[1]))))


def find_winners(run: Run) -> list[Verdict]:
    """Return a verdict per contest and durability class, without references."""
    verdicts = []
    for contest, results in run.contests():
        choices = [result for result in results if not is_reference(result.subject)]
        for durability in dict.fromkeys(result.durability for result in choices):
            comparable = [r for r in choices if r.durability == durability]
            verdicts.append(find_winner(contest, comparable))
    return [verdict for verdict in verdicts if verdict is not None]


def summary(run: Run) -> list[str]:
    """Return the verdicts of a run, one sentence per winner."""
    verdicts = find_winners(run)
    wins: dict[str, list[str]] = {}
    for verdict in verdicts:
        if len(verdict.winners) == 1 and verdict.ratio:
            lead = f"{verdict.contest.name} ({verdict.lead})"
            wins.setdefault(verdict.winners[0], []).append(lead)
    lines = [f"{name} wins {', '.join(leads)}." for name, leads in wins.items()]
    for text, has_enough_rounds in (
        ("No significant difference at the top", True),
        ("Too few rounds to tell, allow more --minutes", False),
    ):
        undecided = [
            v.contest.name
            for v in verdicts
            if len(v.winners) > 1 and v.has_enough_rounds is has_enough_rounds
        ]
        if undecided:
            lines.append(f"{text}: {', '.join(undecided)}.")
    return lines


def lead_of(best: Result, other: Result) -> Ratio | None:
    """Return how many times better the first result is, in the rounds that both have."""
    metric = best.contest.decided_by
    more_is_better = METRICS[metric].more_is_better
    rounds = [
        (a[metric], b[metric])
        for a, b in zip(best.samples, other.samples, strict=False)
        if metric in a and metric in b
    ]
    best_values, other_values = [a for a, _ in rounds], [b for _, b in rounds]
    return (
        paired_ratio(best_values, other_values)
        if more_is_better
        else paired_ratio(other_values, best_values)
    )


def _lead_text(ratio: Ratio | None, metric: str) -> str:
    assert ratio is not None
    comparative = BETTER.get(metric, "better")
    interval = f"{ratio.low:.2f} to {ratio.high:.2f}"
    return f"{ratio.value:.2f} times {comparative} (98 % confidence: {interval})"


def _join(names: Sequence[str]) -> str:
    return " and ".join([", ".join(names[:-1]), names[-1]] if names[1:] else names)
