"""Loads the rows of a damaged backend that pass their checksums into a new store.

This is a step of ``revstore check --salvage``; ``salvage_plan`` chooses the function. A
*keyspace* is a part of a backend, like one of etcd's buckets. The keyspace ``CURRENT``
has the newest version of each key, so it is enough if the history is damaged.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from google.protobuf.message import DecodeError

from revstore.interfaces.backend import Backend, Pair
from revstore.interfaces.layer import Layer
from revstore.proto.kv_pb2 import KeyValue
from revstore.proto.lease_pb2 import Lease
from revstore_commands.offline.member_files import InspectionView, MemberFiles
from revstore_member.backup import file as backup_file
from revstore_member.backup.load import load_history
from revstore_member.layers.backend import layer_of
from revstore_member.state.auth.state import AuthState
from revstore_member.state.migrations.copies import load_rows
from revstore_member.state.migrations.old_rows import check_view
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.bulk.batches import RowBatch
from revstore_member.state.mvcc.bulk.log_loader import is_well_formed
from revstore_member.state.mvcc.rows.meta_row import StoreState
from revstore_member.state.mvcc.rows.records import decode_kv
from revstore_member.state.mvcc.rows.recoveries_row import RECOVERIES_KEY
from revstore_member.state.mvcc.store import Store

LOST_LEASE_TTL_S = 300
"""TTL of a lease that is granted again because only its keys survived."""
OLD_CLUSTER_KEYSPACES = (tables.CLUSTER, tables.ALARM)
"""The members and alarms of the old cluster, which the new one does not take over."""


def copy_store(files: MemberFiles, state: StoreState, engine: Backend) -> Store:
    """Copy an intact store with its history, as a snapshot would."""
    load_rows(_intact_rows(files), state, engine)
    return Store(engine)


def load_current_rows(
    files: MemberFiles,
    state: StoreState,
    damaged: set[str],
    losses: list[str],
    backend: Backend,
) -> Store:
    """Load the intact keys without their history, and the leases and users."""
    system: dict[str, dict[bytes, bytes]] = {tables.LEASE: {}, tables.AUTH: {}}
    leases: set[int] = set()
    revision = state.revision
    layers = layer_of(backend)
    # The rows are in key order, but a store is loaded in revision order. They may not
    # fit in memory, so SQLite sorts them.
    with (
        TemporaryDirectory(prefix="revstore-salvage-") as scratch,
        closing(sqlite3.connect(Path(scratch, "rows"))) as sorter,
    ):
        sorter.execute("CREATE TABLE rows (key PRIMARY KEY, revision, row)")
        for keyspace, rows in _intact_rows(files):
            if keyspace in system:
                system[keyspace].update(rows)
            for key, row in rows if keyspace == tables.CURRENT else ():
                if (kv := _decode_current(key, row)) is not None:
                    stored = row if layers is None else layers.encode(row, key)
                    values = key, kv.mod_revision, stored
                    sorter.execute("REPLACE INTO rows VALUES (?, ?, ?)", values)
                    leases.add(kv.lease)
                    revision = max(revision, kv.mod_revision)
        history = sorter.execute(
            "SELECT revision, key, row FROM rows ORDER BY revision, key"
        )
        compacted = StoreState(compact_revision=revision, finished=revision)
        store = load_history(
            _log_rows(history, layers),
            compacted,
            backend,
            Path(scratch),
            backup_file.no_progress,
        )
    losses.append(f"the history before revision {revision} is lost")
    if tables.CURRENT in damaged or tables.META in damaged:
        losses.append("the damaged keys are lost; others may be missing or outdated")
    _load_system_rows(store, system, leases - {0}, losses)
    if tables.AUTH in damaged:
        auth = AuthState(store)
        # The lost row may be the one that enabled it.
        auth.set_enabled(auth.enabled or "root" in auth.users)
    return store


def _intact_rows(files: MemberFiles) -> Iterator[tuple[str, list[Pair]]]:
    """Yield the rows that pass their checksums, in batches with their keyspace."""
    for part in check_view(InspectionView(files.backend)):
        if part.keyspace not in OLD_CLUSTER_KEYSPACES:
            yield part.keyspace, part.rows
        elif record := [row for row in part.rows if row[0] == RECOVERIES_KEY]:
            yield part.keyspace, record  # It has the revisions that restores skipped.


def _decode_current(key: bytes, row: bytes) -> KeyValue | None:
    """Return a row's key-value pair if it is plausible; old formats have no checksums."""
    with suppress(DecodeError):
        kv = decode_kv(row)
        is_own = bool(key) and kv.key == key
        if is_own and is_well_formed(row, kv.mod_revision, deleted=False):
            return kv
    return None


def _log_rows(history: sqlite3.Cursor, layers: Layer | None) -> Iterator[RowBatch]:
    """Turn rows in revision order into a history that has one put for each key."""
    previous = sub = 0
    while batch := history.fetchmany(64):
        rows = []
        for revision, key, stored in batch:
            row = stored if layers is None else layers.decode(stored, key)
            sub = sub + 1 if revision == previous else 0
            previous = revision
            rows.append((tables.log_key(revision, sub, False), row))
        yield RowBatch.of(rows)


def _load_system_rows(
    store: Store,
    system: dict[str, dict[bytes, bytes]],
    leases: set[int],
    losses: list[str],
) -> None:
    """Store the leases and users, and grant again each lost lease that has keys."""
    for lease in sorted(leases):
        key = tables.lease_key_prefix(lease)
        if key not in system[tables.LEASE]:
            row = Lease(ID=lease, TTL=LOST_LEASE_TTL_S).SerializeToString()
            system[tables.LEASE][key] = row
            losses.append(f"lease {lease:x} is lost; it now has {LOST_LEASE_TTL_S} s")
    for keyspace, rows in system.items():
        for key, row in rows.items():
            store.system.put(keyspace, key, row)
