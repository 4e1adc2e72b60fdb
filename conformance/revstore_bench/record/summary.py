"""Sums up a recording's samples as a workload, and notes what it has to assume."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from math import ceil, log2
from typing import Any

from revstore.errors import UsageError
from revstore_bench.record.hot_keys import fit_popularity
from revstore_bench.record.observation import (
    WRITES,
    Observation,
    mean_by_key,
    rounded,
    touched_keys,
)
from revstore_bench.spread import Spread, largest, mean, smallest
from revstore_bench.workload import BATCH_MAX, LIMITS, OPERATIONS, Workload
from revstore_member.api.recording.samples import CallSample

KEY_BYTES_MIN = 16
TXN_OPS_MAX = 128
ASCENTS_MIN = 10
ASCENDING = 0.75
"""Half of all random keys sort after the previous one, and most of those in time order."""
EXPIRED_MIN = 0.05
"""A smaller share of the new keys may only seem to be missing, since they are sampled."""
CLASSES_PER_DOUBLING = 2
FEW_SAMPLES = 200
UNSEEN = Workload(mix={"get": 1})
"""Has the sizes to assume."""


def summarize(seen: Observation) -> Workload:
    """Return the workload that resembles the samples.

    Raises:
        UsageError: no call has used a key or a lease.
    """
    keys = max([1, *(state.keys for state in seen.states)])
    data = _describe_data(seen)
    _count_streamed_rows(seen, mean(data["key_bytes"]) + mean(data["value_bytes"]))
    _add_expiries(seen)
    batch = _describe_batches(seen, keys)
    mix = _count_calls(seen, mean(batch))
    written = seen.of(*WRITES)
    gets = [sample for sample in seen.of("get") if sample.key_bytes or sample.is_miss]
    fields = {
        **data,
        **_describe_ranges(seen),
        **_describe_leases(seen, mix),
        **fit_popularity(seen, keys),
        "keys": keys,
        "batch": batch,
        "reads": _describe_reads(seen, TXN_OPS_MAX - largest(batch)),
        "misses": rounded(mean_by_key(gets, lambda sample: sample.is_miss)),
        "key_order": "time" if _ascends(seen.of("insert")) else "random",
        "watchers": _limit(seen, "watchers", mean_by_key(written, _watchers)),
        "clients": _count_clients(seen),
    }
    if len(seen.samples) < FEW_SAMPLES:
        seen.note(f"There are only {len(seen.samples)} samples; record for longer.")
    return Workload(
        name="recorded",
        title="Recorded workload",
        notes=tuple(seen.notes),
        runs_as=seen.runs_as,
        mix=mix,
        **fields,
    )


# ----- the mix


def _count_calls(seen: Observation, mean_batch: float) -> dict[str, float]:
    """Return each operation's share of the calls, in percent."""
    calls: defaultdict[str, float] = defaultdict(float)
    is_queue = _ascends([each for each in seen.of("delete") if each.keys == 1])
    for sample in seen.samples:
        operation = _name_operation(sample, is_queue)
        if operation in ("put", "insert", "txn", "delete"):
            # These share one spread of batches, so this keeps the keys of each.
            calls[operation] += touched_keys(sample) / mean_batch
        elif operation == "get":
            calls[operation] += touched_keys(sample)
        else:
            calls[operation] += sample.weight
    calls["renew"] += _increase(state.renewals for state in seen.states)
    others = calls.pop("other", 0)
    if not (total := sum(calls.values())):
        raise UsageError("no reads or writes were observed; record for longer")
    if others:
        share = others / (others + total)
        seen.note(f"Locks and elections are left out: {share:.0%} of the calls.")
    used = [name for name in OPERATIONS if calls[name]]
    return {name: rounded(100 * calls[name] / total) for name in used}


def _name_operation(sample: CallSample, is_queue: bool) -> str:
    if sample.kind == "put" and sample.reads:
        return "update" if sample.keys == sample.reads == 1 else "txn"
    if sample.kind == "delete" and sample.keys == 1 and is_queue:
        return "take"
    return sample.kind


def _add_expiries(seen: Observation) -> None:
    """Add the deletions that no call has asked for: the keys that are missing."""
    ended = _increase(state.ended_leases for state in seen.states)
    if not ended:
        return
    inserted = sum(map(touched_keys, seen.of("insert")))
    deleted = sum(map(touched_keys, seen.of("delete")))
    expired = seen.states[0].keys + inserted - deleted - seen.states[-1].keys
    if expired > EXPIRED_MIN * inserted:
        batch = max(1, round(expired / ended))
        seen.add([CallSample(kind="delete", weight=expired / batch, keys=batch)])
        seen.note("Keys that ended with their lease count as deletions.")


def _increase(counts: Iterable[int]) -> int:
    counts = list(counts) or [0]
    return max(counts) - counts[0]


def _ascends(samples: Sequence[CallSample]) -> bool:
    steps = [sample.ascends for sample in samples if sample.ascends is not None]
    return len(steps) >= ASCENTS_MIN and sum(steps) >= ASCENDING * len(steps)


# ----- sizes


def _describe_data(seen: Observation) -> dict[str, Any]:
    pairs = [sample for sample in seen.samples if sample.value_bytes is not None]
    named = pairs or [sample for sample in seen.samples if sample.key_bytes]
    if any(sample.key_bytes < KEY_BYTES_MIN for sample in named):
        seen.note(f"Keys are padded to at least {KEY_BYTES_MIN} bytes.")
    if pairs:
        seen.note(
            "Values that were not sampled are assumed to be like those that were."
        )
    else:
        seen.note("No value was seen, so their size and compression are assumed.")
    key_sizes = [(max(s.key_bytes, KEY_BYTES_MIN), touched_keys(s)) for s in named]
    value_sizes = [(s.value_bytes or 0, touched_keys(s)) for s in pairs]
    size = mean_by_key(pairs, lambda sample: sample.value_bytes or 0)
    compressed = mean_by_key(pairs, lambda s: (s.value_bytes or 0) * s.compresses_to)
    return {
        "key_bytes": _sizes(seen, "key_bytes", key_sizes),
        "value_bytes": _sizes(seen, "value_bytes", value_sizes),
        "compresses_to": round(compressed / size, 2) if size else UNSEEN.compresses_to,
    }


def _count_streamed_rows(seen: Observation, pair_bytes: float) -> None:
    for sample in seen.of("range"):
        if sample.unparsed_bytes:
            sample.keys = round(sample.unparsed_bytes / pair_bytes)
            seen.note("The rows of large or streamed ranges are estimated from bytes.")


def _describe_ranges(seen: Observation) -> dict[str, Any]:
    if not (scans := seen.of("range", "count")):
        return {}
    sizes = [(max(sample.keys, 1), sample.weight) for sample in seen.of("range")]
    rows = _sizes(seen, "rows", sizes) if sizes else 1
    # A range always spans its own rows, so only the keys beyond them matter here.
    beyond = sum(each.weight * max(each.counted - each.keys, 0) for each in scans)
    beyond /= sum(each.weight for each in scans)
    spanned = mean(rows) + beyond if beyond >= 1 else smallest(rows)
    return {"rows": rows, "range_keys": _limit(seen, "range_keys", spanned)}


def _describe_batches(seen: Observation, keys: int) -> Spread:
    is_queue = _ascends([each for each in seen.of("delete") if each.keys == 1])
    batch_max = min(BATCH_MAX, keys)
    sizes = []
    for sample in seen.of(*WRITES):
        if _name_operation(sample, is_queue) not in ("update", "take"):
            parts = ceil(sample.keys / batch_max)
            sizes.append((round(sample.keys / parts), sample.weight * parts))
            if parts > 1:
                seen.note(f"Writes of more than {batch_max} keys are split.")
    return _spread(sizes) if sizes else 1


def _describe_reads(seen: Observation, reads_max: int) -> Spread:
    txns = [s for s in seen.of("put") if _name_operation(s, False) == "txn"]
    reads_max = min(reads_max, BATCH_MAX)
    if any(sample.reads > reads_max for sample in txns):
        seen.note(f"A transaction reads at most {reads_max} keys here.")
    sizes = [(min(sample.reads, reads_max), sample.weight) for sample in txns]
    return _spread(sizes) if sizes else 1


def _sizes(seen: Observation, field: str, sizes: list[tuple[int, float]]) -> Spread:
    """Return a field's spread, from weighted sizes."""
    limited = [(_limit(seen, field, size), weight) for size, weight in sizes]
    return _spread(limited) if sizes else getattr(UNSEEN, field)


def _spread(sizes: Iterable[tuple[int, float]]) -> Spread:
    """Put weighted sizes into classes, each of which its mean stands for."""
    classes = defaultdict(list)
    for size, weight in sizes:
        classes[size and 1 + int(CLASSES_PER_DOUBLING * log2(size))].append(
            (size, weight)
        )
    weights = {}
    for _, members in sorted(classes.items()):
        total = sum(weight for _, weight in members)
        weights[round(sum(size * weight for size, weight in members) / total)] = total
    if len(weights) == 1:
        return min(weights)
    total = sum(weights.values())
    return {str(size): rounded(100 * each / total) for size, each in weights.items()}


def _limit(seen: Observation, field: str, number: float) -> int:
    if number > LIMITS[field]:
        seen.note(
            f"A workload's {field} is limited to {LIMITS[field]:,}; more were seen."
        )
    return round(min(number, LIMITS[field]))


# ----- leases, watchers and clients


def _describe_leases(seen: Observation, mix: dict[str, float]) -> dict[str, Any]:
    pairs = [sample for sample in seen.samples if sample.value_bytes is not None]
    leased = rounded(mean_by_key(pairs, lambda sample: sample.is_leased))
    needed = 1 if leased or "renew" in mix else 0
    leases = max([needed, *(state.leases for state in seen.states)])
    return {"leases": _limit(seen, "leases", leases), "leased": leased}


def _watchers(sample: CallSample) -> float:
    return sample.watchers


def _count_clients(seen: Observation) -> int:
    """Return the mean number of calls in progress, by Little's law."""
    if seen.runs_as == "embedded":
        return UNSEEN.clients  # It has no effect.
    if not seen.seconds:
        seen.note(f"{UNSEEN.clients} concurrent clients are assumed.")
        return UNSEEN.clients
    busy_s = sum(sample.weight * sample.seconds for sample in seen.samples)
    return _limit(seen, "clients", max(1, ceil(busy_s / seen.seconds)))
