"""Sums up a guide's results in a few sentences for each disk."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from revstore_bench import disks
from revstore_bench.results import Comparison, Run
from revstore_bench.sections import code, escape
from revstore_bench.verdict import Choice, candidates, choose, join
from revstore_server.config.profiles import PROFILES

NETWORK_PROFILE = "network-disk"
NO_LIMITED_DISK = (
    "A rented volume limits the requests per second, which can reverse this answer.\n"
    "These results were measured without added limits; `--disk cloud` adds them."
)

Wins = Sequence[tuple[Comparison, Choice]]


def answer(run: Run) -> str:
    """Return one paragraph of Markdown for each disk."""
    by_disk = run.by_disk()
    paragraphs = [_paragraph(disk, each) for disk, each in by_disk.items()]
    return "\n\n".join(paragraphs if any(by_disk) else [*paragraphs, NO_LIMITED_DISK])


def release(run: Run) -> str:
    """Return a note such as " (revstore 0.5.0)", if the release is known."""
    version = run.machine.get("revstore")
    return f" (revstore {version})" if version else ""


def _paragraph(disk: str, run: Run) -> str:
    comparisons = run.comparisons()
    # A tie that no cost breaks speaks for no backend, and neither does a lone one.
    wins = [
        (comparison, choice)
        for comparison, results in comparisons
        if (choice := choose(candidates(results)))
        and (choice.cost if choice.is_tie else choice.ratio)
    ]
    place = f"On {disks.describe(disk)}"
    if not wins:
        return f"**{place}, no backend is ahead**{release(run)}."
    (best, count), *others = Counter(choice.subject for _, choice in wins).most_common()
    if 2 * count > len(comparisons):
        lines = [f"**{place}, choose {code(best)}**{release(run)}."]
        lines.append(_score(best, wins, len(comparisons)))
        if disk and best == PROFILES[NETWORK_PROFILE].settings["backend"]:
            lines.append(f"The profile `{NETWORK_PROFILE}` selects it.")
        exceptions = [name for name, _ in others]
    else:
        lines = [f"**{place}, the workload decides**{release(run)}."]
        exceptions = [best, *(name for name, _ in others)]
    for name in exceptions:
        won = [comparison for comparison, choice in wins if choice.subject == name]
        titles = _titles(won, [comparison for comparison, _ in comparisons])
        lines.append(f"Choose {code(name)} for these workloads: {titles}.")
    return "\n".join(lines)


def _score(name: str, wins: Wins, total: int) -> str:
    choices = [choice for _, choice in wins if choice.subject == name]
    leads = sorted(c.ratio.value for c in choices if c.ratio and not c.is_tie)
    parts = []
    if leads:
        span = " to ".join(dict.fromkeys(f"{leads[end]:.1f}" for end in (0, -1)))
        parts.append(f"leads in {len(leads)}, by a factor of {span}")
    if ties := len(choices) - len(leads):
        parts.append(f"ties at a lower cost in {ties}")
    noun = "comparison" if total == 1 else "comparisons"
    return f"Of {total} {noun}, it {', and '.join(parts)}."


def _titles(won: Sequence[Comparison], measured: Sequence[Comparison]) -> str:
    """List workloads, with their sizes unless the win holds at all that were measured."""
    texts = []
    for title in dict.fromkeys(comparison.workload_title for comparison in won):
        sizes = [each.size for each in won if each.workload_title == title]
        is_partial = len(sizes) < sum(c.workload_title == title for c in measured)
        quoted = f'"{escape(title)}"'
        texts.append(f"{quoted} with {join(sizes)}" if is_partial else quoted)
    return "; ".join(texts)
