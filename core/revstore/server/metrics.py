"""The ``/metrics`` page. Importing this module requires prometheus-client.

A metric that etcd also exports has the same name, type, labels and meaning; all others
are prefixed with ``revstore_``. Values are read at scrape time, off the request path.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from itertools import accumulate
from time import perf_counter
from typing import Any, cast

import msgspec
from prometheus_client import ProcessCollector, generate_latest
from prometheus_client.metrics_core import Metric

from revstore.activity.monitor import Activity
from revstore.api.http import HttpCall
from revstore.api.service import Services
from revstore.common import kernels, logs
from revstore.common.alarm_names import alarm_name
from revstore.common.histogram import Durations, Histogram
from revstore.errors import ApiError, Code, StorageError
from revstore.interfaces import tls_files
from revstore.interfaces.peers import PeerStats
from revstore.interfaces.transport import Call, Method, OnRoom, Traffic, UnaryFunction
from revstore.replica.replica import Replica
from revstore.replica.stalls import Part
from revstore.requests import Tag
from revstore.server.asyncio_shell import AsyncNode
from revstore.state.mvcc.key_count import count_keys
from revstore.version import ETCD_API_VERSION, revstore_version

TEXT_FORMAT = {"content-type": "text/plain; version=0.0.4; charset=utf-8"}
PROCESS_ALIASES = {"process_open_fds": "os_fd_used", "process_max_fds": "os_fd_limit"}
"""Process metrics that etcd also exports under a second name."""
# RPC metrics match Go's gRPC middleware, which etcd uses.
RPC_BUCKETS_S = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10)
CODE_NAMES = {int(code): code.name.title().replace("_", "") for code in Code}
CODE_NAMES |= {Code.OK: "OK", Code.CANCELLED: "Canceled"}
OPERATIONS = {int(tag): tag.name.title().replace("_", "") for tag in Tag}
"""etcd's names for the requests in the log."""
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

Labels = dict[str, str]
Value = float | Histogram


class MetricsPage:
    """An HTTP handler that doubles as its own Prometheus registry."""

    def __init__(
        self, node: AsyncNode, table: Services, traffic: Traffic, *, extensive: bool
    ) -> None:
        """With ``extensive``, instrument the unary methods in ``table`` for latency."""
        self._node, self._table, self._traffic = node, table, traffic
        # Avoid the global registry, which may belong to the host application.
        self._process = ProcessCollector(registry=cast("Any", None))
        self._latencies: list[tuple[Labels, Histogram]] = []
        for path, method in table.items():
            if extensive and method.unary is not None:
                latency = Histogram(RPC_BUCKETS_S)
                timed = partial(_call_timed, method.unary, latency)
                # A batch would bypass the timer.
                table[path] = msgspec.structs.replace(method, unary=timed, batch=None)
                self._latencies.append((_method_labels(method), latency))

    def __call__(self, call: HttpCall) -> None:
        try:
            if call.require_get():
                call.respond(200, TEXT_FORMAT, generate_latest(cast("Any", self)))
        except StorageError as exc:
            self._node.replica.fail(exc)
            call.text(503, f"{self._node.replica.stop_error().message}\n")

    def collect(self) -> Iterator[Metric]:
        """Yield every metric family that has samples."""
        node, replica = self._node, self._node.replica
        families = [
            *_consensus(replica),
            *_mvcc(replica),
            *_operations(replica, self._table.activity),
            *_latencies(replica, self._table.activity),
            *_compactions(replica),
            *_leases(replica),
            *_disk(replica),
            *_identity(replica),
            *_damage(node),
            *_differences(replica),
            *_listeners(replica),
            *_stalls(replica),
            *_kernels(),
            *_tls_files(),
        ]
        families += self._rpcs()
        if node.peering is not None:
            families += _peers(replica, node.peering.stats)
        yield from (family for family in families if family.samples)
        yield histogram(
            "revstore_event_loop_delay_seconds", "Event loop lag.", node.loop_delays
        )
        for family in self._process.collect():
            yield family
            if alias := PROCESS_ALIASES.get(family.name):
                yield gauge(alias, family.documentation, family.samples[0].value)

    def _rpcs(self) -> Iterator[Metric]:
        started, handled, received, sent = [], [], [], []
        for method in self._table.values():
            labels, counts = _method_labels(method), method.counts
            started.append((labels, counts.started))
            if method.unary is not None:
                received.append((labels, counts.started))
                sent.append((labels, counts.succeeded))
            for code, count in ((0, counts.succeeded), *counts.failed.items()):
                name = CODE_NAMES.get(code, f"Code({code})")
                handled.append(({**labels, "grpc_code": name}, count))
        dropped = logs.dropped_lines()
        yield counter("revstore_log_lines_dropped_total", "Log lines lost.", dropped)
        yield counter("grpc_server_started_total", "RPCs started.", started)
        yield counter("grpc_server_handled_total", "RPCs completed.", handled)
        yield counter("grpc_server_msg_received_total", "Unary requests.", received)
        yield counter("grpc_server_msg_sent_total", "Unary responses.", sent)
        used = [(labels, data) for labels, data in self._latencies if any(data.counts)]
        yield histogram("grpc_server_handling_seconds", "Unary RPC latency.", used)
        if self._traffic.received:  # Not every transport counts bytes.
            yield counter(
                "etcd_network_client_grpc_received_bytes_total",
                "Bytes received from gRPC clients.",
                self._traffic.received,
            )
            yield counter(
                "etcd_network_client_grpc_sent_bytes_total",
                "Bytes sent to gRPC clients.",
                self._traffic.sent,
            )


def _family(
    kind: str, name: str, text: str, samples: Value | Iterable[tuple[Labels, Value]]
) -> Metric:
    """Build a metric family from a single value or from (labels, value) pairs.

    The library's classes cannot express all of etcd's names, such as ``_total`` gauges.
    """
    # The library appends the suffix to counter names itself.
    family = Metric(
        name.removesuffix("_total") if kind == "counter" else name, text, kind
    )
    for labels, value in samples if isinstance(samples, Iterable) else [({}, samples)]:
        if not isinstance(value, Histogram):
            family.add_sample(name, labels, value)
            continue
        counts = list(accumulate(value.counts))
        bounds = [*(f"{bound:g}" for bound in value.bounds), "+Inf"]
        for bound, count in zip(bounds, counts, strict=True):
            family.add_sample(f"{name}_bucket", {**labels, "le": bound}, count)
        family.add_sample(f"{name}_sum", labels, value.total)
        family.add_sample(f"{name}_count", labels, counts[-1])
    return family


gauge = partial(_family, "gauge")
counter = partial(_family, "counter")
histogram = partial(_family, "histogram")


def _consensus(replica: Replica) -> Iterator[Metric]:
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


def _mvcc(replica: Replica) -> Iterator[Metric]:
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


def _operations(replica: Replica, activity: Activity) -> Iterator[Metric]:
    def calls(*names: str) -> int:
        meters = activity.meters.values()
        return sum(meter.started for meter in meters if meter.name in names)

    yield counter("etcd_mvcc_put_total", "Puts applied.", replica.flusher.puts())
    ranges = calls("Range", "RangeStream")
    yield counter("etcd_mvcc_range_total", "Range calls.", ranges)
    yield counter("etcd_mvcc_delete_total", "DeleteRange calls.", calls("DeleteRange"))
    yield counter("etcd_mvcc_txn_total", "Txn calls.", calls("Txn"))
    streams, slow = len(activity.watch_streams), activity.slow_log.count
    yield gauge("etcd_debugging_mvcc_watch_stream_total", "Watch streams.", streams)
    yield counter("revstore_slow_requests_total", "Slow calls, logged or not.", slow)
    viewers = len(activity.viewers)
    yield gauge("revstore_activity_viewers", "Viewers of the sampled load.", viewers)


def _latencies(replica: Replica, activity: Activity) -> Iterator[Metric]:
    requests, applies = [], []
    for meter in activity.meters.values():
        if kind := REQUEST_TYPES.get(meter.name):
            requests += _by_success(meter.durations, type=kind)
        elif name := MAINTENANCE_METRICS.get(meter.name):
            yield histogram(name, f"{meter.name} latency.", meter.durations.succeeded)
    for tag, durations in replica.applier.durations.items():
        if tag in OPERATIONS:
            applies += _by_success(durations, op=OPERATIONS[tag], version="v3")
    ranges = _by_success(activity.ranges)
    yield histogram("etcd_server_request_duration_seconds", "Call latency.", requests)
    yield histogram("etcd_server_apply_duration_seconds", "Time to apply.", applies)
    yield histogram("etcd_server_range_duration_seconds", "Time to read.", ranges)


def _by_success(durations: Durations, **labels: str) -> list[tuple[Labels, Histogram]]:
    both = {"true": durations.succeeded, "false": durations.failed}
    return [
        ({**labels, "success": success}, data)
        for success, data in both.items()
        if any(data.counts)
    ]


def _compactions(replica: Replica) -> Iterator[Metric]:
    name, runs = "etcd_debugging_mvcc_db_compaction", replica.compaction
    yield counter(f"{name}_keys_total", "Versions compacted.", runs.removed)
    yield gauge(f"{name}_last", "End of the last compaction, or 0.", runs.finished_at)
    yield histogram(
        f"{name}_pause_duration_milliseconds", "Time per step.", runs.pauses_ms
    )
    yield histogram(
        f"{name}_total_duration_milliseconds", "Time per compaction.", runs.totals_ms
    )


def _leases(replica: Replica) -> Iterator[Metric]:
    name, counts = "etcd_debugging_lease", replica.lessor.counts
    yield gauge("revstore_leases", "Active leases.", len(replica.lessor))
    yield counter(f"{name}_granted_total", "Leases granted.", counts.granted)
    yield counter(f"{name}_renewed_total", "Renewals as leader.", counts.renewed)
    yield counter(f"{name}_revoked_total", "Leases revoked or expired.", counts.revoked)
    yield counter(
        "etcd_debugging_server_lease_expired_total", "Leases expired.", counts.expired
    )


def _disk(replica: Replica) -> Iterator[Metric]:
    store, wal = replica.store, replica.wal
    quota, in_use = replica.quota_bytes, store.size_in_use_bytes
    yield gauge("etcd_server_quota_backend_bytes", "Backend quota.", quota)
    yield gauge("etcd_mvcc_db_total_size_in_bytes", "Backend size.", store.size_bytes)
    yield gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Live data size.", in_use)
    yield gauge(
        "revstore_backend_unflushed_bytes", "Unflushed data.", store.unflushed_bytes()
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
        replica.space.is_defragmenting,
    )
    yield gauge("revstore_backend_engine", "Storage engine statistics.", statistics)


def _damage(node: AsyncNode) -> Iterator[Metric]:
    replica = node.replica
    is_damaged = replica.damage is not None
    yield gauge("revstore_damaged", "1 if this member's data is damaged.", is_damaged)
    yield counter("revstore_repairs_total", "Repairs by this process.", node.repairs)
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


def _differences(replica: Replica) -> Iterator[Metric]:
    differences = replica.digest_check.differences
    diverged, compared = [], []
    for member in replica.members():
        labels = {"member": f"{member.ID:x}", "name": member.name}
        diverged.append((labels, member.ID in differences.odd_members))
        if member.ID in differences.compared_at:
            compared.append((labels, differences.compared_at[member.ID]))
    yield gauge("revstore_member_diverged", "1 if the member's data differs.", diverged)
    yield gauge(
        "revstore_member_compared_timestamp_seconds",
        "Last comparison with the member's data.",
        compared,
    )


def _stalls(replica: Replica) -> Iterator[Metric]:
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


def _listeners(replica: Replica) -> Iterator[Metric]:
    for listener in replica.listeners.attached:
        for each in listener.metrics():
            family = counter if each.name.endswith("_total") else gauge
            yield family(each.name, each.description, each.value)


def _identity(replica: Replica) -> Iterator[Metric]:
    def info(name: str, text: str, **labels: str) -> Metric:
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


def _tls_files() -> Iterator[Metric]:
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


def _kernels() -> Iterator[Metric]:
    is_used = kernels.status() == kernels.IN_USE
    yield gauge("revstore_kernels_in_use", "1 if the kernels are in use.", int(is_used))
    declines = [
        ({"kernel": kernel, "reason": reason}, count)
        for (kernel, reason), count in sorted(kernels.declines.copy().items())
    ]
    text = "Calls that a kernel left to Python."
    yield counter("revstore_kernel_declines_total", text, declines)


def _peers(replica: Replica, get_stats: Callable[[int], PeerStats]) -> Iterator[Metric]:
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


def _method_labels(method: Method) -> Labels:
    service, _, name = method.path[1:].partition("/")
    kind = method.kind.replace("-", "_")
    return {"grpc_service": service, "grpc_method": name, "grpc_type": kind}


def _call_timed(
    function: UnaryFunction, latency: Histogram, call: Call, message: bytes
) -> None:
    start = perf_counter()
    function(_TimedCall(call, lambda: latency.observe(perf_counter() - start)), message)


class _TimedCall(Call):
    __slots__ = ("_call", "_on_done")

    def __init__(self, call: Call, on_done: Callable[[], None]) -> None:
        self._call = call
        self._on_done = on_done

    def metadata(self) -> Mapping[str, str]:
        return self._call.metadata()

    def peer(self) -> str:
        return self._call.peer()

    def reply(self, message: bytes) -> None:
        self._on_done()
        self._call.reply(message)

    def fail(self, error: ApiError) -> None:
        self._on_done()
        self._call.fail(error)

    def cancelled(self) -> bool:
        return self._call.cancelled()

    def claim_room(self, size: int, on_room: OnRoom) -> bool:
        return self._call.claim_room(size, on_room)
