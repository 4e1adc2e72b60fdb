"""Sums up a recording's samples as a workload, and notes what it has to assume."""

from __future__ import annotations

import dataclasses
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from math import ceil, isclose, log2
from typing import Any

from msgspec.structs import replace

from revstore.errors import UsageError
from revstore_bench.record.hot_keys import fit_popularity
from revstore_bench.record.observation import (
    WRITES,
    Observation,
    mean_by_key,
    rounded,
    touched_keys,
)
from revstore_bench.record.prefixes import split
from revstore_bench.spread import Spread, largest, mean, smallest
from revstore_bench.workload import BATCH_MAX, BATCHED, LIMITS, OPERATIONS, Workload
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
SIZE_TOLERANCE = 0.1
SHARE_TOLERANCE = 0.15
"""Mean sizes and shares that are closer than this are stated once, for all calls."""
UNSEEN = Workload(mix={"get": 1})
"""Has the sizes to assume."""


def summarize(seen: Observation, names: bool = False) -> Workload:
    """Return the workload that resembles the samples; ``names`` are the prefixes'.

    Raises:
        UsageError: no call has used a key or a lease.
    """
    groups = split(seen, max([1, *(state.keys for state in seen.states)]))
    # These share the notes and the states of the whole.
    parts = [dataclasses.replace(seen, samples=group.samples) for group in groups]
    _add_lease_calls(seen, parts)
    _add_expiries(seen, parts)
    described = [
        _describe_keys(part, max(1, group.keys))
        for part, group in zip(parts, groups, strict=True)
    ]
    _convert_to_percent(seen, [fields["mix"] for fields in described])
    store = _describe_store(seen, parts)
    prefixes = [_make_prefix(seen, store, fields) for fields in described]
    if len(seen.samples) < FEW_SAMPLES:
        seen.note(f"There are only {len(seen.samples)} samples; record for longer.")
    store = replace(store, notes=tuple(seen.notes))
    if len(prefixes) == 1:
        return replace(store.only(prefixes[0]), leases=store.leases)
    titles = [group.name if names else "" for group in groups]
    return store.with_prefixes(
        [replace(p, title=title) for p, title in zip(prefixes, titles, strict=True)]
    )


def _describe_store(seen: Observation, parts: Sequence[Observation]) -> Workload:
    """Return a workload with the fields that all prefixes share."""
    needs_lease = any(
        sample.is_leased or sample.kind == "renew"
        for part in parts
        for sample in part.samples
    )
    leases = max([int(needs_lease), *(state.leases for state in seen.states)])
    return replace(
        UNSEEN,
        name="recorded",
        title="Recorded workload",
        runs_as=seen.runs_as,
        runs_on=seen.states[-1].backend if seen.states else "",
        leases=_limit(seen, "leases", leases),
        watchers=_limit(seen, "watchers", mean_by_key(seen.of(*WRITES), _watchers)),
        clients=_count_clients(seen),
    )


def _describe_keys(seen: Observation, keys: int) -> dict[str, Any]:
    """Return the fields of one prefix, with its mix in calls."""
    data = _describe_data(seen)
    _count_streamed_rows(seen, mean(data["key_bytes"]) + mean(data["value_bytes"]))
    is_queue = _ascends([each for each in seen.of("delete") if each.keys == 1])
    batches = _describe_batches(seen, is_queue)
    batch = next(iter(batches.values()), 1)
    batches = {
        kind: own
        for kind, own in batches.items()
        if not isclose(mean(own), mean(batch), rel_tol=SIZE_TOLERANCE)
    }
    sizes = dict.fromkeys(BATCHED, batch) | batches
    gets = [sample for sample in seen.of("get") if sample.key_bytes or sample.is_miss]
    for_reads, for_writes = fit_popularity(seen, keys)
    return {
        **data,
        **_describe_ranges(seen),
        **for_reads,
        "written": data["written"] | for_writes,
        "keys": keys,
        "batch": batch,
        "batches": batches,
        "reads": _describe_reads(seen, TXN_OPS_MAX - largest(sizes["txn"])),
        "misses": rounded(mean_by_key(gets, lambda sample: sample.is_miss)),
        "key_order": "time" if _ascends(seen.of("insert")) else "random",
        "mix": _count_calls(seen, sizes, is_queue),
    }


def _make_prefix(
    seen: Observation, store: Workload, fields: Mapping[str, Any]
) -> Workload:
    """Return one prefix's workload, with enough keys for its calls."""
    shared = {"leases": store.leases, "clients": store.clients}
    prefix = Workload(**{**fields, **shared, "keys": BATCH_MAX})
    if fields["keys"] < prefix.keys_min:
        seen.note("Keys are added where there were too few for concurrent writes.")
    return replace(prefix, keys=max(fields["keys"], prefix.keys_min))


# ----- the mix


def _count_calls(
    seen: Observation, batches: Mapping[str, Spread], is_queue: bool
) -> dict[str, float]:
    calls: defaultdict[str, float] = defaultdict(float)
    mean_batches = {kind: mean(batch) for kind, batch in batches.items()}
    for sample in seen.samples:
        operation = _name_operation(sample, is_queue)
        if operation in batches:
            # This keeps the keys of writes that are split, or whose batch is rounded.
            calls[operation] += touched_keys(sample) / mean_batches[operation]
        elif operation == "get":
            calls[operation] += touched_keys(sample)
        else:
            calls[operation] += sample.weight
    return {name: calls[name] for name in OPERATIONS if calls[name]}


def _convert_to_percent(seen: Observation, mixes: Sequence[dict[str, float]]) -> None:
    """Replace each number of calls with its share of the calls to all prefixes."""
    if not (total := sum(sum(mix.values()) for mix in mixes)):
        raise UsageError("no reads or writes were observed; record for longer")
    if others := sum(sample.weight for sample in seen.of("other")):
        share = others / (others + total)
        seen.note(f"Locks and elections are left out: {share:.0%} of the calls.")
    for mix in mixes:
        mix.update({name: rounded(100 * calls / total) for name, calls in mix.items()})


def _name_operation(sample: CallSample, is_queue: bool) -> str:
    if sample.kind == "put" and sample.reads:
        return "update" if sample.keys == sample.reads == 1 else "txn"
    if sample.kind == "delete" and sample.keys == 1 and is_queue:
        return "take"
    return sample.kind


def _add_lease_calls(seen: Observation, parts: Sequence[Observation]) -> None:
    """Add the calls on leases, which name no key, to the prefixes that use leases."""
    calls = {
        "renew": _increase(state.renewals for state in seen.states),
        "grant": sum(sample.weight for sample in seen.of("grant")),
        "revoke": sum(sample.weight for sample in seen.of("revoke")),
    }
    for part, share in _leased_shares(parts):
        part.samples += [
            CallSample(kind=kind, weight=weight * share)
            for kind, weight in calls.items()
            if weight
        ]


def _add_expiries(seen: Observation, parts: Sequence[Observation]) -> None:
    """Add the deletions that no call has asked for: the keys that are missing."""
    ended = _increase(state.ended_leases for state in seen.states)
    if not ended:
        return
    inserted = sum(map(touched_keys, seen.of("insert")))
    deleted = sum(map(touched_keys, seen.of("delete")))
    expired = seen.states[0].keys + inserted - deleted - seen.states[-1].keys
    if expired > EXPIRED_MIN * inserted:
        batch = max(1, round(expired / ended))
        for part, share in _leased_shares(parts):
            weight = share * expired / batch
            part.samples.append(CallSample(kind="delete", weight=weight, keys=batch))
        seen.note("Keys that ended with their lease count as deletions.")


def _leased_shares(parts: Sequence[Observation]) -> list[tuple[Observation, float]]:
    """Return the prefixes that use leases, each with its share of the leased keys."""
    # New keys need new leases. Without any, other calls show where the leases are.
    for kinds in (("insert",), ("put",), ("get", "range")):
        leased = [
            sum(touched_keys(each) for each in part.of(*kinds) if each.is_leased)
            for part in parts
        ]
        if total := sum(leased):
            shares = zip(parts, leased, strict=True)
            return [(part, keys / total) for part, keys in shares if keys]
    return [(parts[0], 1.0)]


def _increase(counts: Iterable[int]) -> int:
    counts = list(counts) or [0]
    return max(counts) - counts[0]


def _ascends(samples: Sequence[CallSample]) -> bool:
    steps = [sample.ascends for sample in samples if sample.ascends is not None]
    return len(steps) >= ASCENTS_MIN and sum(steps) >= ASCENDING * len(steps)


# ----- sizes


def _describe_data(seen: Observation) -> dict[str, Any]:
    """Return the fields for the stored pairs, and those in which writes differ."""
    pairs = [sample for sample in seen.samples if sample.value_bytes is not None]
    puts = [sample for sample in pairs if sample.kind in WRITES]
    reads = [sample for sample in pairs if sample.kind not in WRITES]
    # A key has one size for all calls, and it matters most to the writes.
    named = puts or pairs or [sample for sample in seen.samples if sample.key_bytes]
    if any(sample.key_bytes < KEY_BYTES_MIN for sample in named):
        seen.note(f"Keys are padded to at least {KEY_BYTES_MIN} bytes.")
    if pairs:
        seen.note(
            "Values that were not sampled are assumed to be like those that were."
        )
    else:
        seen.note("No value was seen, so their size and compression are assumed.")
    key_sizes = [(max(s.key_bytes, KEY_BYTES_MIN), touched_keys(s)) for s in named]
    stored = _describe_values(seen, pairs)
    written = {}
    if puts and reads:
        of_reads, of_puts = _describe_values(seen, reads), _describe_values(seen, puts)
        for name in stored:
            if _differ(name, of_reads[name], of_puts[name]):
                stored[name] = of_reads[name]
                written[name] = of_puts[name]
    key_bytes = _sizes(seen, "key_bytes", key_sizes)
    return {"key_bytes": key_bytes, **stored, "written": written}


def _describe_values(seen: Observation, pairs: Sequence[CallSample]) -> dict[str, Any]:
    sizes = [(sample.value_bytes or 0, touched_keys(sample)) for sample in pairs]
    size = mean_by_key(pairs, lambda sample: sample.value_bytes or 0)
    compressed = mean_by_key(pairs, lambda s: (s.value_bytes or 0) * s.compresses_to)
    return {
        "value_bytes": _sizes(seen, "value_bytes", sizes),
        "compresses_to": round(compressed / size, 2) if size else UNSEEN.compresses_to,
        "leased": rounded(mean_by_key(pairs, lambda sample: sample.is_leased)),
    }


def _differ(field: str, first: Any, second: Any) -> bool:
    if field == "value_bytes":
        return not isclose(mean(first), mean(second), rel_tol=SIZE_TOLERANCE)
    return not isclose(first, second, abs_tol=SHARE_TOLERANCE)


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


def _describe_batches(seen: Observation, is_queue: bool) -> dict[str, Spread]:
    """Return the batch of each operation that has one."""
    sizes: dict[str, list[tuple[int, float]]] = {kind: [] for kind in BATCHED}
    for sample in seen.of(*WRITES):
        if (operation := _name_operation(sample, is_queue)) in sizes:
            calls = ceil(sample.keys / BATCH_MAX)
            sizes[operation].append((round(sample.keys / calls), sample.weight * calls))
            if calls > 1:
                seen.note(f"Writes of more than {BATCH_MAX} keys are split.")
    return {kind: _spread(own) for kind, own in sizes.items() if own}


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


# ----- watchers and clients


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
