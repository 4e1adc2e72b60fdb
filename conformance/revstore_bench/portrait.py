"""Describes a workload in a few plain words, from its definition in a result file."""

from __future__ import annotations

import tomllib
from typing import Any

from revstore_bench import spread
from revstore_bench.results import Comparison
from revstore_bench.subjects import EMBEDDED
from revstore_bench.workload import READS, WRITES, Workload

READ_HEAVY_MIN = 0.9
WRITE_HEAVY_MIN = 2 / 3
BATCHED = ("put", "insert", "txn", "delete")
"""The operations that write ``batch`` keys."""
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


def fields_of(comparison: Comparison) -> dict[str, Any]:
    """Return the fields of a comparison's workload, with their defaults."""
    # Not through ``Workload``, whose rules may be stricter than when the file was made.
    defaults = Workload(mix={"get": 1})
    fields = {name: getattr(defaults, name) for name in defaults.__struct_fields__}
    return fields | {"mix": {}} | tomllib.loads(comparison.workload)


def character(comparison: Comparison) -> str:
    """Classify a load by the keys that it reads and writes, if those dominate it."""
    fields = fields_of(comparison)
    batch = spread.mean(fields["batch"])
    weights = {k: w * batch if k in BATCHED else w for k, w in fields["mix"].items()}
    total = sum(weights.values())
    # Only the opening of the store counts, whatever the calls before it were.
    if not total or fields["crash"]:
        return ""
    reads = sum(weights.get(kind, 0) for kind in READS) / total
    writes = sum(weights.get(kind, 0) for kind in WRITES) / total
    if reads >= READ_HEAVY_MIN:
        return "read-heavy"
    if writes >= WRITE_HEAVY_MIN:
        return "write-heavy"
    return "mixed" if reads + writes > 0.5 else ""


def describe(comparison: Comparison) -> str:
    """Return the most frequent calls, the data and the callers."""
    fields = fields_of(comparison)
    if not fields["mix"]:
        return ""
    value_bytes = spread.mean(fields["value_bytes"])
    parts = [_calls(fields), f"{fields['keys']:,} values of {value_bytes:,.0f} B"]
    if comparison.level != EMBEDDED:
        parts.append(_count(fields["clients"], "client"))
    if fields["watchers"]:
        parts.append(_count(fields["watchers"], "watcher"))
    return "; ".join(parts)


def _calls(fields: dict[str, Any]) -> str:
    mix = {kind: weight for kind, weight in fields["mix"].items() if weight}
    batch = spread.mean(fields["batch"])
    texts = []
    for kind in sorted(mix, key=lambda kind: -mix[kind])[:KINDS_MAX]:
        text = f"{100 * mix[kind] / sum(mix.values()):.3g}% {CALLS.get(kind, kind)}"
        if kind in BATCHED and batch > 1:
            text += f" of {batch:.3g} keys"
        texts.append(text)
    return ", ".join(texts) + (" and others" if len(mix) > KINDS_MAX else "")


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}" + ("" if number == 1 else "s")
