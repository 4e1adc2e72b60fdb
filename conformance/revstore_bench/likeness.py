"""Finds the differences that make two measurements incomparable."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator, Mapping
from itertools import combinations
from typing import Any

from revstore_bench import host
from revstore_bench.results import Comparison, Result, Run
from revstore_bench.subjects import EMBEDDED

HARDWARE = ("processor", "memory", host.DISK, host.FILE_SYSTEM)
PROCEDURE = (host.METHOD, host.SCALE)
SYNC_RATIO_MAX = 4.0
"""One disk's sync time varies by half of this. Beyond it, the disk is another one."""
WORDS = ("title", "notes", "runs_as", "runs_on")
"""The fields of a workload that do not change what is measured."""
UNKNOWN = "not recorded"


def of_machines(first: Mapping[str, str], second: Mapping[str, str]) -> list[str]:
    """Return the differences in hardware and method.

    Versions of software may differ: their effect is what a baseline is for.
    """
    keys = [k for k in (*HARDWARE, *PROCEDURE) if first.get(k) != second.get(k)]
    times = [_number(machine.get(host.SYNC, "")) for machine in (first, second)]
    if min(times) and max(times) > SYNC_RATIO_MAX * min(times):
        keys.append(host.SYNC)
    return [
        _pair(key, first.get(key, UNKNOWN), second.get(key, UNKNOWN)) for key in keys
    ]


def _number(text: str) -> float:
    """Return the number that a detail such as "111 us" begins with, or 0."""
    found = re.match(r"\d+", text)
    return float(found[0]) if found else 0.0


def of_comparisons(first: Comparison, second: Comparison) -> list[str]:
    """Return the differences between two benchmarks of the same name."""
    ours, theirs = _definition(first), _definition(second)
    return [
        _pair(name, ours.get(name, "default"), theirs.get(name, "default"))
        for name in ours | theirs
        if ours.get(name) != theirs.get(name)
    ]


def _definition(comparison: Comparison) -> dict[str, Any]:
    fields = tomllib.loads(comparison.workload)
    workload = {name: value for name, value in fields.items() if name not in WORDS}
    return {
        # A suite's own benchmarks have their sizes in the title.
        **(workload or {"title": comparison.title}),
        "size": comparison.size or "default",
        "disk limits": comparison.disk or "none",
        "decided_by": comparison.decided_by,
    }


def of_results(first: Result, second: Result) -> list[str]:
    """Return the differences between two measurements of a subject."""
    differences = of_comparisons(first.comparison, second.comparison)
    if first.durability != second.durability:
        differences.append(_pair("durability", first.durability, second.durability))
    # Older files state no compaction, although their embedded stores had it.
    if first.comparison.level != EMBEDDED and _history(first) != _history(second):
        differences.append(_pair("history", _history(first), _history(second)))
    return differences


def _history(result: Result) -> str:
    return "compacted" if result.compaction else "never compacted"


def _pair(name: str, first: object, second: object) -> str:
    return f"{name}: {first} and {second}"


def of_files(run: Run) -> Iterator[str]:
    """Yield a sentence for each thing to know about the files that were merged."""
    named: set[str] = set()
    for (name, machine), (other_name, other) in combinations(run.machines.items(), 2):
        differences = of_machines(machine, other)
        # One example of each property will do: the report lists every file's machine.
        if properties := {text.partition(": ")[0] for text in differences} - named:
            named |= properties
            yield (
                f"{name} and {other_name} were not measured alike "
                f"({'; '.join(differences)}), so compare figures only within a workload"
            )
    kept = {result.key[:2]: result for result in run.results}
    for old in {(r.source, r.key[:2]): r for r in run.replaced}.values():
        new = kept[old.key[:2]]
        text = f"{old.comparison.name} from {old.source} is left out: {new.source} has"
        if differences := of_comparisons(old.comparison, new.comparison):
            yield f"{text} another workload of that name ({'; '.join(differences)})"
        else:
            yield f"{text} it too"
    durabilities: dict[str, set[str]] = {}
    for result in run.results:
        durabilities.setdefault(result.subject, set()).add(result.durability)
    for subject, kinds in durabilities.items():
        if len(kinds) > 1:
            yield f"{subject} differs between the files: {' and '.join(sorted(kinds))}"
