"""Estimates the calls of a server that does not sample them, such as etcd.

Its metrics count the calls and their bytes. A glimpse, if there is one, shows what the
values and the writes are like.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from msgspec.structs import replace

from revstore.errors import UsageError
from revstore_bench.record.glimpse import Glimpse
from revstore_bench.record.observation import Observation, mean_by_key
from revstore_bench.record.prefixes import UNCOUNTED, find_busy
from revstore_bench.record.scrape import BACKEND, PUTS, Metrics
from revstore_member.api.recording.samples import CallSample, StoreFacts, lineage

KEY_BYTES = 40
"""The assumed size of a key, which no metric reports."""
COMPRESSES_TO = 0.5
RANGE_ROWS = 100
"""The assumed length of a range. Metrics show only the bytes of all reads together."""
FRAMING_BYTES = 15
"""The overhead of a pair in a response."""
REPLY_BYTES = 32
"""The overhead of a response."""
TOLERANCE = 0.2
"""Responses that are this much larger or smaller than a pair may still be single pairs."""
REVISIONS_MIN = 100
"""With fewer revisions from the watch, the metrics tell more about the mix of writes."""
KEYS = "etcd_debugging_mvcc_keys_total"
REVISION = "etcd_debugging_mvcc_current_revision"
LOGGED = "revstore_wal_appended_bytes_total"
STORED = "etcd_debugging_mvcc_total_put_size_in_bytes"
STARTED = "process_start_time_seconds"
EVENTS = "etcd_debugging_mvcc_events_total"
LEASE = "etcd_debugging_lease"


def estimate(before: Metrics, after: Metrics, glimpse: Glimpse) -> Observation:
    """Estimate the cluster's writes and one member's reads, between two scrapes.

    Raises:
        UsageError: the scrapes are not of the same process.
    """
    deltas = Metrics(float, {name: after[name] - before[name] for name in after})
    if deltas[STARTED] or deltas[PUTS] < 0:
        raise UsageError("the member restarted, or another one answered; record again")
    seen = Observation(states=[_describe_store(m, glimpse) for m in (before, after)])
    seen.note("These are the cluster's writes, and one member's reads.")
    if glimpse.is_partial:
        seen.note("The keys that the user may not read are assumed to be like others.")
    if glimpse.prefix_keys is None:
        seen.note(UNCOUNTED)
    seen.prefix_keys = glimpse.prefix_keys or {}
    reads, write_txns = _count_calls(deltas)
    answered = reads + max(0, deltas[REVISION]) + deltas[f"{LEASE}_renewed_total"]
    sent = deltas["etcd_network_client_grpc_sent_bytes_total"] - REPLY_BYTES * answered
    written = [sample for sample in glimpse.writes if sample.value_bytes is not None]
    if not (stored := glimpse.stored or written):
        stored = [_mean_pair(deltas, after, sent / reads if reads else 0)]
        seen.note(
            f"No value was read: all get the mean size, keys are assumed to have "
            f"{KEY_BYTES} bytes and no lease, and values to compress to half."
        )
    elif not written and deltas[PUTS]:
        seen.note(
            "The watch saw no put, so written values are assumed like stored ones."
        )
    writes = list(_writes(seen, deltas, glimpse, written or stored, write_txns))
    event_bytes = _pair_bytes(written or stored)
    events = _count_events(deltas, after, (sent - reads * event_bytes) / event_bytes)
    changed = sum(sample.weight * sample.keys for sample in writes)
    for sample in writes:
        sample.watchers = round(events / changed)
    seen.add(writes)
    if reads:
        read_bytes = max(0, sent - events * event_bytes)
        read = _guess_read_pairs(seen, stored, written, read_bytes / reads)
        pairs_sent = read_bytes / _pair_bytes(read)
        seen.add(_reads(seen, read, reads, pairs_sent if sent > 0 else reads))
    for kind, method in (("grant", "LeaseGrant"), ("revoke", "LeaseRevoke")):
        seen.add(_like([CallSample(kind=kind, weight=1)], deltas[method]))
    return seen


def _describe_store(metrics: Metrics, glimpse: Glimpse) -> StoreFacts:
    # etcd counts only the leases that were granted since its start.
    granted = metrics[f"{LEASE}_granted_total"] - metrics[f"{LEASE}_revoked_total"]
    leases = max(metrics["revstore_leases"], granted, len(glimpse.leases - {0}))
    return StoreFacts(
        revision=int(metrics[REVISION]),
        keys=int(metrics[KEYS]),
        leases=int(leases),
        renewals=int(metrics[f"{LEASE}_renewed_total"]),
        backend=next((n.removeprefix(BACKEND) for n in metrics if BACKEND in n), ""),
    )


def _count_calls(deltas: Metrics) -> tuple[float, float]:
    """Return the number of calls that only read, and of transactions that wrote."""
    reads = deltas["etcd_mvcc_range_total"]
    txns = deltas["etcd_mvcc_txn_total"]
    if LOGGED not in deltas and "Range" in deltas:  # etcd's ranges include compares.
        reads = deltas["Range"] + deltas["RangeStream"]
        txns = deltas["Txn"]
    write_txns = max(0, deltas[REVISION] - deltas["Put"] - deltas["DeleteRange"])
    write_txns = min(txns, write_txns)
    return reads + txns - write_txns, write_txns


def _mean_pair(deltas: Metrics, after: Metrics, bytes_per_read: float) -> CallSample:
    written = deltas if deltas[PUTS] else after
    size = (written[STORED] + written.get(LOGGED, 0)) / max(1, written[PUTS])
    if not deltas[
        PUTS
    ]:  # Earlier puts may be few; the database's size includes history.
        in_use = after["etcd_mvcc_db_total_size_in_use_in_bytes"]
        size = max(size, in_use / max(1, after[KEYS]))
        size = min(size, bytes_per_read) if bytes_per_read > 0 else size
    return CallSample(
        kind="get",
        weight=1,
        keys=1,
        key_bytes=KEY_BYTES,
        value_bytes=max(0, int(size) - KEY_BYTES),
        compresses_to=COMPRESSES_TO,
    )


def _pair_bytes(pairs: Sequence[CallSample]) -> float:
    size = mean_by_key(pairs, lambda pair: pair.key_bytes + (pair.value_bytes or 0))
    return size + FRAMING_BYTES


def _count_events(deltas: Metrics, after: Metrics, unexplained_pairs: float) -> float:
    if EVENTS in deltas:
        return deltas[EVENTS]
    # revstore does not count events, so its watchers explain what they can.
    most = after["etcd_debugging_mvcc_watcher_total"] * deltas[PUTS]
    return max(0, min(most, unexplained_pairs))


def _writes(
    seen: Observation,
    deltas: Metrics,
    glimpse: Glimpse,
    pairs: Sequence[CallSample],
    write_txns: float,
) -> Iterator[CallSample]:
    # Revisions include the writes that other members received, and no refused ones.
    if (revisions := deltas[REVISION]) <= 0:
        return
    if glimpse.revisions >= REVISIONS_MIN:
        weight = revisions / glimpse.revisions
        writes = [replace(sample, weight=weight) for sample in glimpse.writes]
        seen.note(f"The writes are like {glimpse.revisions:,} that a watch has seen.")
    else:
        writes = list(_counted_writes(deltas, pairs))
        seen.note(
            "The writes are estimated from counters: their keys are assumed to be random, "
            "their batches equal, and deletions single."
        )
    # Batches need a transaction. The other transactions probably compare a key.
    batches = sum(s.weight for s in writes if s.kind != "delete" and s.keys > 1)
    singles = sum(s.weight for s in writes if s.kind == "put" and s.keys == 1)
    compared = min(max(0, write_txns - batches) / singles, 1) if singles else 0
    for sample in writes:
        share = compared if sample.kind == "put" and sample.keys == 1 else 0
        if share:
            # A copy with the same key would make that key look hot.
            checksum = sample.checksum if share == 1 else None
            yield from _like(
                [sample], sample.weight * share, reads=1, checksum=checksum
            )
        yield from _like([sample], sample.weight * (1 - share))


def _counted_writes(
    deltas: Metrics, pairs: Sequence[CallSample]
) -> Iterator[CallSample]:
    puts = min(deltas[REVISION], deltas[PUTS])
    deletions = deltas[REVISION] - puts
    batch = round(deltas[PUTS] / puts) if puts else 1
    inserts = min(puts, max(0, deltas[KEYS] + deletions) / batch)
    alike = {"keys": batch, "checksum": None, "ascends": None}
    yield from _like(pairs, inserts, kind="insert", **alike)
    yield from _like(pairs, puts - inserts, kind="put", **alike)
    yield from _like(_without_pairs(pairs), deletions, kind="delete")


def _guess_read_pairs(
    seen: Observation,
    stored: Sequence[CallSample],
    written: Sequence[CallSample],
    bytes_per_read: float,
) -> Sequence[CallSample]:
    """Return the stored pairs whose size explains the responses; by default, all."""
    busy = find_busy(written)
    parents = {prefix[:-1] for prefix in busy}
    changing = busy - parents
    unwritten = [p for p in stored if changing.isdisjoint(lineage(p.prefix))]
    rewritten = [p for p in stored if not changing.isdisjoint(lineage(p.prefix))]
    guesses = {"all": stored, "unwritten": unwritten, "written": rewritten}
    for name, pairs in guesses.items():
        if pairs and abs(bytes_per_read / _pair_bytes(pairs) - 1) <= TOLERANCE:
            seen.note(f"By the size of the responses, reads go to {name} prefixes.")
            return pairs
    seen.note("Reads are assumed to go to all prefixes, by their numbers of keys.")
    return stored


def _reads(
    seen: Observation, pairs: Sequence[CallSample], reads: float, pairs_sent: float
) -> Iterator[CallSample]:
    """Divide the reads into gets, misses and ranges that return this many pairs."""
    seen.note("Reads are assumed to choose their keys as the writes do.")
    pairs = [replace(pair, checksum=None, ascends=None) for pair in pairs]
    misses = ranges = 0.0
    if pairs_sent < reads * (1 - TOLERANCE):
        misses = reads - pairs_sent
        seen.note(
            "Responses were smaller than the values, so some gets count as misses."
        )
    elif pairs_sent > reads * (1 + TOLERANCE):
        rows = max(RANGE_ROWS, round(pairs_sent / reads))
        ranges = min(reads, (pairs_sent - reads) / (rows - 1))
        yield from _like(pairs, ranges, kind="range", keys=rows)
        seen.note(
            f"A read returned {pairs_sent / reads:.3g} pairs on average. Ranges are "
            f"assumed to have {rows:,} rows, and the other reads to be gets."
        )
    yield from _like(_without_pairs(pairs), misses, is_miss=True)
    yield from _like(pairs, reads - ranges - misses, kind="get", keys=1)


def _without_pairs(pairs: Sequence[CallSample]) -> list[CallSample]:
    """Return calls of one key that have only the prefixes and weights of these."""
    return [
        CallSample(kind="get", weight=pair.weight, keys=1, prefix=pair.prefix)
        for pair in pairs
    ]


def _like(
    models: Sequence[CallSample], calls: float, **changes: Any
) -> list[CallSample]:
    """Return changed copies of the models that together stand for this many calls."""
    scale = calls / sum(model.weight for model in models)
    return [replace(m, weight=m.weight * scale, **changes) for m in models if calls > 0]
