"""Opens a member: locks the data directory, recovers its data and builds the replica.

Invariants:

1. The log must extend to the backend's applied index; otherwise, acknowledged entries
   have been lost.
2. The log must contain every entry after that index; otherwise, it cannot be replayed.
   If either check fails, the data is left untouched and the error explains what to do.
3. As in etcd, a new cluster's log starts with one entry per initial member, so the log
   alone defines the membership.
4. A member refuses to start with another member's data, or with data that is known to
   be missing entries it acknowledged.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from math import ceil
from pathlib import Path
from random import Random
from typing import Any, NamedTuple, Protocol

from revstore.common import logs
from revstore.common.damage import damaged
from revstore.errors import ConfigError, CorruptionError, OutdatedError, StorageError
from revstore.interfaces.backend import Backend
from revstore.interfaces.consensus import (
    Consensus,
    ConsensusStart,
)
from revstore.interfaces.external_log import LostEntriesError
from revstore.interfaces.recoveries import Forcing
from revstore.interfaces.wal import Wal
from revstore.plugin.manager import PluginManager
from revstore.proto import membership_pb2, rpc_pb2
from revstore.proto.membership_pb2 import ClusterMemberAttrSetRequest as Announcement
from revstore.types import ApplyResult, ConfState
from revstore_member.replica.cluster import ids
from revstore_member.replica.damage import repair
from revstore_member.replica.damage.rebuild import (
    check_log_not_lost,
    has_published,
    is_rebuilding,
)
from revstore_member.replica.damage.repair_files import RepairFiles
from revstore_member.replica.external import cache
from revstore_member.replica.mode import EMBEDDED, MANUAL, Mode
from revstore_member.replica.replica import Parts, Replica
from revstore_member.replica.serving.leases import outage_min_s
from revstore_member.replica.settings import DEFAULT_PEER_URL, MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.replica.startup import layout
from revstore_member.replica.startup.conf_entries import (
    add_voter,
    append_changes,
    draft_store,
    force_new_cluster,
    record_forcing,
)
from revstore_member.replica.startup.datadir import DataDir
from revstore_member.replica.startup.old_notes import convert_notes
from revstore_member.replica.startup.preload import load_deferred_modules
from revstore_member.replica.storage.snapshot_inbox import Inbox
from revstore_member.replica.storage.snapshots import finish_install
from revstore_member.state import migrations
from revstore_member.state.apply import entries
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.auth.store import AuthStore
from revstore_member.state.lease.lessor import Lessor
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.rows.meta_row import STATE_KEY, decode_state
from revstore_member.state.mvcc.store import Store
from revstore_member.state.requests import Tag
from revstore_member.state.watch.hub import WatchHub
from revstore_member.state.watch.options import WatchOptions

LOG = logs.get(__name__)

BOOTSTRAP_TERM = 1

Members = Sequence[membership_pb2.Member]


class OpenMember(NamedTuple):
    """An open member. Close it with ``close_member``."""

    replica: Replica
    directory: DataDir


class JoinInfo(NamedTuple):
    """Identifies a member added to a running cluster. Its log starts out empty."""

    member_id: int
    cluster_id: int
    peers: Sequence[tuple[int, Sequence[str]]] = ()
    """The other members' IDs and peer URLs, as far as they are known."""


class RejoinInfo(JoinInfo):
    """Identifies a member whose new, empty log replaces a damaged one."""


IDS_FROM_LOG = JoinInfo(0, 0)
"""Placeholder for a member that has already joined and has its real IDs in the log.
Finding these zeros in the log means that its first startup was interrupted."""


class MemberStorage(NamedTuple):
    """Storage locations for a member's data."""

    backend: Path
    wal: Path
    inbox: Inbox
    notes: repair.Files | None = None


class _LostLogError(CorruptionError):
    """The log plugin found no log, and has created an empty one."""


class PluginFactory(Protocol):
    """The subset of ``PluginManager`` that the simulator replaces."""

    def make_backend(
        self,
        name: str,
        directory: Path,
        keyspaces: Sequence[str],
        options: Mapping[str, Any] | None = None,
    ) -> Backend: ...

    def make_wal(
        self,
        name: str,
        directory: Path,
        metadata: bytes,
        threaded: bool,
        options: Mapping[str, Any] | None = None,
    ) -> Wal: ...

    def make_consensus(
        self,
        name: str,
        start: ConsensusStart,
        options: Mapping[str, Any] | None = None,
    ) -> Consensus: ...


def open_member(
    settings: MemberSettings,
    plugins: PluginManager,
    shell: Shell,
    *,
    threaded: bool,
    random: Random,
    unix_time: float,
    mode: Mode = MANUAL,
    joining: JoinInfo | None = None,
    external: cache.ExternalStart | None = None,
    on_batch: migrations.OnBatch = migrations.go_on,
    is_force_chosen: bool = False,
) -> OpenMember:
    """Open a member's data and create its replica, which the shell must pump.

    A newly created data directory is removed on failure. If ``threaded`` is true, the
    log gets its own thread. ``unix_time`` is used only to derive IDs. ``on_batch`` is
    called while data in an older format is converted. ``is_force_chosen`` says that
    ``force_new_cluster`` is the operator's choice for this very start.

    Raises:
        ConfigError: the settings do not match the directory.
        PluginError: a plugin cannot be used.
        StorageError: the directory is locked, corrupt, outdated or unreadable.
    """
    if mode is not EMBEDDED:
        load_deferred_modules()
    directory = DataDir(
        settings.data_dir, settings.wal_dir, settings.backend.name, settings.wal.name
    )
    try:
        files = RepairFiles(directory.path, directory.wal_path, settings.backend.name)
        restriction = repair.find_restriction(files, settings.data_dir)
        if restriction and not (directory.is_new or settings.force_new_cluster):
            raise restriction  # Invariant 4.
        inbox = files.make_inbox()
        if directory.is_new:  # The notes on an earlier log's identity may be left.
            for name in (layout.DEPLOYMENT, layout.FORCINGS, layout.OUTLIVED):
                repair.try_note(files, name, None)
        storage = MemberStorage(
            directory.backend_path, directory.wal_path, inbox, files
        )
        replica = open_replica(
            settings,
            plugins,
            shell,
            storage,
            threaded=threaded,
            mode=mode,
            random=random,
            unix_time=unix_time,
            joining=joining,
            external=external,
            on_batch=on_batch,
            is_force_chosen=is_force_chosen,
            has_log=not directory.is_new
            and joining in (None, IDS_FROM_LOG)
            and plugins.find("wal", settings.wal.name).capabilities.persistent,
        )
    except BaseException as exc:
        if isinstance(exc, _LostLogError):
            directory.remove_new_log()
        directory.close()
        raise
    member = OpenMember(replica, directory)
    try:
        # Later, this could remove a note that the running member has just written.
        is_forced = settings.force_new_cluster and replica.wal.last_index()
        if directory.is_new or is_forced:
            repair.lift_restrictions(files)
        directory.complete()
    except BaseException:
        _close_quietly(partial(close_member, member))
        raise
    return member


def open_replica(
    settings: MemberSettings,
    plugins: PluginFactory,
    shell: Shell,
    storage: MemberStorage,
    *,
    threaded: bool,
    random: Random,
    unix_time: float,
    mode: Mode = MANUAL,
    joining: JoinInfo | None = None,
    external: cache.ExternalStart | None = None,
    on_batch: migrations.OnBatch = migrations.go_on,
    is_force_chosen: bool = False,
    has_log: bool = False,
) -> Replica:
    """Like ``open_member``, but for storage that is simulated or already locked.

    With ``has_log``, a missing log is an error instead of the sign of a new member.
    """
    with ExitStack() as on_error:
        initial, metadata = _initial_identity(settings, joining, unix_time, has_log)
        backend, wal = _open_storage(
            settings,
            plugins,
            storage,
            None if has_log else metadata,
            threaded,
            on_error,
        )
        check = partial(_check_start, settings, mode, backend, wal, initial, external)
        if migrations.is_due(backend):
            from revstore_member.state.migrations.old_rows import read_keyspace

            # A conversion cannot be undone, so a start that is refused must make none.
            check(lambda keyspace: draft_store(read_keyspace(backend, keyspace)))
            if settings.quota_bytes > 0:  # It decides how the engine compresses.
                backend.set_quota(settings.quota_bytes)
            migrations.migrate(backend, on_batch)
        store_options = StoreOptions(
            compaction_batch_limit=settings.compaction_batch_limit,
            compaction_hashes=(
                settings.compaction_hashes or settings.compact_hash_check_s > 0
            ),
            flush_events=settings.flush_events,
            flush_interval_s=settings.flush_interval_s,
            range_tombstones=mode.uses_steps,
        )
        store = Store(backend, store_options)
        check(lambda _: store)
        # After the checks, so that a refused start converts nothing.
        backend.prepare_writes()
        local_id, _ = entries.decode_metadata(wal.recovery().metadata)
        if storage.notes is not None:
            convert_notes(storage.notes, wal, store, local_id, unix_time)
        forcing = Forcing(unix_time, survivor=local_id, is_chosen=is_force_chosen)
        if external is None:
            start, cluster_id = _recover(settings, wal, store, initial, random, forcing)
        else:
            if settings.force_new_cluster and is_force_chosen:
                record_forcing(store, forcing)
            start, cluster_id = cache.recover(settings, wal, store, random, external)
        name, options = settings.consensus.name, dict(settings.consensus.options)
        consensus = plugins.make_consensus(name, start, options)
        started_at = shell.clock.now()

        def wall_now() -> float:
            return unix_time + shell.clock.now() - started_at

        hub, lessor, auth = _open_state(settings, store, shell, random, wall_now)
        parts = Parts(store, wal, consensus, hub, lessor, auth, storage.inbox, mode)
        seed = start.id ^ (int(unix_time * 1000) << 20)
        replica = Replica(settings, parts, shell, start.id, cluster_id, seed, wall_now)
        if settings.quota_bytes > 0:
            backend.set_quota(settings.quota_bytes)
        on_error.pop_all()
        return replica


def _open_storage(
    settings: MemberSettings,
    plugins: PluginFactory,
    storage: MemberStorage,
    new_metadata: bytes | None,
    threaded: bool,
    on_error: ExitStack,
) -> tuple[Backend, Wal]:
    """Open the log and the backend, and check that they fit together.

    The log comes first, because some engines rewrite files when they are opened.
    """
    metadata = new_metadata or entries.encode_metadata(
        IDS_FROM_LOG.member_id, IDS_FROM_LOG.cluster_id
    )
    name, options = settings.wal.name, dict(settings.wal.options)
    wal = plugins.make_wal(name, storage.wal, metadata, threaded, options)
    on_error.callback(_close_quietly, wal.close)
    if new_metadata is None and wal.recovery().metadata == metadata:
        raise _LostLogError(damaged(storage.wal, "has lost its log files"))
    name, options = settings.backend.name, dict(settings.backend.options)
    backend = plugins.make_backend(name, storage.backend, tables.KEYSPACES, options)
    on_error.callback(_close_quietly, backend.close)
    finish_install(backend, wal, storage.inbox)
    applied = read_applied_index(backend)
    if not cache.is_cache(wal.recovery().metadata):
        check_log_range(storage, applied, wal.first_index(), wal.last_index())
    return backend, wal


def _initial_identity(
    settings: MemberSettings, joining: JoinInfo | None, unix_time: float, has_log: bool
) -> tuple[Members, bytes]:
    """Return the initial members and the metadata to use if the log is new."""
    initial: Members = []
    local_id, cluster_id, _ = joining or IDS_FROM_LOG
    if joining is None and settings.initial_cluster_state != "existing":
        # As in etcd, the flags need not fit each other once the member has a log.
        initial = _listed_members(settings) if has_log else initial_members(settings)
        local_id = 0 if has_log else initial_member_id(settings, initial)
        cluster_id = ids.cluster_id(member.ID for member in initial)
    log_id = ids.log_id(
        local_id, unix_time, replacement=isinstance(joining, RejoinInfo)
    )
    return initial, entries.encode_metadata(local_id, cluster_id, log_id)


def _check_start(
    settings: MemberSettings,
    mode: Mode,
    backend: Backend,
    wal: Wal,
    initial: Members,
    external: cache.ExternalStart | None,
    store_with: Callable[[str], Store],
) -> None:
    """Refuse data that does not fit the settings. Nothing is changed.

    ``store_with`` returns the store, or a stand-in that has a system keyspace.
    """
    applied = read_applied_index(backend)
    if external is None:
        cluster = ClusterState(store_with(tables.CLUSTER))
        _check_member(settings, wal, cluster, applied, initial)
    else:
        has_kept_data = bool(applied) and backend.capabilities.persistent
        cache.check(settings, wal, has_kept_data, external)
    if size := migrations.size_that_outgrew(backend, settings.quota_bytes):
        _check_quota(settings, mode, size, Alarms(store_with(tables.ALARM)))


def _check_quota(
    settings: MemberSettings, mode: Mode, size: int, alarms: Alarms
) -> None:
    """Keep the upgrade of one member from making its whole cluster read-only."""
    problem = (
        f"the data in {settings.data_dir} takes {size:,} bytes, which exceeds the quota "
        f"of {settings.quota_bytes:,}; earlier releases counted too little of it"
    )
    if not mode.raises_space_alarm:
        LOG.warn(f"{problem}. To write again, raise quota_bytes, or compact the store")
    elif not alarms.members(rpc_pb2.NOSPACE):  # Else it must start, to be compacted.
        raise ConfigError(
            f"{problem}. Raise --quota-backend-bytes well above that size, or this "
            "member's next write would make the whole cluster read-only"
        )


def _check_member(
    settings: MemberSettings,
    wal: Wal,
    cluster: ClusterState,
    applied: int,
    initial: Members,
) -> None:
    """Check invariant 4. Raises: ConfigError, OutdatedError."""
    metadata = wal.recovery().metadata
    cache.check_not_cache(settings, metadata)
    local_id, _ = entries.decode_metadata(metadata)
    if not local_id:
        raise ConfigError(
            f"data directory {settings.data_dir} was only partly created; "
            "remove it and start again"
        )
    log_id = entries.decode_log_id(metadata)
    is_partial = is_rebuilding(cluster, local_id, log_id)
    if settings.force_new_cluster:
        if is_partial and not has_published(wal, applied, log_id):
            raise ConfigError(
                f"the member in {settings.data_dir} has not finished its repair, so "
                "its data is incomplete; use --force-new-cluster on another member"
            )
    elif cluster.is_outdated():
        raise OutdatedError(f"data directory {settings.data_dir} is outdated")
    # Neither the flags nor a partly rebuilt member list need have this member's ID.
    if not is_partial:
        _check_owner(settings, local_id, initial, cluster)


def _recover(
    settings: MemberSettings,
    wal: Wal,
    store: Store,
    initial: Members,
    random: Random,
    forcing: Forcing,
) -> tuple[ConsensusStart, int]:
    """Bootstrap or force the log; return the consensus state and the cluster ID."""
    recovery = wal.recovery()
    local_id, cluster_id = entries.decode_metadata(recovery.metadata)
    hard_state = recovery.hard_state
    log_id = entries.decode_log_id(recovery.metadata)
    is_empty = wal.last_index() == 0 and store.applied_index == 0
    is_partial = is_rebuilding(ClusterState(store), local_id, log_id)
    if initial and is_empty and not is_partial:
        changes = [add_voter(member) for member in initial]
        hard_state = append_changes(wal, changes, BOOTSTRAP_TERM, vote=0)
    if settings.force_new_cluster and wal.last_index():
        hard_state = force_new_cluster(wal, store, settings.peer_urls, forcing)
        # No peers are left to rely on entries that we acknowledged and then lost.
        ClusterState(store).set_outdated(False)
    if recovery.truncated_bytes:
        LOG.warn("discarded a torn write", bytes=recovery.truncated_bytes)
    election_ticks = round(settings.election_timeout_s / settings.heartbeat_s)
    start = ConsensusStart(
        id=local_id,
        hard_state=hard_state,
        conf_state=ClusterState(store).conf_state() or ConfState(),
        applied=store.applied_index,
        log=wal,
        random=random,
        election_ticks=max(2, election_ticks),
        log_id=log_id,
    )
    return start, cluster_id


def _open_state(
    settings: MemberSettings,
    store: Store,
    shell: Shell,
    random: Random,
    wall_now: Callable[[], float],
) -> tuple[WatchHub, Lessor, AuthStore]:
    lessor = Lessor(
        store,
        shell.clock,
        min_ttl_s=_min_ttl_s(settings),
        random=random,
        checkpoints=settings.lease_checkpoints,
        gap_max_s=outage_min_s(settings),
    )
    watch_options = WatchOptions(
        notify_interval_s=settings.progress_notify_s,
        fragment_bytes=settings.max_request_bytes + 512 * 1024,
    )
    hub = WatchHub(store, shell.clock, watch_options, random=random)
    auth = AuthStore(
        store,
        clock=shell.clock,
        random=random,
        token_ttl_s=settings.auth_token_ttl_s,
        bcrypt_cost=settings.bcrypt_cost,
        auth_token=settings.auth_token,
        certificate_users=settings.certificate_users,
        wall_now=wall_now,
    )
    return hub, lessor, auth


def _min_ttl_s(settings: MemberSettings) -> int:
    """Return 1.5 election timeouts, rounded as in etcd: down to ticks, up to seconds."""
    heartbeat_us = round(settings.heartbeat_s * 1e6)
    election_ticks = round(settings.election_timeout_s * 1e6) // heartbeat_us
    return ceil(3 * election_ticks // 2 * heartbeat_us / 1e6)


def initial_members(settings: MemberSettings) -> list[membership_pb2.Member]:
    """Return a new cluster's members. Raises: ConfigError."""
    cluster = dict(settings.initial_cluster) or {settings.name: settings.peer_urls}
    local_urls = cluster.get(settings.name)
    if local_urls is None:
        raise ConfigError(
            f"--initial-cluster does not contain this member {settings.name!r}; it "
            f"lists {', '.join(sorted(cluster))}"
        )
    if local_urls == settings.peer_urls:
        return _listed_members(settings)
    from revstore.common.urls import same_urls  # An embedded store needs no resolver.

    if not same_urls(local_urls, settings.peer_urls):
        raise ConfigError(
            f"--initial-cluster has {settings.name}={','.join(local_urls)} but "
            f"--initial-advertise-peer-urls is {','.join(settings.peer_urls)}; "
            "they must match"
        )
    return _listed_members(settings)


def _listed_members(settings: MemberSettings) -> list[membership_pb2.Member]:
    cluster = dict(settings.initial_cluster) or {settings.name: settings.peer_urls}
    members = [
        membership_pb2.Member(
            ID=ids.member_id(urls, settings.cluster_token),
            raft_attributes=membership_pb2.RaftAttributes(peer_urls=sorted(urls)),
            member_attributes=membership_pb2.Attributes(name=name),
        )
        for name, urls in cluster.items()
    ]
    return sorted(members, key=lambda member: member.ID)


def initial_member_id(settings: MemberSettings, members: Members) -> int:
    """Return the ID of the initial member with the configured name."""
    by_name = {member.member_attributes.name: member.ID for member in members}
    return by_name[settings.name]


def _check_owner(
    settings: MemberSettings, local_id: int, initial: Members, cluster: ClusterState
) -> None:
    """Check that the data is this member's. Raises: ConfigError."""
    urls = set(settings.peer_urls)
    if urls == {DEFAULT_PEER_URL} and len(settings.initial_cluster) < 2:
        return  # Without the flags, the default URL says nothing about this member.
    # As in etcd, --initial-cluster is ignored once a membership is stored. Until then,
    # it has the real IDs only if the member was created with this list and token.
    has_real_ids = any(local_id == member.ID for member in initial)
    for member in cluster.members() or (initial if has_real_ids else ()):
        if local_id != member.ID and urls.intersection(
            member.raft_attributes.peer_urls
        ):
            raise ConfigError(
                f"data directory {settings.data_dir} belongs to member {local_id:x}, "
                f"but {', '.join(sorted(urls))} belongs to member {member.ID:x}; "
                "start each member with its own directory"
            )


def check_log_range(
    storage: MemberStorage, applied: int, first: int, last: int
) -> None:
    """Check invariants 1 and 2. Raises: CorruptionError."""
    if applied > last:
        raise damaged(
            storage.wal,
            f"ends at entry {last}, but the backend has applied entry {applied}: the log "
            "is incomplete",
        )
    if first > applied + 1:
        raise damaged(
            storage.backend,
            f"needs log entry {applied + 1}, but the write-ahead log begins at {first}: "
            "the backend is incomplete",
        )


def read_applied_index(backend: Backend) -> int:
    """Return the applied index of a backend in any data format, without changing it."""
    with backend.snapshot() as snapshot:
        row = snapshot.get(tables.META, STATE_KEY)
    return 0 if row is None else decode_state(row).applied_index


def _attributes(replica: Replica) -> membership_pb2.Attributes:
    settings = replica.settings
    return membership_pb2.Attributes(
        name=settings.name, client_urls=settings.client_urls, log_id=replica.log_id
    )


def is_announced(replica: Replica) -> bool:
    """Return whether the member list has this member's current attributes."""
    member = replica.cluster.member(replica.member_id)
    return member is not None and member.member_attributes == _attributes(replica)


def announce(
    replica: Replica,
    done: Callable[[], None],
    rules: Announcement.Rules = Announcement.UNCHANGED,
) -> None:
    """Publish this member's name, client URLs and log ID, if they or the rules change.

    ``done`` is called exactly once, even on failure. If the member turns out to have
    lost its data, it is stopped.
    """
    try:
        check_log_not_lost(replica.cluster, replica.member_id, replica.log_id)
    except OutdatedError as exc:
        replica.fail(exc)
        done()
        return
    is_current = is_announced(replica) and rules == Announcement.UNCHANGED
    if replica.cluster.member(replica.member_id) is None or is_current:
        done()
        return
    request = Announcement(
        member_ID=replica.member_id, member_attributes=_attributes(replica), rules=rules
    )

    def on_result(result: ApplyResult | Exception) -> None:
        if isinstance(result, Exception):
            LOG.warn("failed to publish member attributes", error=f"{result}")
        done()

    replica.proposer.propose_internal(Tag.CLUSTER_MEMBER_ATTR_SET, request, on_result)


def close_member(member: OpenMember) -> None:
    """Stop the replica, make its data durable, and close it.

    If the replica has failed, nothing is written and further errors are suppressed,
    since ``Replica.failure`` already holds the cause.

    Raises:
        StorageError: the last flush or sync failed. Everything is closed anyway.
    """
    replica, directory = member
    # If an external log has lost entries, this directory may be their only copy.
    failed = not isinstance(replica.failure, LostEntriesError | None)
    if isinstance(replica.failure, OutdatedError):
        # The disk is healthy, so mark the data as stale; that way the next startup
        # fails without contacting other members.
        replica.cluster.set_outdated(True)
        failed = False
    replica.stop()
    with ExitStack() as closing:
        closing.callback(directory.close)
        for close in (replica.backend.close, replica.wal.close, replica.store.close):
            closing.callback(partial(_close_quietly, close) if failed else close)
        closing.callback(replica.listeners.close)
        if not failed:
            replica.flusher.flush_at_close()


def _close_quietly(close: Callable[[], None]) -> None:
    with suppress(StorageError):
        close()
