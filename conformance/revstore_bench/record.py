"""Derives a workload from the metrics of a running revstore or etcd."""

from __future__ import annotations

import time
from collections import defaultdict
from http.client import HTTPException
from urllib.request import urlopen

from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families

from revstore.errors import UsageError
from revstore_bench.operations import largest_batch
from revstore_bench.workload import Workload

TIMEOUT_S = 10
KEY_BYTES = 40
"""The assumed size of a key, which no metric reports."""
FRAMING_BYTES = 15
"""The overhead of a pair in a response."""
REPLY_BYTES = 64
"""The overhead of a response."""
KEYS_MAX = 1_000_000
WATCHERS_MAX = 10
PUTS = "etcd_mvcc_put_total"
KEYS = "etcd_debugging_mvcc_keys_total"
LOGGED = "revstore_wal_appended_bytes_total"
STORED = "etcd_debugging_mvcc_total_put_size_in_bytes"
STARTED = "process_start_time_seconds"
HINT = "use a member's client URL, or an http:// URL from its --listen-metrics-urls"

Metrics = defaultdict[str, float]


def read_metrics(endpoint: str) -> dict[str, float]:
    """Scrape a member's metrics. RPC counters are keyed by method name."""
    url = endpoint if "://" in endpoint else f"http://{endpoint}"
    url = url.rstrip("/").removesuffix("/metrics")
    metrics = Metrics(float)
    try:
        with urlopen(f"{url}/metrics", timeout=TIMEOUT_S) as response:
            families = list(text_string_to_metric_families(response.read().decode()))
    except (OSError, ValueError, HTTPException) as exc:
        raise UsageError(f"cannot read metrics from {endpoint}: {exc}; {HINT}") from exc
    for name, labels, value, *_ in (s for family in families for s in family.samples):
        is_call = name == "grpc_server_started_total"
        metrics[labels["grpc_method"] if is_call else name] += value
    if PUTS not in metrics:
        raise UsageError(f"{endpoint} does not serve revstore or etcd metrics; {HINT}")
    return dict(metrics)


def record(endpoint: str, seconds: float) -> Workload:
    """Observe a server for ``seconds`` and estimate its workload."""
    before = read_metrics(endpoint)
    time.sleep(seconds)
    return estimate(before, read_metrics(endpoint))


def estimate(before: dict[str, float], after: dict[str, float]) -> Workload:
    """Estimate the workload of a member between two scrapes."""
    after = Metrics(float, after)
    deltas = Metrics(float, {name: after[name] - before.get(name, 0) for name in after})
    if deltas[STARTED] or (puts := deltas[PUTS]) < 0:
        raise UsageError("the member restarted, or another one answered; record again")
    mix, batch = _count_calls(deltas)
    if not (total := sum(mix.values())):
        raise UsageError("no reads or writes were observed; record for longer")
    reads = mix.pop("get")
    sent = deltas["etcd_network_client_grpc_sent_bytes_total"] - REPLY_BYTES * total
    written = deltas if puts else after
    pair_bytes = (written[STORED] + written[LOGGED]) / max(1, written[PUTS])
    if not puts:  # Earlier puts may be few; the database's size includes history.
        database_bytes = after["etcd_mvcc_db_total_size_in_use_in_bytes"]
        pair_bytes = max(pair_bytes, database_bytes / max(1, after[KEYS]))
        pair_bytes = min(pair_bytes, sent / reads) if reads and sent > 0 else pair_bytes
    pairs_sent = sent / (pair_bytes + FRAMING_BYTES)
    # Only etcd counts events. For revstore, watchers explain what they can.
    watchers = min(WATCHERS_MAX, after["etcd_debugging_mvcc_watcher_total"])
    events = max(0, min(watchers * puts, pairs_sent - reads))
    events = deltas.get("etcd_debugging_mvcc_events_total", events)
    rows = max(1, round((pairs_sent - events) / reads)) if reads else 1
    mix["range" if rows > 1 else "get"] = reads
    workload = Workload(
        name="recorded",
        title="Recorded workload",
        mix={k: share for k, n in mix.items() if (share := round(100 * n / total, 1))},
        keys=min(KEYS_MAX, max(1000, int(after[KEYS]))),
        key_bytes=KEY_BYTES,
        value_bytes=max(16, int(pair_bytes) - KEY_BYTES),
        rows=rows,
        range_keys=2 * rows if rows > 1 else 0,
        watchers=min(WATCHERS_MAX, round(events / max(1, puts + mix["take"]))),
        leases=1000 if mix["renew"] else 0,
    )
    return replace(workload, batch=min(batch, largest_batch(workload)))


def _count_calls(deltas: Metrics) -> tuple[dict[str, float], int]:
    """Return the calls of each kind, with ranges as gets, and the keys per write."""
    reads = deltas["etcd_mvcc_range_total"]
    txns = deltas["etcd_mvcc_txn_total"]
    if LOGGED not in deltas and "Range" in deltas:  # etcd's ranges include compares.
        reads = deltas["Range"] + deltas["RangeStream"]
        txns = deltas["Txn"]
    # Revisions include the writes that other members received, and no refused ones.
    revisions = max(0, deltas["etcd_debugging_mvcc_current_revision"])
    writes = min(revisions, deltas[PUTS])
    takes = revisions - writes
    batch = round(deltas[PUTS] / writes) if writes else 1
    inserts = min(writes, max(0, deltas[KEYS] + takes) / batch)
    write_txns = min(txns, max(0, revisions - deltas["Put"] - deltas["DeleteRange"]))
    updates = min(write_txns, writes - inserts) if batch == 1 else 0
    return {
        "get": reads + txns - write_txns,
        "put": writes - inserts - updates,
        "insert": inserts,
        "update": updates,
        "take": takes,
        "renew": deltas["etcd_debugging_lease_renewed_total"],
    }, batch
