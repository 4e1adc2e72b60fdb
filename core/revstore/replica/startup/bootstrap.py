"""Opens a member: locks its data directory, recovers the log and backend, and creates
the replica.

Invariants:

1. The log must contain all entries that the backend has applied. Otherwise, it has lost
   acknowledged entries.
2. The log must contain all entries after the backend's applied index. Otherwise, it
   cannot be replayed. If invariant 1 or 2 is violated, nothing is changed, and the
   error explains what to do.
3. The log of a new cluster starts with one membership entry per initial member, as in
   etcd, so the log alone defines the membership.
4. A member rejects another member's data, and data known to be missing entries it
   acknowledged.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, NamedTuple, Protocol

from revstore.common import logs
from revstore.errors import ConfigError, CorruptionError, OutdatedError, StorageError
from revstore.interfaces.backend import Backend
from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeType,
    Consensus,
    ConsensusStart,
)
from revstore.interfaces.wal import Wal
from revstore.plugin.manager import PluginManager
from revstore.proto import membership_pb2
from revstore.replica import ids
from revstore.replica.lost_log import check_own_log
from revstore.replica.replica import Replica
from revstore.replica.settings import MemberSettings
from revstore.replica.shell import Shell
from revstore.replica.snapshot_inbox import FileInbox, Inbox
from revstore.replica.snapshots import finish_install
from revstore.replica.startup.datadir import DataDir
from revstore.replica.startup.force_new import force_new_cluster
from revstore.replica.view import Parts
from revstore.requests import Tag
from revstore.state.apply import entries
from revstore.state.apply.cluster import Cluster, encode_conf_change, member_context
from revstore.state.auth.store import AuthStore
from revstore.state.lease.lessor import Lessor
from revstore.state.mvcc import tables
from revstore.state.mvcc.options import StoreOptions
from revstore.state.mvcc.store import Store
from revstore.state.watch.hub import WatchHub, WatchOptions
from revstore.types import ApplyResult, ConfState, Entry, HardState

LOG = logs.get(__name__)

BOOTSTRAP_TERM = 1


class Member(NamedTuple):
    """An open member. Close it with ``close_member``."""

    replica: Replica
    directory: DataDir


class JoinInfo(NamedTuple):
    """The ids of a member that was added to a running cluster.

    Its log starts empty, because it receives all entries from the leader.
    """

    member_id: int
    cluster_id: int


IDS_FROM_LOG = JoinInfo(0, 0)
"""Used if the member has joined before: the real ids are in its log. If the log
contains these zeros, the first start was interrupted."""


class MemberStorage(NamedTuple):
    """The locations of a member's data."""

    backend: Path
    wal: Path
    inbox: Inbox


class PluginFactory(Protocol):
    """Creates the plugins of a member. ``PluginManager`` implements it, and so do
    tests."""

    def make_backend(
        self,
        name: str,
        directory: Path,
        keyspaces: Sequence[str],
        options: Mapping[str, Any] | None = None,
    ) -> Backend:
        """See ``PluginManager``."""
        ...

    def make_wal(
        self,
        name: str,
        directory: Path,
        metadata: bytes,
        threaded: bool,
        options: Mapping[str, Any] | None = None,
    ) -> Wal:
        """See ``PluginManager``."""
        ...

    def make_consensus(
        self,
        name: str,
        start: ConsensusStart,
        options: Mapping[str, Any] | None = None,
    ) -> Consensus:
        """See ``PluginManager``."""
        ...


def open_member(
    settings: MemberSettings,
    plugins: PluginManager,
    shell: Shell,
    *,
    threaded: bool,
    random: Random,
    unix_time: float,
    joining: JoinInfo | None = None,
) -> Member:
    """Open a member's data and create its replica, which the shell must pump.

    If this fails, a new data directory is removed. With ``threaded``, the log has its
    own thread. ``unix_time`` is used only for ids.

    Raises:
        ConfigError: the settings do not match the directory.
        PluginError: a plugin cannot be used.
        StorageError: the directory is locked, damaged or unreadable.
    """
    directory = DataDir(
        settings.data_dir, settings.wal_dir, settings.backend.name, settings.wal.name
    )
    try:
        storage = MemberStorage(
            directory.backend_path,
            directory.wal_path,
            FileInbox(directory.path / "member" / "snapshot.in"),
        )
        replica = open_replica(
            settings,
            plugins,
            shell,
            storage,
            threaded=threaded,
            random=random,
            unix_time=unix_time,
            joining=joining,
        )
    except BaseException:
        directory.close()
        raise
    member = Member(replica, directory)
    try:
        directory.complete()
    except BaseException:
        _suppressing(partial(close_member, member))()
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
    joining: JoinInfo | None = None,
) -> Replica:
    """Open a replica whose storage is already locked, or simulated.

    Raises: the same errors as ``open_member``.
    """
    closers: list[Callable[[], None]] = []
    try:
        backend = plugins.make_backend(
            settings.backend.name,
            storage.backend,
            tables.KEYSPACES,
            dict(settings.backend.options),
        )
        closers.append(backend.close)
        initial: list[membership_pb2.Member] = []
        if joining is None and settings.initial_cluster_state == "existing":
            joining = IDS_FROM_LOG
        elif joining is None:
            initial = initial_members(settings)
            own_id = initial_member_id(settings, initial)
            joining = JoinInfo(own_id, ids.cluster_id(member.ID for member in initial))
        wal = plugins.make_wal(
            settings.wal.name,
            storage.wal,
            entries.encode_metadata(
                joining.member_id,
                joining.cluster_id,
                ids.log_id(joining.member_id, unix_time),
            ),
            threaded,
            dict(settings.wal.options),
        )
        closers.append(wal.close)
        finish_install(backend, wal, storage.inbox)
        store = Store(
            backend,
            StoreOptions(
                compaction_batch_limit=settings.compaction_batch_limit,
                flush_events=settings.flush_events,
                flush_interval_s=settings.flush_interval_s,
            ),
        )
        return _replica_of(
            settings,
            plugins,
            shell,
            random,
            unix_time,
            backend,
            wal,
            store,
            storage.inbox,
            initial,
        )
    except BaseException:
        for close in reversed(closers):
            _suppressing(close)()
        raise


def _replica_of(
    settings: MemberSettings,
    plugins: PluginFactory,
    shell: Shell,
    random: Random,
    unix_time: float,
    backend: Backend,
    wal: Wal,
    store: Store,
    inbox: Inbox,
    initial: list[membership_pb2.Member],
) -> Replica:
    recovery = wal.recovery()
    own_id, cluster_id = entries.decode_metadata(recovery.metadata)
    if not own_id:
        raise ConfigError(
            f"the creation of data directory {settings.data_dir} was interrupted; "
            "remove it and start again"
        )
    hard_state = recovery.hard_state
    if initial and wal.last_index() == 0 and store.applied_index == 0:
        hard_state = _bootstrap(wal, initial)
    _check_log_range(settings.data_dir, wal, store)
    log_id = entries.log_id_of(recovery.metadata)
    _check_owner(settings, own_id, initial, store)
    if settings.force_new_cluster and wal.last_index():
        hard_state = force_new_cluster(wal, store, own_id, settings.peer_urls)
        # No other member relies on entries that this one has acknowledged and lost.
        Cluster(store).set_outdated(False)
    if recovery.truncated_bytes:
        LOG.warn("interrupted write removed", bytes=recovery.truncated_bytes)
    start = ConsensusStart(
        id=own_id,
        hard_state=hard_state,
        conf_state=Cluster(store).conf_state() or ConfState(),
        applied=store.applied_index,
        log=wal,
        random=random,
        election_ticks=_election_ticks(settings),
        log_id=log_id,
    )
    choice = settings.consensus
    consensus = plugins.make_consensus(choice.name, start, dict(choice.options))
    started_at = shell.clock.now()
    lessor = _make_lessor(settings, store, shell, random)
    watch_options = WatchOptions(
        notify_interval_s=settings.progress_notify_s,
        fragment_bytes=settings.max_request_bytes + 512 * 1024,
    )
    hub = WatchHub(store, shell.clock, watch_options, random=random)

    def wall_now() -> float:
        return unix_time + shell.clock.now() - started_at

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
    seed = own_id ^ (int(unix_time * 1000) << 20)
    parts = Parts(backend, store, wal, consensus, hub, lessor, auth, inbox)
    replica = Replica(settings, parts, shell, own_id, cluster_id, seed, wall_now)
    replica.log_id = log_id
    return replica


def _make_lessor(
    settings: MemberSettings, store: Store, shell: Shell, random: Random
) -> Lessor:
    # 1.5 election timeouts, rounded up, as in etcd.
    min_ttl = -(-3 * settings.election_timeout_s // 2)
    return Lessor(
        store,
        shell.clock,
        min_ttl_s=int(min_ttl),
        random=random,
        checkpoints=settings.lease_checkpoints,
    )


def initial_members(settings: MemberSettings) -> list[membership_pb2.Member]:
    """Return the initial members of a new cluster.

    Raises:
        ConfigError: the member's own name is missing, or its URLs differ.
    """
    cluster = dict(settings.initial_cluster) or {settings.name: settings.peer_urls}
    own_urls = cluster.get(settings.name)
    if own_urls is None:
        raise ConfigError(
            f"--initial-cluster does not contain this member {settings.name!r}; it "
            f"names {', '.join(sorted(cluster))}"
        )
    if sorted(own_urls) != sorted(settings.peer_urls):
        raise ConfigError(
            f"--initial-cluster has {settings.name}={','.join(own_urls)} but "
            f"--initial-advertise-peer-urls is {','.join(settings.peer_urls)}; "
            "make them equal"
        )
    members = [
        membership_pb2.Member(
            ID=ids.member_id(urls, settings.cluster_token),
            raft_attributes=membership_pb2.RaftAttributes(peer_urls=sorted(urls)),
            member_attributes=membership_pb2.Attributes(name=name),
        )
        for name, urls in cluster.items()
    ]
    return sorted(members, key=lambda member: member.ID)


def initial_member_id(
    settings: MemberSettings, members: Sequence[membership_pb2.Member]
) -> int:
    """Return the id of the initial member with the configured name."""
    return next(
        member.ID
        for member in members
        if member.member_attributes.name == settings.name
    )


def _bootstrap(wal: Wal, initial: list[membership_pb2.Member]) -> HardState:
    """Write the membership entries of a new cluster (invariant 3)."""
    batch: list[Entry] = []
    for index, member in enumerate(initial, start=1):
        step = ConfChangeSingle(ConfChangeType.ADD_NODE, member.ID)
        kind, data = encode_conf_change(
            ConfChange((step,), context=member_context(member))
        )
        batch.append(Entry(BOOTSTRAP_TERM, index, data, kind))
    hard_state = HardState(term=BOOTSTRAP_TERM, vote=0, commit=len(batch))
    wal.append(hard_state, batch)
    wal.sync()
    return hard_state


def _check_owner(
    settings: MemberSettings,
    own_id: int,
    initial: Sequence[membership_pb2.Member],
    store: Store,
) -> None:
    """Check invariant 4. Raises: ConfigError, OutdatedError."""
    cluster = Cluster(store)
    if cluster.is_outdated() and not settings.force_new_cluster:
        raise OutdatedError(f"data directory {settings.data_dir} is outdated")
    urls = set(settings.peer_urls)
    # As in etcd, --initial-cluster is ignored once there are members. The id of a
    # member that joined later cannot be computed from its URLs.
    for member in cluster.members() or initial:
        if own_id != member.ID and urls.intersection(member.raft_attributes.peer_urls):
            raise ConfigError(
                f"data directory {settings.data_dir} belongs to member {own_id:x}, "
                f"but {', '.join(sorted(urls))} belongs to member {member.ID:x}; "
                "start each member with its own directory"
            )


def _check_log_range(path: Path, wal: Wal, store: Store) -> None:
    """Check invariants 1 and 2."""
    applied, first, last = store.applied_index, wal.first_index(), wal.last_index()
    if applied > last:
        raise CorruptionError(
            f"data directory {path}: the backend has applied entry {applied} but the "
            f"write-ahead log ends at {last}; the log is incomplete - restore it, or "
            "start from a snapshot"
        )
    if first > applied + 1:
        raise CorruptionError(
            f"data directory {path}: the backend needs log entry {applied + 1} but the "
            f"write-ahead log begins at {first}; the backend is incomplete - restore "
            "it, or start from a snapshot"
        )


def _election_ticks(settings: MemberSettings) -> int:
    return max(2, round(settings.election_timeout_s / settings.heartbeat_s))


def _attributes(replica: Replica) -> membership_pb2.Attributes:
    """Return the attributes that this member publishes."""
    settings = replica.settings
    return membership_pb2.Attributes(
        name=settings.name, client_urls=settings.client_urls, log_id=replica.log_id
    )


def is_announced(replica: Replica) -> bool:
    """Return whether the member list has this member's current attributes."""
    member = replica.cluster.member(replica.member_id)
    return member is not None and member.member_attributes == _attributes(replica)


def announce(replica: Replica, done: Callable[[], None]) -> None:
    """Publish this member's name, client URLs and log id if they have changed.

    ``done`` is called once, whether that succeeds or not. A member that has lost its
    data stops.
    """
    try:
        check_own_log(replica.cluster, replica.member_id, replica.log_id)
    except OutdatedError as exc:
        replica.fail(exc)
        done()
        return
    if replica.cluster.member(replica.member_id) is None or is_announced(replica):
        done()
        return
    request = membership_pb2.ClusterMemberAttrSetRequest(
        member_ID=replica.member_id, member_attributes=_attributes(replica)
    )

    def on_result(result: ApplyResult | Exception) -> None:
        if isinstance(result, Exception):
            LOG.warn("cannot publish the attributes of this member", error=f"{result}")
        done()

    replica.proposer.propose_internal(Tag.CLUSTER_MEMBER_ATTR_SET, request, on_result)


def close_member(member: Member) -> None:
    """Stop the replica, make its data durable, and close it.

    After a failure, nothing is written, and errors while closing are suppressed,
    because ``Replica.failure`` already has the cause.

    Raises:
        StorageError: the last flush or sync failed. Everything is closed anyway.
    """
    replica, directory = member
    failed = replica.failure is not None
    if isinstance(replica.failure, OutdatedError):
        # The disk is healthy, so mark the data as stale; that way the next startup
        # fails without contacting other members.
        replica.cluster.set_outdated(True)
        failed = False
    replica.stop()
    with ExitStack() as closing:
        closing.callback(directory.close)
        for close in (replica.backend.close, replica.wal.close, replica.store.close):
            closing.callback(_suppressing(close) if failed else close)
        if not failed:
            replica.flusher.flush_at_close()


def _suppressing(close: Callable[[], None]) -> Callable[[], None]:
    def closed() -> None:
        with suppress(StorageError):
            close()

    return closed
