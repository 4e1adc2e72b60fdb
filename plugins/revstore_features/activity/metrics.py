"""The metrics that come from the meters."""

from __future__ import annotations

from collections.abc import Iterator

from revstore_features.activity.monitor import Activity
from revstore_member.replica.replica import Replica
from revstore_member.server.metric_families import (
    OPERATIONS,
    Family,
    by_success,
    counter,
    gauge,
    histogram,
)

REQUEST_TYPES = {
    **{name.removeprefix("Auth"): name for name in OPERATIONS.values()},
    **{name: name for name in (*OPERATIONS.values(), "Range", "AuthStatus")},
    "Compact": "Compaction",
}
"""etcd's label ``type``, by method."""
MAINTENANCE_METRICS = {
    "Defragment": "etcd_disk_backend_defrag_duration_seconds",
    "Snapshot": "etcd_disk_backend_snapshot_duration_seconds",
    "Hash": "etcd_mvcc_hash_duration_seconds",
    "HashKV": "etcd_mvcc_hash_rev_duration_seconds",
}


def collect(replica: Replica) -> Iterator[Family]:
    activity = replica.components.find(Activity)
    yield from _counts(activity)
    yield from _latencies(activity)


def _counts(activity: Activity) -> Iterator[Family]:
    def calls(*names: str) -> int:
        meters = activity.meters.values()
        return sum(meter.started for meter in meters if meter.name in names)

    ranges = calls("Range", "RangeStream")
    yield counter("etcd_mvcc_range_total", "Range calls.", ranges)
    yield counter("etcd_mvcc_delete_total", "DeleteRange calls.", calls("DeleteRange"))
    yield counter("etcd_mvcc_txn_total", "Txn calls.", calls("Txn"))
    slow, viewers = activity.slow_log.count, len(activity.viewers)
    yield counter("revstore_slow_requests_total", "Slow calls, logged or not.", slow)
    yield gauge("revstore_activity_viewers", "Viewers of the sampled load.", viewers)


def _latencies(activity: Activity) -> Iterator[Family]:
    requests = []
    for meter in activity.meters.values():
        if kind := REQUEST_TYPES.get(meter.name):
            requests += by_success(meter.durations, type=kind)
        elif name := MAINTENANCE_METRICS.get(meter.name):
            yield histogram(name, f"{meter.name} latency.", meter.durations.succeeded)
    yield histogram("etcd_server_request_duration_seconds", "Call latency.", requests)
