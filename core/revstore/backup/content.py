"""Loads a database with etcd's schema into a backend.

``load_log`` writes the log of changes first. Then the backend can be opened as a store,
for the rest: ``load_parts`` adds what every restored member needs, and ``load_members``
adds the old membership.
"""

from __future__ import annotations

import json
from collections.abc import Iterator

import msgspec
from google.protobuf.message import DecodeError

from revstore.backup import schema
from revstore.backup.bolt.reader import BoltFile
from revstore.backup.file import Progress, ignore
from revstore.errors import CorruptionError, FormatError
from revstore.interfaces.backend import Backend, Pair
from revstore.interfaces.consensus import ConfChange, ConfChangeSingle, ConfChangeType
from revstore.proto import rpc_pb2
from revstore.proto.auth_pb2 import Role, User
from revstore.proto.lease_pb2 import Lease
from revstore.state.apply.alarms import Alarms
from revstore.state.apply.cluster import Cluster, parse_member_context
from revstore.state.auth.state import AuthState
from revstore.state.mvcc.state import StoreState
from revstore.state.mvcc.store import Store
from revstore.state.mvcc.tables import LEASE, lease_key_prefix, log_key, split_log_key
from revstore.state.mvcc.transfer import LogLoader
from revstore.types import ConfState

_FLUSH_ROWS = 50_000


def read_state(database: BoltFile) -> StoreState:
    """Read the state from the ``meta`` bucket; the last log row gives the revision.

    Raises:
        CorruptionError: the bucket is missing or damaged.
        FormatError: the etcd version is not supported.
    """
    if schema.KEY not in database.buckets or schema.META not in database.buckets:
        raise CorruptionError(
            "this is a bbolt database, but not from etcd v3: it has the buckets "
            f"{[name.decode(errors='replace') for name in database.buckets]}"
        )
    meta = {key: row for part in database.rows(schema.META) for key, row in part}
    version = meta.get(schema.STORAGE_VERSION, b"3.5").decode(errors="replace")
    if not version.startswith("3."):
        raise FormatError(
            f"the database has etcd's schema {version}; this revstore reads 3.x"
        )
    finished = _main(meta.get(schema.FINISHED))
    compacted = max(_main(meta.get(schema.SCHEDULED)), finished)
    return StoreState(
        applied_index=int.from_bytes(meta.get(schema.INDEX, b""), "big"),
        applied_term=int.from_bytes(meta.get(schema.TERM, b""), "big"),
        compact_revision=compacted,
        finished=finished,
        pending=((finished, compacted),) if compacted > finished else (),
        # Some rows may be deleted already, so this hash is unknown.
        deleting=compacted > finished,
    )


def _main(row: bytes | None) -> int:
    return -1 if row is None else split_log_key(row)[0]


def load_log(
    database: BoltFile, backend: Backend, progress: Progress, bump_revision: int = 0
) -> None:
    """Load the log of changes into an empty backend.

    ``bump_revision`` is added to the newest revision, and everything before the new
    revision counts as compacted.

    Raises:
        CorruptionError: the database is damaged.
        StorageError: the database cannot be read, or the backend not written.
    """
    state = read_state(database)
    loader = LogLoader(backend)
    try:
        for rows in database.rows(schema.KEY):
            loader.add(rows)
            progress(sum(len(key) + len(row) for key, row in rows))
        if bump_revision:
            before = state.compact_revision
            newest = max(loader.revision, before, 1) + bump_revision
            # As in etcdutl, an empty row represents the new revision.
            loader.add([(log_key(newest, 0, False), b"")])
            state = msgspec.structs.replace(
                state,
                compact_revision=newest,
                pending=((before, newest),),
                deleting=True,
            )
        loader.finish(state)
    finally:
        loader.close()


def load_member(
    database: BoltFile, backend: Backend, progress: Progress = ignore
) -> Store:
    """Load all data of a member into an empty backend; the caller must flush the store.

    Raises:
        CorruptionError: the database is damaged.
        StorageError: the database cannot be read, or the backend not written.
    """
    load_log(database, backend, progress)
    store = Store(backend)
    load_parts(database, store)
    load_members(database, store)
    return store


def load_parts(database: BoltFile, store: Store) -> None:
    """Add leases, alarms, users and roles.

    Raises:
        CorruptionError: the database is damaged.
        StorageError: the database cannot be read, or the backend not written.
    """
    try:
        for count, (_, row) in enumerate(_rows(database, schema.LEASES), start=1):
            lease = Lease.FromString(row)
            store.system_put(LEASE, lease_key_prefix(lease.ID), row)
            if count % _FLUSH_ROWS == 0:
                store.flush(sync=False)
        alarms = Alarms(store)
        for key, _ in _rows(database, schema.ALARM):
            alarm = rpc_pb2.AlarmMember.FromString(key)
            activate = rpc_pb2.AlarmRequest.ACTIVATE
            alarms.apply(
                rpc_pb2.AlarmRequest(
                    action=activate, memberID=alarm.memberID, alarm=alarm.alarm
                )
            )
        _load_auth(database, store)
    except DecodeError as exc:
        raise CorruptionError(f"a row of the snapshot cannot be read: {exc}") from exc


def _load_auth(database: BoltFile, store: Store) -> None:
    auth = AuthState(store)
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


def load_members(database: BoltFile, store: Store) -> None:
    """Add the old membership.

    Raises:
        CorruptionError: the database is damaged.
        StorageError: the database cannot be read, or the backend not written.
    """
    cluster = Cluster(store)
    for _, row in _rows(database, schema.MEMBERS):
        member = parse_member_context(row)
        if member is not None:
            learner = member.raft_attributes.is_learner
            kind = (
                ConfChangeType.ADD_LEARNER_NODE if learner else ConfChangeType.ADD_NODE
            )
            step = ConfChangeSingle(kind, member.ID)
            cluster.apply_change(ConfChange((step,), context=row))
    for key, _ in _rows(database, schema.REMOVED):
        step = ConfChangeSingle(ConfChangeType.REMOVE_NODE, int(key, 16))
        cluster.apply_change(ConfChange((step,)))
    rows = dict(_rows(database, schema.CLUSTER))
    if schema.VERSION in rows:
        cluster.set_version(rows[schema.VERSION].decode())
    stored = dict(_rows(database, schema.META)).get(schema.CONF_STATE)
    if stored is not None:
        conf = decode_conf_state(stored)
    else:
        # etcd 3.4 does not store the ConfState.
        learners = {m.ID: m.raft_attributes.is_learner for m in cluster.members()}
        conf = ConfState(
            tuple(member for member, is_learner in learners.items() if not is_learner),
            tuple(member for member, is_learner in learners.items() if is_learner),
        )
    cluster.set_conf_state(conf)


def decode_conf_state(row: bytes) -> ConfState:
    """Decode a ConfState from etcd's JSON.

    Raises:
        CorruptionError: it cannot be read.
    """
    try:
        fields = json.loads(row)
        names = ("voters", "learners", "voters_outgoing", "learners_next")
        groups = {name: tuple(sorted(fields.get(name) or ())) for name in names}
        return msgspec.convert(
            {**groups, "auto_leave": bool(fields.get("auto_leave"))}, ConfState
        )
    except (ValueError, AttributeError, TypeError) as exc:
        raise CorruptionError(
            f"the snapshot's confState cannot be read: {exc}"
        ) from exc


def _rows(database: BoltFile, bucket: bytes) -> Iterator[Pair]:
    for part in database.rows(bucket):
        yield from part
