"""Loads a database with etcd's schema into an empty backend.

The caller must flush the resulting store. Every function raises CorruptionError if the
database is corrupt, and StorageError if I/O fails. ``scratch`` is a directory for
temporary files; see ``LogLoader``.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec
from google.protobuf.message import DecodeError

from revstore.errors import CorruptionError, FormatError
from revstore.interfaces.backend import Backend, Pair
from revstore.interfaces.consensus import ConfChange, ConfChangeSingle, ConfChangeType
from revstore.proto import membership_pb2, rpc_pb2
from revstore.proto.auth_pb2 import Role, User
from revstore.proto.lease_pb2 import Lease
from revstore.types import ConfState
from revstore_member.backup import schema
from revstore_member.backup.file import Database, Progress, no_progress
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.apply.cluster import ClusterState, parse_member_context
from revstore_member.state.auth.state import AuthState
from revstore_member.state.mvcc.bulk.batches import RowBatch
from revstore_member.state.mvcc.bulk.log_loader import LogLoader
from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.rows.meta_row import StoreState
from revstore_member.state.mvcc.rows.recoveries_row import decode_recoveries
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import (
    LEASE,
    lease_key_prefix,
    log_key,
    split_log_key,
)

_FLUSH_ROWS = 50_000


def read_state(database: Database) -> StoreState:
    """Read the ``meta`` bucket. Raises FormatError for an unsupported etcd version.

    The current revision is not included; it comes from the last history row.
    """
    if schema.KEY not in database.buckets or schema.META not in database.buckets:
        raise CorruptionError(
            "this is a bbolt database, but not from etcd v3: its buckets are "
            f"{[name.decode(errors='replace') for name in database.buckets]}"
        )
    meta = dict(_rows(database, schema.META))
    version = meta.get(schema.STORAGE_VERSION, b"3.5").decode(errors="replace")
    if not version.startswith("3."):
        raise FormatError(f"the database uses etcd schema {version}, not 3.x")
    finished = _main_revision(meta.get(schema.FINISHED))
    compacted = max(_main_revision(meta.get(schema.SCHEDULED)), finished)
    return StoreState(
        applied_index=int.from_bytes(meta.get(schema.INDEX, b""), "big"),
        applied_term=int.from_bytes(meta.get(schema.TERM, b""), "big"),
        compact_revision=compacted,
        finished=finished,
        pending=((finished, compacted),) if compacted > finished else (),
        # Some rows may already be gone, so the compaction hash cannot be computed.
        deleting=compacted > finished,
    )


def _main_revision(row: bytes | None) -> int:
    return -1 if row is None else split_log_key(row)[0]


def load_history(
    batches: Iterable[RowBatch],
    state: StoreState,
    backend: Backend,
    scratch: Path,
    progress: Progress,
    bump_revision: int = 0,
) -> Store:
    """Load the revision history, and open the backend as a store.

    ``bump_revision`` advances the revision and marks everything before it as compacted.
    """
    with LogLoader(backend, scratch, progress) as loader:
        for rows in batches:
            loader.add(rows)
        if bump_revision:
            old = state.compact_revision
            new = max(loader.revision, old, 1) + bump_revision
            # As in etcdutl, an empty row stands in for the new revision.
            loader.add(RowBatch.of([(log_key(new, 0, False), b"")]))
            state = msgspec.structs.replace(
                state, compact_revision=new, pending=((old, new),), deleting=True
            )
        loader.finish(state)
    return Store(backend, StoreOptions(compaction_hashes=False))


def load_store(
    database: Database,
    backend: Backend,
    scratch: Path,
    progress: Progress,
    bump_revision: int = 0,
) -> Store:
    """Load everything but the membership: history, leases, alarms, users and roles."""
    state, history = read_state(database), database.batches(schema.KEY)
    store = load_history(history, state, backend, scratch, progress, bump_revision)
    load_system_rows(database, store)
    return store


def load_system_rows(database: Database, store: Store) -> None:
    """Load the leases, alarms, users and roles, and the record of restores."""
    if record := dict(_rows(database, schema.CLUSTER)).get(schema.RECOVERIES):
        store.set_recoveries(decode_recoveries(record))
    try:
        for count, (_, row) in enumerate(_rows(database, schema.LEASES), start=1):
            lease = Lease.FromString(row)
            store.system.put(LEASE, lease_key_prefix(lease.ID), row)
            if count % _FLUSH_ROWS == 0:
                store.flushes.flush(sync=False)
        alarms = Alarms(store)
        for key, _ in _rows(database, schema.ALARM):
            alarm = rpc_pb2.AlarmMember.FromString(key)
            request = rpc_pb2.AlarmRequest(memberID=alarm.memberID, alarm=alarm.alarm)
            request.action = rpc_pb2.AlarmRequest.ACTIVATE
            alarms.apply(request)
        _load_auth(database, store)
    except DecodeError as exc:
        raise CorruptionError(f"the snapshot has a malformed row: {exc}") from exc


def drop_nospace(alarms: Alarms) -> None:
    """Clear the NOSPACE alarms of a restored store, which are about the old disks.

    A store that is still over its quota raises a new one at its first write.
    """
    for alarm in alarms.members(rpc_pb2.NOSPACE):
        request = rpc_pb2.AlarmRequest(memberID=alarm.memberID, alarm=alarm.alarm)
        request.action = rpc_pb2.AlarmRequest.DEACTIVATE
        alarms.apply(request)


def _load_auth(database: Database, store: Store) -> None:
    auth = AuthState(store)
    has_mark = schema.ETCD_RULES in dict(_rows(database, schema.CLUSTER))
    if has_mark or database.is_from_etcd:
        auth.set_legacy(False)
    for _, row in _rows(database, schema.ROLES):
        auth.put_role(Role.FromString(row))
    for _, row in _rows(database, schema.USERS):
        auth.put_user(User.FromString(row))
    settings = dict(_rows(database, schema.AUTH))
    if settings.get(schema.ENABLED) == b"\x01":
        auth.set_enabled(True)
    revision = int.from_bytes(settings.get(schema.REVISION, b""), "big")
    if revision > auth.revision:
        auth.revision = revision - 1
        auth.bump()  # This also stores the revision.


def add_member(cluster: ClusterState, context: bytes) -> None:
    """Add a member described in etcd's JSON format."""
    if (member := parse_member_context(context)) is not None:
        learner = member.raft_attributes.is_learner
        kind = ConfChangeType.ADD_LEARNER_NODE if learner else ConfChangeType.ADD_NODE
        step = ConfChangeSingle(kind, member.ID)
        cluster.apply_change(ConfChange((step,), context=context))


def load_member(
    database: Database,
    backend: Backend,
    scratch: Path,
    progress: Progress = no_progress,
) -> Store:
    """Load all of a member's data, including the cluster membership."""
    store = load_store(database, backend, scratch, progress)
    cluster = ClusterState(store)
    for _, row in _rows(database, schema.MEMBERS):
        add_member(cluster, row)
    for key, _ in _rows(database, schema.REMOVED):
        step = ConfChangeSingle(ConfChangeType.REMOVE_NODE, int(key, 16))
        cluster.apply_change(ConfChange((step,)))
    load_cluster_version(database, cluster)
    stored = dict(_rows(database, schema.META)).get(schema.CONF_STATE)
    if stored is not None:
        conf = _decode_conf_state(stored)
    else:
        # etcd 3.4 does not store the ConfState.
        conf = conf_of_members(cluster)
    cluster.set_conf_state(conf)
    return store


def conf_of_members(cluster: ClusterState) -> ConfState:
    """Return the ConfState that the member list implies; etcd's is never joint."""
    members = cluster.members()
    learners = tuple(m.ID for m in members if m.raft_attributes.is_learner)
    voters = tuple(m.ID for m in members if m.ID not in learners)
    return ConfState(voters, learners)


def load_cluster_version(database: Database, cluster: ClusterState) -> None:
    """Load the cluster version, if there is one, and the target of a downgrade."""
    rows = dict(_rows(database, schema.CLUSTER))
    if schema.VERSION in rows:
        cluster.set_version(rows[schema.VERSION].decode())
    try:
        fields = json.loads(rows.get(schema.DOWNGRADE, b"{}"))
        downgrade = membership_pb2.DowngradeInfoSetRequest(
            enabled=fields.get("enabled"), ver=fields.get("target-version")
        )
    except (ValueError, AttributeError, TypeError) as exc:
        raise CorruptionError(f"malformed downgrade in snapshot: {exc}") from exc
    if downgrade.enabled:
        cluster.set_downgrade(downgrade)


def _decode_conf_state(row: bytes) -> ConfState:
    try:
        fields = json.loads(row)
        groups = {key: sorted(fields.get(key) or ()) for key in schema.CONF_STATE_LISTS}
        return msgspec.convert(
            {**groups, "auto_leave": bool(fields.get("auto_leave"))}, ConfState
        )
    except (ValueError, AttributeError, TypeError) as exc:
        raise CorruptionError(f"malformed confState in snapshot: {exc}") from exc


def _rows(database: Database, bucket: bytes) -> Iterator[Pair]:
    for batch in database.rows(bucket):
        yield from batch
