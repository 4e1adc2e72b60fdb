"""Describes a workload in a few plain words, from its definition in a result file."""

from __future__ import annotations

from revstore.errors import UsageError
from revstore_bench import spread
from revstore_bench.results import Comparison
from revstore_bench.subjects import EMBEDDED
from revstore_bench.workload import OPERATIONS, READS, WRITES, Workload, parse_workload

READ_HEAVY_MIN = 0.9
WRITE_HEAVY_MIN = 2 / 3
KINDS_MAX = 3
"""Rarer kinds of call are left to the definition."""
CALLS = {
    "get": "gets",
    "range": "range reads",
    "count": "counts",
    "put": "overwrites",
    "insert": "inserts",
    "update": "conditional updates",
    "txn": "transactions",
    "take": "reads that delete",
    "delete": "deletes",
    "renew": "lease renewals",
    "grant": "lease grants",
    "revoke": "lease revocations",
    "compact": "compactions",
}


def character(comparison: Comparison) -> str:
    """Classify a load by the keys that it reads and writes, if those dominate it."""
    workload = _workload(comparison)
    # After a crash, only the opening counts, whatever the calls before it were.
    if workload is None or workload.crash:
        return ""
    total = workload.weight_in_keys(*OPERATIONS)
    reads = workload.weight_in_keys(*READS) / total
    writes = workload.weight_in_keys(*WRITES) / total
    if reads >= READ_HEAVY_MIN:
        return "read-heavy"
    if writes >= WRITE_HEAVY_MIN:
        return "write-heavy"
    return "mixed" if reads + writes > 0.5 else ""


def describe(comparison: Comparison) -> str:
    """Return the most frequent calls, the data and the callers."""
    workload = _workload(comparison)
    if workload is None:
        return ""
    value_bytes = spread.mean(workload.value_bytes)
    parts = [_calls(workload), f"{workload.keys:,} values of {value_bytes:,.0f} B"]
    if comparison.level != EMBEDDED:
        parts.append(_count(workload.clients, "client"))
    if workload.watchers:
        parts.append(_count(workload.watchers, "watcher"))
    return "; ".join(parts)


def _workload(comparison: Comparison) -> Workload | None:
    try:
        return parse_workload(comparison.workload)
    except UsageError:
        # A suite's benchmark has no definition, and an old one may break a new rule.
        return None


def _calls(workload: Workload) -> str:
    mix = {kind: weight for kind, weight in workload.mix.items() if weight}
    texts = []
    for kind in sorted(mix, key=lambda kind: -mix[kind])[:KINDS_MAX]:
        text = f"{100 * mix[kind] / sum(mix.values()):.3g}% {CALLS[kind]}"
        batch = round(workload.weight_in_keys(kind) / mix[kind])
        texts.append(f"{text} of {batch} keys" if batch > 1 else text)
    return ", ".join(texts) + (" and others" if len(mix) > KINDS_MAX else "")


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}" + ("" if number == 1 else "s")
