"""The Cluster page's data: the members' latest state, and five minutes of rates.

A background task does the probing, so a request never waits for a member.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections import defaultdict, deque
from collections.abc import Iterable
from typing import NoReturn

from revstore.errors import RevstoreError
from revstore_commands.console.archive_health import ArchiveHealth
from revstore_commands.console.members import Probe, Prober
from revstore_commands.console.scrape import Metrics, quantile
from revstore_commands.console.wire import Json, describe_error, format_id

INTERVAL_S = 2.0
POINTS_MAX = 150

_CALLS = "grpc_server_started_total"
RATES = {
    "reads": (_CALLS, ("Range",)),
    "writes": (_CALLS, ("Put", "DeleteRange")),
    "transactions": (_CALLS, ("Txn",)),
    "received": ("etcd_network_client_grpc_received_bytes_total", ()),
    "sent": ("etcd_network_client_grpc_sent_bytes_total", ()),
}
LATENCIES = {
    "fsync": "etcd_disk_wal_fsync_duration_seconds",
    "commit": "etcd_disk_backend_commit_duration_seconds",
}
GAUGES = {
    "keys": "etcd_debugging_mvcc_keys_total",
    "watchers": "etcd_debugging_mvcc_watcher_total",
    "slow_watchers": "etcd_debugging_mvcc_slow_watcher_total",
    "quota_used": "revstore_quota_used_bytes",
    "damaged": "revstore_damaged",
    "stalled": "revstore_storage_stalled",
    "scrub_progress": "revstore_scrub_progress_ratio",
    "scrub_completed_at": "revstore_scrub_last_completed_timestamp_seconds",
    "archive_lag_s": "revstore_archive_lag_seconds",
    "archive_revision": "revstore_archive_restorable_revision",
    "archive_base_at": "revstore_archive_base_timestamp_seconds",
    "archive_failures": "revstore_archive_failures_total",
    "archive_gaps": "revstore_archive_gaps_total",
}
_ALARM = re.compile(r"(?:memberID:\s*(\d+)\s+)?alarm:\s*(\w+)")


class Monitor:
    """Keeps the latest probes, and a point for each round of them."""

    def __init__(self, prober: Prober) -> None:
        self._prober = prober
        self._probes: list[Probe] = []
        self._error: RevstoreError | None = None
        self._points: deque[Json] = deque(maxlen=POINTS_MAX)
        self._archive = ArchiveHealth()
        self._has_probed = asyncio.Event()

    async def run(self) -> NoReturn:
        while True:
            await self.refresh()
            await asyncio.sleep(INTERVAL_S)

    async def refresh(self) -> None:
        """Probe the members once."""
        try:
            probes = await self._prober.probe()
        except RevstoreError as error:
            self._error = error
        else:
            self._points.append(make_point(self._probes, probes))
            self._archive.observe(probes)
            self._probes, self._error = probes, None
        self._has_probed.set()

    async def probes(self) -> list[Probe]:
        """Return the latest probes. Raises: RevstoreError if there are none."""
        await self._has_probed.wait()
        if self._error is not None:
            raise self._error.with_traceback(None)
        return self._probes

    async def describe(self) -> Json:
        """Return the members, the alarms and the points of the plots."""
        probes = await self.probes()
        statuses = [probe.status for probe in probes if probe.status]
        latest = max(statuses, key=lambda s: (s.raft_term, s.raft_index), default=None)
        leader, index = (latest.leader, latest.raft_index) if latest else (0, 0)
        return {
            "members": [_describe_member(probe, leader, index) for probe in probes],
            "revision": str(max((status.revision for status in statuses), default="")),
            "term": str(latest.raft_term) if latest else "",
            # Listing the alarms would write to the log; the status has them too.
            "alarms": _alarms(text for status in statuses for text in status.errors),
            "is_archive_failing": self._archive.is_failing,
            "points": list(self._points),
        }


def make_point(before: list[Probe], after: list[Probe]) -> Json:
    """Return the cluster's rates and its worst latencies between two rounds."""
    earlier = {probe.member.id: probe for probe in before}
    rates: dict[str, float] = defaultdict(float)
    worst: dict[str, float] = {}
    for new in after:
        old = earlier.get(new.member.id)
        if old is None or old.metrics is None or new.metrics is None:
            continue
        for name, selection in RATES.items():
            first, last = old.metrics.total(*selection), new.metrics.total(*selection)
            # A counter that went down belongs to a member that has restarted.
            if first is not None and last is not None and last >= first:
                rates[name] += (last - first) / (new.at - old.at)
        for name, metric in LATENCIES.items():
            buckets = old.metrics.buckets(metric), new.metrics.buckets(metric)
            if (seconds := quantile(*buckets, 0.99)) is not None:
                worst[name] = max(seconds, worst.get(name, 0))
    read_s = {format_id(probe.member.id): probe.read_s for probe in after}
    return {"time": time.time(), **rates, **worst, "read_s": read_s}


def _describe_member(probe: Probe, leader: int, index: int) -> Json:
    member, status = probe.member, probe.status
    role = "leader" if member.id == leader else "follower"
    described: Json = {
        "id": format_id(member.id),
        "name": member.name,
        "url": probe.url,
        "role": "learner" if member.is_learner else role,
        "error": describe_error(probe.error, "the root role")[1]
        if probe.error
        else None,
    }
    if status is None:
        return described
    metrics = probe.metrics or Metrics()
    quota = status.db_size_quota or metrics.total("etcd_server_quota_backend_bytes")
    return described | {
        "version": status.version,
        "has_metrics": probe.metrics is not None,
        "has_leader": bool(status.leader),
        "build": metrics.labels("revstore_build_info") or None,
        "lag": max(0, index - status.raft_applied_index),
        "size": status.db_size,
        "size_in_use": status.db_size_in_use,
        "quota": quota if quota and quota > 0 else None,
        "problems": [text for text in status.errors if not _ALARM.search(text)],
        **{name: metrics.total(metric) for name, metric in GAUGES.items()},
    }


def _alarms(errors: Iterable[str]) -> list[Json]:
    found = {match.groups("0") for text in errors if (match := _ALARM.search(text))}
    return [
        {"member": format_id(int(id_)), "kind": kind} for id_, kind in sorted(found)
    ]
