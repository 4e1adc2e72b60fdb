"""Recovers a member's log and backend, and builds its replica from them."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from importlib import import_module
from math import ceil
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Protocol

from revstore.common import logs
from revstore.common.damage import damaged
from revstore.errors import CorruptionError, StorageError
from revstore.interfaces.backend import Backend
from revstore.interfaces.consensus import (
    Consensus,
    ConsensusStart,
)
from revstore.interfaces.recoveries import ForcedRecovery
from revstore.interfaces.wal import Wal
from revstore.types import ConfState
from revstore_member.replica.assembly import Parts
from revstore_member.replica.damage.log_ids import is_rebuilding
from revstore_member.replica.external import cache
from revstore_member.replica.mode import MANUAL, Mode
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving.leases import outage_min_s
from revstore_member.replica.settings import MemberSettings, PluginChoice
from revstore_member.replica.shell_interface import Shell
from revstore_member.replica.space.volumes import Volumes
from revstore_member.replica.startup.checks import (
    MemberStorage,
    check_log_range,
    check_start,
    explaining_lock,
    in_use_error,
    is_used_backend,
    is_used_log,
    read_applied_index,
)
from revstore_member.replica.startup.conf_entries import (
    add_voter,
    append_changes,
    draft_store,
    force_new_cluster,
    record_forced_recovery,
)
from revstore_member.replica.startup.old_notes import convert_notes
from revstore_member.replica.startup.start import (
    IDS_FROM_LOG,
    Members,
    Start,
    initial_identity,
)
from revstore_member.replica.storage.snapshots import finish_install
from revstore_member.state import migrations
from revstore_member.state.apply import entries
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.auth.store import AuthStore
from revstore_member.state.lease.lessor import Lessor
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.store import Store
from revstore_member.state.watch.hub import WatchHub
from revstore_member.state.watch.options import WatchOptions

if TYPE_CHECKING:
    from revstore.interfaces.layer import Layer
    from revstore.interfaces.policy import Policy
    from revstore_member.layers.stack import Layers

LOG = logs.get(__name__)

BOOTSTRAP_TERM = 1


class LostLogError(CorruptionError):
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

    def make_policy(
        self, name: str, options: Mapping[str, Any] | None = None
    ) -> Policy: ...
    def make_layer(
        self, name: str, options: Mapping[str, Any] | None = None
    ) -> Layer: ...


def make_layers(
    plugins: PluginFactory, choices: Sequence[PluginChoice]
) -> Layers | None:
    """Return the layers, or None if there are none. Raises: ConfigError, PluginError."""
    if not choices:
        return None
    # A running member must not import; see ``preload``.
    import_module("revstore_member.layers.files")
    from revstore_member.layers.stack import Layers

    return Layers({c.name: plugins.make_layer(c.name, c.options) for c in choices})


def open_backend(
    plugins: PluginFactory, choice: PluginChoice, path: Path, layers: Layer | None
) -> Backend:
    """Open a backend for a store's rows. Raises: see ``PluginManager``."""
    options = dict(choice.options)
    backend = plugins.make_backend(choice.name, path, tables.KEYSPACES, options)
    if layers is None:
        return backend
    from revstore_member.layers.backend import LayeredBackend

    return LayeredBackend(backend, layers)


def open_wal(
    plugins: PluginFactory,
    choice: PluginChoice,
    path: Path,
    layers: Layer | None,
    metadata: bytes = b"",
    *,
    threaded: bool = False,
) -> Wal:
    """Open a log; ``metadata`` is for a new one. Raises: see ``PluginManager``."""
    wal = plugins.make_wal(choice.name, path, metadata, threaded, dict(choice.options))
    if layers is None:
        return wal
    from revstore_member.layers.log import LayeredWal

    return LayeredWal(wal, layers)


def open_replica(
    settings: MemberSettings,
    plugins: PluginFactory,
    shell: Shell,
    storage: MemberStorage,
    start: Start,
    *,
    threaded: bool,
    mode: Mode = MANUAL,
    volumes: Volumes | None = None,
) -> Replica:
    """Like ``open_member``, but for storage that is simulated or already locked."""
    unix_time = start.unix_time
    random = start.random
    external = start.external
    with ExitStack() as on_error:
        policies = _make_policies(settings, plugins, on_error)
        initial, metadata = initial_identity(settings, start, storage.has_log)
        backend, wal = _open_storage(
            settings,
            plugins,
            storage,
            None if storage.has_log else metadata,
            len(initial),
            threaded,
            on_error,
        )
        check = partial(check_start, settings, mode, backend, wal, initial, external)
        if migrations.is_due(backend):
            from revstore_member.state.migrations.old_rows import read_keyspace

            # A conversion cannot be undone, so a start that is refused must make none.
            check(lambda keyspace: draft_store(read_keyspace(backend, keyspace)))
            if settings.quota_bytes > 0:  # It decides how the engine compresses.
                backend.set_quota(settings.quota_bytes)
            migrations.migrate(backend, start.on_batch)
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
        if settings.quota_bytes > 0 or settings.when_full == "compact":
            store.backend.complete_ledger(start.on_batch)
        store.renew_snapshot()
        local_id, _ = entries.decode_metadata(wal.recovery().metadata)
        if storage.notes is not None:
            convert_notes(storage.notes, wal, store, local_id, unix_time)
        forced = ForcedRecovery(
            unix_time, survivor=local_id, is_chosen=start.is_force_chosen
        )
        if external is None:
            state, cluster_id = _recover(settings, wal, store, initial, random, forced)
        else:
            if settings.force_new_cluster and start.is_force_chosen:
                record_forced_recovery(store, forced)
            state, cluster_id = cache.recover(settings, wal, store, random, external)
        name, options = settings.consensus.name, dict(settings.consensus.options)
        consensus = plugins.make_consensus(name, state, options)
        started_at = shell.clock.now()

        def wall_now() -> float:
            return unix_time + shell.clock.now() - started_at

        hub, lessor, auth = _open_state(settings, store, shell, random, wall_now)
        parts = Parts(
            store,
            wal,
            consensus,
            hub,
            lessor,
            auth,
            storage.inbox,
            mode,
            volumes,
            storage.notes,
            storage.layers,
        )
        seed = state.id ^ (int(unix_time * 1000) << 20)
        replica = Replica(settings, parts, shell, state.id, cluster_id, seed, wall_now)
        if settings.quota_bytes > 0:
            backend.set_quota(settings.quota_bytes)
        replica.start_policies(policies)
        on_error.pop_all()
        return replica


def _make_policies(
    settings: MemberSettings, plugins: PluginFactory, on_error: ExitStack
) -> dict[str, Policy]:
    policies = {}
    for choice in settings.policies:
        policies[choice.name] = plugins.make_policy(choice.name, dict(choice.options))
        on_error.callback(policies[choice.name].close)
    return policies


def _open_storage(
    settings: MemberSettings,
    plugins: PluginFactory,
    storage: MemberStorage,
    new_metadata: bytes | None,
    founding_entries: int,
    threaded: bool,
    on_error: ExitStack,
) -> tuple[Backend, Wal]:
    """Open the log and the backend, and check that they fit together.

    The log comes first, because some engines rewrite files when they are opened.
    """
    metadata = new_metadata or entries.encode_metadata(
        IDS_FROM_LOG.member_id, IDS_FROM_LOG.cluster_id
    )
    layers = storage.layers
    name = settings.wal.name
    with explaining_lock(storage, "wal", name):
        wal = open_wal(
            plugins, settings.wal, storage.wal, layers, metadata, threaded=threaded
        )
    on_error.callback(close_quietly, wal.close)
    if storage.is_new and is_used_log(wal, metadata, founding_entries):
        raise in_use_error("wal", name)
    if new_metadata is None and wal.recovery().metadata == metadata:
        raise LostLogError(damaged(storage.wal, "has lost its log files"))
    name = settings.backend.name
    with explaining_lock(storage, "backend", name):
        backend = open_backend(plugins, settings.backend, storage.backend, layers)
    on_error.callback(close_quietly, backend.close)
    if storage.is_new and is_used_backend(backend):
        raise in_use_error("backend", name)
    finish_install(backend, wal, storage.inbox)
    applied = read_applied_index(backend)
    if not cache.is_cache(wal.recovery().metadata):
        check_log_range(storage, applied, wal.first_index(), wal.last_index())
    return backend, wal


def _recover(
    settings: MemberSettings,
    wal: Wal,
    store: Store,
    initial: Members,
    random: Random,
    forced: ForcedRecovery,
) -> tuple[ConsensusStart, int]:
    """Bootstrap or force the log; return the consensus state and the cluster ID."""
    recovery = wal.recovery()
    local_id, cluster_id = entries.decode_metadata(recovery.metadata)
    hard_state = recovery.hard_state
    log_id = entries.decode_log_id(recovery.metadata)
    is_empty = wal.last_index() == 0 and store.applied_index == 0
    is_partial = is_rebuilding(ClusterState(store), local_id, log_id)
    if initial and is_empty and not is_partial:
        # As in etcd, a new log starts with one entry per initial member, so the log
        # alone defines the membership.
        changes = [add_voter(member) for member in initial]
        hard_state = append_changes(wal, changes, BOOTSTRAP_TERM, vote=0)
    if settings.force_new_cluster and wal.last_index():
        hard_state = force_new_cluster(wal, store, settings.peer_urls, forced)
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


def close_quietly(close: Callable[[], None]) -> None:
    """Close something after a failure, whose error matters more than a second one."""
    with suppress(StorageError):
        close()
