"""Derives a workload from the metrics of a running revstore or etcd."""

from __future__ import annotations

import re
import time
from urllib.request import urlopen

import revstore.client
from revstore.errors import UsageError
from revstore_bench.workload import Workload

TIMEOUT_S = 10
KEY_BYTES = 40
FRAMING_BYTES, REPLY_BYTES = 15, 64
"""Approximate overhead of a key-value pair in a response, and of a response."""
STORED = "revstore_wal_appended_bytes_total etcd_debugging_mvcc_total_put_size_in_bytes"
KEYS_MAX = 1_000_000
SAMPLE = re.compile(r"^(\w+)(?:\{(.*?)\})? ([\d.e+-]+)$", re.M)
CALLS = ("grpc_server_started_total", "grpc_server_msg_received_total")
METHODS = {
    "Put": "put",
    "Txn": "update",
    "DeleteRange": "take",
    "LeaseKeepAlive": "renew",
}


def read_metrics(endpoint: str) -> dict[str, float]:
    """Scrape a member's metrics. RPC counters are keyed by method name."""
    url = endpoint if "://" in endpoint else f"http://{endpoint}"
    try:
        with urlopen(f"{url.rstrip('/')}/metrics", timeout=TIMEOUT_S) as response:
            text = response.read().decode()
    except (OSError, ValueError) as exc:
        raise UsageError(f"cannot read metrics from {endpoint}: {exc}") from exc
    metrics: dict[str, float] = {}
    for name, labels, value in SAMPLE.findall(text):
        method = re.search(r'grpc_method="(\w+)"', labels)
        if name in CALLS and method:
            # Use the larger counter: streams are measured in messages, but revstore
            # does not count the messages of unary calls.
            metrics[method[1]] = max(metrics.get(method[1], 0.0), float(value))
        elif not labels:
            metrics[name] = float(value)
    if "etcd_network_client_grpc_received_bytes_total" not in metrics:
        raise UsageError(f"{endpoint} does not serve revstore or etcd metrics")
    return metrics


def record(endpoint: str, seconds: float) -> Workload:
    """Observe a server for ``seconds`` and estimate its workload."""
    previous = read_metrics(endpoint)
    time.sleep(seconds)
    current = read_metrics(endpoint)
    deltas = {name: v - previous.get(name, 0.0) for name, v in current.items()}
    watchers = int(current.get("etcd_debugging_mvcc_watcher_total", 0))
    with revstore.client.connect_sync(endpoint) as store:
        return estimate(deltas, store.count(), watchers)


def estimate(deltas: dict[str, float], keys: int, watchers: int) -> Workload:
    """Estimate a workload from counter deltas, which do not tell gets from ranges."""
    reads = deltas.get("Range", 0.0)
    mix = {kind: deltas[rpc] for rpc, kind in METHODS.items() if deltas.get(rpc)}
    writes = mix.get("put", 0.0) + mix.get("update", 0.0)
    if not (total := reads + sum(mix.values())):
        raise UsageError("no reads or writes were observed; record for longer")
    received = deltas["etcd_network_client_grpc_received_bytes_total"]
    sent = deltas["etcd_network_client_grpc_sent_bytes_total"] - REPLY_BYTES * total
    value_bytes = (received - KEY_BYTES * total) / writes if writes else 0.0
    # Prefer the bytes stored: the headers of many reads swamp a few writes.
    stored = sum(deltas.get(name, 0.0) for name in STORED.split())
    if stored and (puts := deltas.get("etcd_mvcc_put_total")):
        value_bytes = stored / puts - KEY_BYTES
    elif not writes and reads:
        value_bytes = sent / reads - KEY_BYTES - FRAMING_BYTES
    value_bytes, rows = max(16, int(value_bytes)), 1
    if reads:
        rows = max(1, round(sent / reads / (value_bytes + KEY_BYTES + FRAMING_BYTES)))
        mix["range" if rows > 1 else "get"] = reads
    return Workload(
        name="recorded",
        title="Recorded workload",
        mix={kind: round(100 * count / total, 1) for kind, count in mix.items()},
        keys=min(KEYS_MAX, max(1000, keys)),
        key_bytes=KEY_BYTES,
        value_bytes=value_bytes,
        rows=rows,
        range_keys=2 * rows if "range" in mix else 0,
        watchers=min(10, watchers),
        leases=1000 if "renew" in mix else 0,
    )
