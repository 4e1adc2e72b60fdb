"""Copies an etcd or revstore member's data to a new directory using any backend.

The member keeps its IDs, its vote and its unapplied entries, so a stopped cluster can
be migrated one member at a time.

Invariants:

1. The old directory is left unchanged, apart from repairs that a restart would make.
2. The new log starts after the last applied entry. All later entries are copied, even
   if this member does not know whether they are committed: the leader may already have
   committed and acknowledged them.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory
from time import time

import msgspec
from google.protobuf.message import DecodeError

from revstore.common.file_kinds import wrong_kind
from revstore.common.terminal import escape
from revstore.errors import ConfigError, CorruptionError
from revstore.interfaces.backend import Backend
from revstore.interfaces.wal import Wal
from revstore.plugin.manager import PluginManager
from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from revstore.types import Entry, EntryType
from revstore_commands.offline import datadir
from revstore_commands.offline.etcd_tail import check_tail
from revstore_commands.offline.intact import (
    advising_salvage,
    check_directory,
    check_small_buckets,
)
from revstore_commands.offline.replay import scratch_directory
from revstore_member.backup import schema
from revstore_member.backup.bolt.reader import BoltFile
from revstore_member.backup.etcd_members import find_v2_keys, load_v2_members
from revstore_member.backup.file import Progress, no_progress
from revstore_member.backup.load import (
    conf_of_members,
    load_cluster_version,
    load_member,
    load_store,
    read_state,
)
from revstore_member.replica.cluster import ids
from revstore_member.replica.damage.repair_files import check_in_place
from revstore_member.replica.external.cache import is_cache
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup import layout
from revstore_member.replica.startup.bootstrap import PluginFactory
from revstore_member.replica.startup.datadir import manifest_backend
from revstore_member.replica.startup.stopped_member import (
    NO_OPTIONS,
    SourceOptions,
)
from revstore_member.state.apply import entries
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.migrations.copies import copy_store
from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.store import Store

READ_BYTES = 4 << 20
V2_KEYS_SHOWN = 5
ETCD_WAL = "segment"
"""The WAL plugin that can read etcd's files."""

Loader = Callable[[Progress, Backend], Store]


def migrate(
    source: Path,
    settings: MemberSettings,
    plugins: PluginManager,
    *,
    wal_dir: Path | None = None,
    progress: Progress = no_progress,
    options: SourceOptions = NO_OPTIONS,
) -> datadir.BuildResult:
    """Create ``settings.data_dir`` from a stopped member's directory.

    ``wal_dir`` is the source's WAL directory, if it is outside ``source``. ``options``
    are those of a revstore member's plugins.

    Raises:
        ConfigError: ``source`` is not a data directory or must be stopped cleanly first,
            or the target already has data.
        CorruptionError: the source is corrupt or is an incomplete copy.
        LockedError: another process has the source open.
        StorageError: the source cannot be read, or the target cannot be written.
    """
    wal_dir = wal_dir or options.wal_dir
    options = msgspec.structs.replace(options, wal_dir=wal_dir)
    check_in_place(source)
    is_etcd = manifest_backend(source) is None
    if is_etcd and not (source / "member" / "snap").is_dir():
        raise ConfigError(wrong_kind(source, "a data directory"))
    marks = [layout.MIGRATED] if is_etcd else []
    with (
        datadir.new_directory(settings, plugins, source, marks) as directory,
        ExitStack() as stack,
    ):
        if is_etcd:
            scratch = stack.enter_context(
                TemporaryDirectory(dir=directory.path / "member")
            )
            stack.enter_context(advising_salvage(source / "member" / "snap" / "db"))
            is_layered = directory.layers is not None
            wal, load = open_etcd(
                source, wal_dir, plugins, Path(scratch), stack, is_layered=is_layered
            )
        else:
            wal, load = _open_revstore(source, options, plugins, stack)
        recovery = wal.recovery()
        member, cluster = entries.decode_metadata(recovery.metadata)
        # Peers check the log ID. An etcd member does not have one yet.
        log_id = entries.decode_log_id(recovery.metadata) or ids.log_id(member, time())
        identity = datadir.Identity(member, cluster, log_id)
        builder = datadir.MemberBuilder(settings, plugins, directory, identity)
        revision, meta = builder.write_backend(partial(load, progress))
        first, last = wal.first_index(), wal.last_index()
        if not first - 1 <= meta.index <= last:
            raise CorruptionError(
                f"{source} is not a consistent copy of a data directory: its database "
                f"is at entry {meta.index}, but its log has entries {first} to {last}. "
                "Copy it while the server is stopped, or restore a snapshot"
            )
        read_tail = partial(read_entries, wal, meta.index + 1, is_etcd)
        if is_etcd:
            check_tail(
                read_tail, partial(load, no_progress), Path(scratch), directory.layers
            )
        builder.write_log(meta, recovery.hard_state, read_tail())
        warnings = _v2_warnings(source, wal) if is_etcd else ()
    warnings += datadir.describe_moves(source, wal_dir, settings)
    return datadir.BuildResult(identity, revision, last - meta.index, warnings)


def _v2_warnings(source: Path, wal: Wal) -> tuple[str, ...]:
    keys = find_v2_keys(source / "member" / "snap", wal)
    if not keys:
        return ()
    names = ", ".join(f"'{escape(key)}'" for key in keys[:V2_KEYS_SHOWN])
    rest = len(keys) - V2_KEYS_SHOWN
    more = f" and {rest:,} more" if rest > 0 else ""
    return (
        f"revstore has no v2 API, so these v2 keys stay behind in {source}: {names}"
        f"{more}. If a client needs them, start etcd, copy them to v3, and migrate again",
    )


def _open_revstore(
    source: Path, options: SourceOptions, plugins: PluginManager, stack: ExitStack
) -> tuple[Wal, Loader]:
    open_source = partial(datadir.open_existing, source, options, plugins, verify=False)
    # To the check, a missing option looks like damage. Opening names the real cause.
    with advising_salvage(source), ExitStack() as trial:
        if is_cache(open_source(trial).wal.recovery().metadata):
            raise ConfigError(
                f"{source} is only a cache of an external log; to change its backend, "
                "start the member with --convert-backend, or with an empty data directory"
            )
    check_directory(source, options, plugins)
    old_backend, wal, _ = open_source(stack)

    def load(progress: Progress, backend: Backend) -> Store:
        copy_store(old_backend, backend, progress)
        return Store(backend, StoreOptions(compaction_hashes=False))

    return wal, load


def open_etcd(
    source: Path,
    wal_dir: Path | None,
    plugins: PluginFactory,
    scratch: Path,
    stack: ExitStack,
    *,
    is_layered: bool = False,
) -> tuple[Wal, Loader]:
    snap = source / "member" / "snap"
    database = stack.enter_context(BoltFile(snap / "db"))
    database.lock()
    # Work on a copy of the log, because opening it may repair it.
    original, copy = wal_dir or source / "member" / "wal", scratch
    if is_layered:  # The copy is plain, so it belongs on the original's disk.
        copy = stack.enter_context(scratch_directory(original)) / "wal"
        copy.mkdir()
    for file in sorted(original.glob("*.wal")):
        shutil.copyfile(file, copy / file.name)
    wal = plugins.make_wal(ETCD_WAL, copy, b"", False, {})
    stack.callback(wal.close)
    marker = wal.recovery().snapshot.index
    if read_state(database).applied_index < marker:
        # etcd was stopped before it could install a snapshot from its leader.
        database = stack.enter_context(BoltFile(snap / f"{marker:016x}.snap.db"))
        database.lock()
    check_small_buckets(database)

    def load(progress: Progress, backend: Backend) -> Store:
        meta = dict(chain.from_iterable(database.rows(schema.META)))
        if schema.STORAGE_VERSION in meta:  # etcd 3.6 or later
            store = load_member(database, backend, scratch, progress)
        else:
            store = load_store(database, backend, scratch, progress)
            load_cluster_version(database, ClusterState(store))
            load_v2_members(ClusterState(store), snap, wal, store.applied_index)
        # After etcdutl's restore, the stored ConfState is still the old cluster's.
        cluster = ClusterState(store)
        cluster.set_conf_state(conf_of_members(cluster))
        if not store.applied_term:  # etcd 3.4 does not store it in the database.
            store.set_applied(store.applied_index, wal.term(store.applied_index) or 0)
        return store

    return wal, load


def read_entries(wal: Wal, index: int, is_etcd: bool) -> Iterator[list[Entry]]:
    while index <= wal.last_index():
        batch = wal.read(index, wal.last_index() + 1, READ_BYTES)
        yield list(map(_drop_v2_request, batch)) if is_etcd else batch
        index = batch[-1].index + 1


def _drop_v2_request(entry: Entry) -> Entry:
    """Turn a v2 API request into an empty entry.

    Up to 3.5, etcd members use the v2 API to publish their names and client URLs. A
    revstore member republishes those on startup.
    """
    if entry.type is EntryType.NORMAL:
        try:
            InternalRaftRequest.FromString(entry.data)
        except DecodeError:
            return msgspec.structs.replace(entry, data=b"")
    return entry
