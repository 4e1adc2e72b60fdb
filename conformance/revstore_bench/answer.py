"""Sums up a guide's results in a few sentences for each disk."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from revstore_bench import disks
from revstore_bench.results import Comparison, Run
from revstore_bench.sections import code, escape
from revstore_bench.verdict import candidates, choose, join
from revstore_member.server.config.profiles import PROFILES

NETWORK_PROFILE = "network-disk"
NO_LIMITED_DISK = (
    "A rented volume limits the requests per second, which can reverse this answer.\n"
    "These results were measured without added limits; `--disk cloud` adds them."
)


def answer(run: Run) -> str:
    """Return the backend to choose on each disk, and the exceptions, as Markdown."""
    by_disk = run.by_disk()
    paragraphs = [_for_disk(disk, each) for disk, each in by_disk.items()]
    return "\n\n".join(paragraphs if any(by_disk) else [*paragraphs, NO_LIMITED_DISK])


def _for_disk(disk: str, run: Run) -> str:
    comparisons = run.comparisons()
    # A tie that no cost breaks speaks for no backend, and neither does a lone one.
    wins = [
        (comparison, choice.subject)
        for comparison, results in comparisons
        if (choice := choose(candidates(results)))
        and (choice.cost if choice.is_tie else choice.ratio)
    ]
    place = f"On {disks.describe(disk)}"
    if not wins:
        return f"**{place}, no backend is ahead**{_release(run)}."
    (best, count), *others = Counter(name for _, name in wins).most_common()
    exceptions = [name for name, _ in others]
    if 2 * count > len(comparisons):
        text = f"**{place}, choose {code(best)}**{_release(run)}."
        if disk and best == PROFILES[NETWORK_PROFILE].settings["backend"]:
            text += f"\nThe profile `{NETWORK_PROFILE}` selects it."
    else:
        text = f"**{place}, the workload decides**{_release(run)}."
        exceptions.insert(0, best)
    parts = [text]
    for name in exceptions:
        won = [comparison for comparison, winner in wins if winner == name]
        parts.append(f"Choose {code(name)} there for these workloads:")
        parts.append(_list(won, [comparison for comparison, _ in comparisons]))
    return "\n\n".join(parts)


def _release(run: Run) -> str:
    """Return the note " (revstore VERSION)", if the release is known."""
    version = run.machine.get("revstore")
    return f" (revstore {version})" if version else ""


def _list(won: Sequence[Comparison], measured: Sequence[Comparison]) -> str:
    """List workloads, with their sizes unless the win holds at all of the run's."""
    all_sizes = {comparison.size for comparison in measured}
    items = []
    for title in dict.fromkeys(comparison.workload_title for comparison in won):
        sizes = [each.size for each in won if each.workload_title == title]
        is_partial = all(sizes) and set(sizes) != all_sizes
        note = f" (at {join(sizes)})" if is_partial else ""
        items.append(f"- {escape(title)}{note}")
    return "\n".join(items)
