"""The metrics of the member itself."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import suppress

from revstore.common import kernels, logs
from revstore.common.alarm_names import alarm_name
from revstore.interfaces import tls_files
from revstore.interfaces.peers import PeerStats
from revstore.version import ETCD_API_VERSION, revstore_version
from revstore_member.api.service import Services
from revstore_member.replica.replica import Replica
from revstore_member.replica.storage.stalls import Part
from revstore_member.server.asyncio_shell import AsyncNode
from revstore_member.server.metric_families import (
    OPERATIONS,
    Family,
    by_success,
    counter,
    gauge,
    histogram,
)
from revstore_member.state.mvcc.reads.key_count import count_keys


def collect(node: AsyncNode, table: Services) -> Iterator[Family]:
    replica = node.replica
    yield from _consensus(replica)
    yield from _mvcc(replica)
    yield from _latencies(replica, table)
    yield from _compactions(replica)
    yield from _leases(replica)
    yield from _disk(replica)
    yield from _free_space(replica)
    yield from _identity(replica)
    yield from _damage(replica)
    yield from _listeners(replica)
    yield from _stalls(replica)
    yield from _kernels()
    yield from _tls_files()
    if node.peering is not None:
        yield from _peers(replica, node.peering.stats)
    dropped, delays = logs.dropped_lines(), node.loop_delays
    yield counter("revstore_log_lines_dropped_total", "Log lines lost.", dropped)
    yield histogram("revstore_event_loop_delay_seconds", "Event loop lag.", delays)


def _consensus(replica: Replica) -> Iterator[Family]:
    yield gauge(
        "etcd_server_has_leader", "1 if there is a leader.", bool(replica.leader)
    )
    yield gauge("etcd_server_is_leader", "1 on the leader.", replica.is_leader)
    yield gauge("etcd_server_is_learner", "1 on a learner.", replica.is_learner)
    committed, applied = replica.status().raft_index, replica.applied
    yield gauge("etcd_server_proposals_committed_total", "Commit index.", committed)
    yield gauge("etcd_server_proposals_applied_total", "Applied index.", applied)
    pending, queued = replica.pending_proposals, replica.queued_proposals
    yield gauge("etcd_server_proposals_pending", "Proposals in flight.", pending)
    yield gauge("revstore_proposals_queued", "Proposals in the next batch.", queued)
    yield gauge(
        "etcd_server_snapshot_apply_in_progress_total",
        "1 while a snapshot is being installed.",
        replica.installing,
    )
    yield counter(
        "etcd_server_leader_changes_seen_total",
        "Leader changes seen.",
        replica.leadership.changes,
    )
    yield counter(
        "etcd_server_proposals_failed_total",
        "Proposals that timed out, were lost or were dropped.",
        replica.proposer.pending.failed,
    )
    yield counter(
        "etcd_server_read_indexes_failed_total",
        "Read index requests that timed out.",
        replica.reads.failed,
    )
    yield counter(
        "etcd_server_slow_apply_total",
        "Requests that took longer than warning-apply-duration to apply.",
        replica.applier.slow,
    )
    yield counter(
        "etcd_server_slow_read_indexes_total",
        "Read index requests that were not confirmed within 500 ms.",
        replica.slow_requests.slow_read_indexes,
    )
    yield counter(
        "etcd_server_heartbeat_send_failures_total",
        "Heartbeats that this leader sent late.",
        replica.slow_requests.late_heartbeats,
    )


def _mvcc(replica: Replica) -> Iterator[Family]:
    current, compacted = replica.store.revision, replica.store.compact_revision
    yield gauge("etcd_debugging_mvcc_current_revision", "Current revision.", current)
    yield gauge(
        "etcd_debugging_mvcc_compact_revision", "Compact revision, or -1.", compacted
    )
    watchers, slow = replica.hub.watcher_count, replica.hub.slow_watcher_count
    yield gauge("etcd_debugging_mvcc_watcher_total", "Active watchers.", watchers)
    yield gauge("etcd_debugging_mvcc_slow_watcher_total", "Watchers catching up.", slow)
    yield gauge("etcd_debugging_auth_revision", "Auth revision.", replica.auth.revision)
    if (keys := count_keys(replica.store.layers)) is not None:
        yield gauge("etcd_debugging_mvcc_keys_total", "Live keys.", keys)
    yield counter("etcd_mvcc_put_total", "Puts applied.", replica.flusher.puts())
    streams = len(replica.client_watches)
    yield gauge("etcd_debugging_mvcc_watch_stream_total", "Watch streams.", streams)


def _latencies(replica: Replica, table: Services) -> Iterator[Family]:
    applies = []
    for tag, durations in replica.applier.durations.items():
        if tag in OPERATIONS:
            applies += by_success(durations, op=OPERATIONS[tag], version="v3")
    ranges = by_success(table.range_durations)
    yield histogram("etcd_server_apply_duration_seconds", "Time to apply.", applies)
    yield histogram("etcd_server_range_duration_seconds", "Time to read.", ranges)


def _compactions(replica: Replica) -> Iterator[Family]:
    name, runs = "etcd_debugging_mvcc_db_compaction", replica.compaction
    yield counter(f"{name}_keys_total", "Versions compacted.", runs.removed)
    yield gauge(f"{name}_last", "End of the last compaction, or 0.", runs.finished_at)
    yield histogram(
        f"{name}_pause_duration_milliseconds", "Time per step.", runs.pauses_ms
    )
    yield histogram(
        f"{name}_total_duration_milliseconds", "Time per compaction.", runs.totals_ms
    )


def _leases(replica: Replica) -> Iterator[Family]:
    name, counts = "etcd_debugging_lease", replica.lessor.counts
    yield gauge("revstore_leases", "Active leases.", len(replica.lessor))
    yield counter(f"{name}_granted_total", "Leases granted.", counts.granted)
    yield counter(f"{name}_renewed_total", "Renewals as leader.", counts.renewed)
    yield counter(f"{name}_revoked_total", "Leases revoked or expired.", counts.revoked)
    yield counter(
        "etcd_debugging_server_lease_expired_total", "Leases expired.", counts.expired
    )


def _disk(replica: Replica) -> Iterator[Family]:
    store, wal = replica.store, replica.wal
    quota, in_use = replica.quota_bytes, store.size_in_use_bytes
    yield gauge("etcd_server_quota_backend_bytes", "Backend quota.", quota)
    used = replica.space.used_bytes()
    yield gauge(
        "revstore_quota_used_bytes", "Size that counts against the quota.", used
    )
    yield gauge(
        "revstore_quota_discardable_bytes",
        "History that --when-full=compact can discard.",
        replica.when_full.discardable_bytes() if replica.when_full else 0,
    )
    yield gauge("etcd_mvcc_db_total_size_in_bytes", "Backend size.", store.size_bytes)
    yield gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Live data size.", in_use)
    yield gauge(
        "revstore_backend_unflushed_bytes",
        "Unflushed data.",
        store.flushes.unflushed_bytes(),
    )
    entries = wal.last_index() - wal.first_index() + 1
    yield gauge("revstore_wal_entries", "Entries in the WAL.", entries)
    appended = replica.log_appender.bytes
    yield counter("revstore_wal_appended_bytes_total", "Entry data written.", appended)
    yield gauge("etcd_disk_wal_write_bytes_total", "Entry data written.", appended)
    writes = wal.stats().writes
    yield histogram("etcd_disk_wal_write_duration_seconds", "WAL write time.", writes)
    syncs, commits = wal.stats().syncs, replica.flusher.commits
    yield histogram("etcd_disk_wal_fsync_duration_seconds", "WAL sync latency.", syncs)
    yield histogram(
        "etcd_disk_backend_commit_duration_seconds", "Backend commit latency.", commits
    )
    statistics = [
        ({"name": name}, value)
        for name, value in replica.backend.stats().engine.items()
        if not isinstance(value, str)
    ]
    yield gauge(
        "etcd_disk_defrag_inflight",
        "1 during a defrag.",
        replica.defragmentation.is_running,
    )
    yield gauge("revstore_backend_engine", "Storage engine statistics.", statistics)


def _free_space(replica: Replica) -> Iterator[Family]:
    settings = replica.settings
    free, sizes = [], []
    for name, path in {"data": settings.data_dir, "wal": settings.wal_dir}.items():
        if path is not None:
            with suppress(OSError):  # The other metrics matter most when a disk fails.
                usage = shutil.disk_usage(path)
                free.append(({"directory": name}, usage.free))
                sizes.append(({"directory": name}, usage.total))
    yield gauge("revstore_disk_free_bytes", "Free space for a directory.", free)
    yield gauge("revstore_disk_size_bytes", "Size of a directory's file system.", sizes)


def _damage(replica: Replica) -> Iterator[Family]:
    is_damaged = replica.damage is not None
    yield gauge("revstore_damaged", "1 if this member's data is damaged.", is_damaged)
    scrubber = replica.scrubber
    yield counter("revstore_scrub_passes_total", "Scrubs completed.", scrubber.passes)
    yield counter("revstore_scrub_bytes_total", "Bytes scrubbed.", scrubber.bytes)
    yield gauge("revstore_scrub_progress_ratio", "Rows scrubbed.", scrubber.progress)
    if replica.settings.scrub_interval_s:
        yield gauge(
            "revstore_scrub_last_completed_timestamp_seconds",
            "End of the last scrub, or 0.",
            scrubber.completed_at,
        )


def _stalls(replica: Replica) -> Iterator[Family]:
    stalls, clock = replica.stalls, replica.lessor.clock
    parts = [({"part": f"{part}"}, stalls.is_stalled(part)) for part in Part]
    yield gauge("revstore_storage_stalled", "1 while storage makes no progress.", parts)
    yield counter("revstore_storage_stalls_total", "Storage stalls.", stalls.count)
    yield counter(
        "revstore_disk_held_back_seconds_total",
        "Time that writes have waited for a disk that could not keep up.",
        replica.flusher.sizes.held_back_s,
    )
    yield counter(
        "revstore_lease_clock_stopped_seconds_total",
        "Time that did not count against leases.",
        clock.uncounted_s,
    )


def _listeners(replica: Replica) -> Iterator[Family]:
    for listener in replica.listeners.attached:
        for each in listener.metrics():
            family = counter if each.name.endswith("_total") else gauge
            yield family(each.name, each.description, each.value)


def _identity(replica: Replica) -> Iterator[Family]:
    def info(name: str, text: str, **labels: str) -> Family:
        return gauge(name, text, [(labels, 1)])

    minor = replica.cluster_version.rpartition(".")[0]
    yield info("etcd_server_id", "Member ID.", server_id=f"{replica.member_id:x}")
    yield info("etcd_server_version", "API version.", server_version=ETCD_API_VERSION)
    yield info("etcd_cluster_version", "Cluster version.", cluster_version=minor)
    yield info(
        "revstore_build_info",
        "revstore version and plugins in use.",
        version=revstore_version(),
        backend=replica.settings.backend.name,
        wal=replica.settings.wal.name,
        consensus=replica.settings.consensus.name,
    )
    local = f"{replica.member_id:x}"
    known = [({"Local": local, "Remote": f"{m.ID:x}"}, 1) for m in replica.members()]
    yield gauge("etcd_network_known_peers", "1 for each member.", known)
    alarms = []
    for alarm in replica.alarms.members():
        kind = alarm_name(alarm.alarm)
        alarms.append(({"server_id": f"{alarm.memberID:x}", "alarm_type": kind}, 1))
    yield gauge("etcd_debugging_server_alarms", "Active alarms.", alarms)


def _tls_files() -> Iterator[Family]:
    failing: dict[str, bool] = {}
    expiries: dict[str, float] = {}
    # Several listeners can use one file, so report the worst of their states.
    for report in tuple(tls_files.reporters):
        for status in report():
            file = status.file
            failing[file] = status.is_failing or failing.get(file, False)
            if (expiry := status.expires_at) is not None:
                expiries[file] = min(expiry, expiries.get(file, expiry))
    yield gauge(
        "revstore_tls_reload_failed",
        "1 while a TLS file cannot be reloaded.",
        [({"file": file}, is_failing) for file, is_failing in failing.items()],
    )
    yield gauge(
        "revstore_tls_certificate_expiry_timestamp_seconds",
        "Earliest expiry of the certificates that were loaded from a file.",
        [({"file": file}, expiry) for file, expiry in expiries.items()],
    )


def _kernels() -> Iterator[Family]:
    is_used = kernels.status() == kernels.IN_USE
    yield gauge("revstore_kernels_in_use", "1 if the kernels are in use.", int(is_used))
    declines = [
        ({"kernel": kernel, "reason": reason}, count)
        for (kernel, reason), count in sorted(kernels.declines.copy().items())
    ]
    text = "Calls that a kernel left to Python."
    yield counter("revstore_kernel_declines_total", text, declines)


def _peers(replica: Replica, get_stats: Callable[[int], PeerStats]) -> Iterator[Family]:
    sent, received, failures, active, round_trips = [], [], [], [], []
    local = f"{replica.member_id:x}"
    for member in replica.members():
        if replica.member_id == member.ID:
            continue
        peer, stats = f"{member.ID:x}", get_stats(member.ID)
        sent.append(({"To": peer}, stats.sent_bytes))
        received.append(({"From": peer}, stats.received_bytes))
        failures.append(({"To": peer}, stats.dropped_messages + stats.send_failures))
        active.append(({"Local": local, "Remote": peer}, stats.connected))
        round_trips.append(({"To": peer}, stats.round_trips))
    yield counter("etcd_network_peer_sent_bytes_total", "Bytes sent.", sent)
    yield counter("etcd_network_peer_received_bytes_total", "Bytes received.", received)
    yield counter(
        "etcd_network_peer_sent_failures_total", "Dropped or failed sends.", failures
    )
    yield gauge("etcd_network_active_peers", "1 if the peer is connected.", active)
    yield histogram(
        "etcd_network_peer_round_trip_time_seconds", "Round-trip time.", round_trips
    )
