"""Copies the data of an etcd or revstore member to a new directory, with any backend.

The member keeps its ids, its vote and the entries that it has not applied. So a stopped
cluster can be migrated member by member.

Invariants:

1. The old directory is not changed, except for repairs that its own next start would
   make.
2. The new log starts after the last applied entry. All later entries are copied, even
   if this member does not know whether they are committed: they may have been committed
   and acknowledged.
"""

from __future__ import annotations

import shutil
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from time import time

import msgspec
from google.protobuf.message import DecodeError

from revstore.backup.bolt.reader import BoltFile
from revstore.backup.content import load_member, read_state
from revstore.backup.file import Progress, ignore
from revstore.common.closing import Closing
from revstore.errors import ConfigError, CorruptionError
from revstore.interfaces.backend import Backend
from revstore.interfaces.wal import Wal
from revstore.offline.building import (
    Identity,
    make_backend,
    make_log,
    new_directory,
    settle,
)
from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from revstore.replica import ids
from revstore.replica.settings import MemberSettings
from revstore.replica.snapshot_inbox import FileInbox
from revstore.replica.snapshots import finish_install
from revstore.replica.startup.bootstrap import PluginFactory
from revstore.replica.startup.datadir import DataDir, manifest_backend, read_manifest
from revstore.state.apply import entries
from revstore.state.mvcc import tables
from revstore.state.mvcc.store import Store
from revstore.state.mvcc.transfer import LogLoader, StoreView
from revstore.types import Entry, EntryType, SnapshotMeta

READ_BYTES = 4 << 20
ETCD_WAL = "segment"
"""Log plugin that can read etcd's files."""


class Migrated(msgspec.Struct, frozen=True):
    """Result of a migration."""

    revision: int
    """Current revision of the store; later entries are applied at the next start."""
    entries: int
    """Number of entries that are not applied yet."""
    member_id: int
    cluster_id: int


def migrate(
    source: Path,
    settings: MemberSettings,
    plugins: PluginFactory,
    *,
    wal_dir: Path | None = None,
    progress: Progress = ignore,
) -> Migrated:
    """Create the data directory of ``settings`` from that of a stopped member.

    ``wal_dir`` is the directory of the source's log, if it is outside ``source``.

    Raises:
        ConfigError: ``source`` is not a data directory, or the target already has data.
        CorruptionError: the source is damaged, or an incomplete copy.
        LockedError: a process has the source open.
        StorageError: the source cannot be read, or the target not written.
    """
    with (
        new_directory(settings) as directory,
        _open_source(source, wal_dir, plugins, directory.path / "member") as old,
    ):
        with closing(make_backend(settings, plugins, directory)) as backend:
            store = old.load(backend, progress)
            meta = settle(store, backend, directory, old.identity)
        _check_consistent(source, old.wal, meta)
        with closing(make_log(settings, plugins, directory, old.identity)) as wal:
            _copy_log(old, wal, meta)
            last = wal.last_index()
    return Migrated(
        store.revision,
        last - meta.index,
        old.identity.member_id,
        old.identity.cluster_id,
    )


class _Source(Closing, ABC):
    """A stopped member."""

    def __init__(self, wal: Wal) -> None:
        self.wal = wal
        metadata = wal.recovery().metadata
        member, cluster = entries.decode_metadata(metadata)
        # Other members check the log id. An etcd member has none yet, so create one.
        log = entries.log_id_of(metadata) or ids.log_id(member, time())
        self.identity = Identity(member, cluster, log)

    @abstractmethod
    def load(self, backend: Backend, progress: Progress) -> Store:
        """Load the content into an empty backend. Raises: StorageError."""

    def read(self, index: int) -> list[Entry]:
        """Return a batch of entries starting at ``index``. Raises: StorageError."""
        return self.wal.read(index, self.wal.last_index() + 1, READ_BYTES)


def _open_source(
    source: Path, wal_dir: Path | None, plugins: PluginFactory, scratch: Path
) -> _Source:
    if manifest_backend(source) is not None:
        return _Revstore(source, wal_dir, plugins)
    if (source / "member" / "snap").is_dir():
        return _Etcd(source, wal_dir, plugins, scratch)
    raise ConfigError(
        f"{source} is not a data directory: it has neither revstore.json nor "
        "member/snap"
    )


class _Revstore(_Source):
    """A stopped revstore member."""

    def __init__(
        self, source: Path, wal_dir: Path | None, plugins: PluginFactory
    ) -> None:
        manifest = read_manifest(source)
        if wal_dir is None and not (source / "member" / "wal").exists():
            wal_dir = Path(manifest["wal_dir"])
        with ExitStack() as opened:
            directory = DataDir(source, wal_dir, manifest["backend"], manifest["wal"])
            opened.callback(directory.close)
            self._backend = plugins.make_backend(
                manifest["backend"], directory.backend_path, tables.KEYSPACES, {}
            )
            opened.callback(self._backend.close)
            wal = plugins.make_wal(manifest["wal"], directory.wal_path, b"", False, {})
            opened.callback(wal.close)
            finish_install(
                self._backend, wal, FileInbox(source / "member" / "snapshot.in")
            )
            super().__init__(wal)
            self._opened = opened.pop_all()

    def load(self, backend: Backend, progress: Progress) -> Store:
        """See ``_Source``."""
        with self._backend.snapshot() as snapshot:
            view = StoreView(snapshot)
            loader = LogLoader(backend)
            try:
                for rows in view.log_rows():
                    loader.add(rows)
                    progress(sum(len(key) + len(row) for key, row in rows))
                loader.finish(view.state)
            finally:
                loader.close()
            store = Store(backend)
            for keyspace in tables.SYSTEM_KEYSPACES:
                for key, row in view.system_scan(keyspace):
                    store.system_put(keyspace, key, row)
        return store

    def close(self) -> None:
        """Close the directory."""
        self._opened.close()


class _Etcd(_Source):
    """A stopped etcd member. Its log is copied first, because reading may repair it."""

    def __init__(
        self, source: Path, wal_dir: Path | None, plugins: PluginFactory, scratch: Path
    ) -> None:
        snap = source / "member" / "snap"
        with ExitStack() as opened:
            self._database = opened.enter_context(_locked(snap / "db"))
            copy = Path(opened.enter_context(TemporaryDirectory(dir=scratch)))
            for file in sorted((wal_dir or source / "member" / "wal").glob("*.wal")):
                shutil.copyfile(file, copy / file.name)
            wal = plugins.make_wal(ETCD_WAL, copy, b"", False, {})
            opened.callback(wal.close)
            super().__init__(wal)
            marker = wal.recovery().snapshot.index
            if read_state(self._database).applied_index < marker:
                # etcd was stopped before it installed a snapshot from its leader.
                received = snap / f"{marker:016x}.snap.db"
                self._database = opened.enter_context(_locked(received))
            self._opened = opened.pop_all()

    def load(self, backend: Backend, progress: Progress) -> Store:
        """See ``_Source``."""
        store = load_member(self._database, backend, progress)
        if not store.applied_term:
            # etcd 3.4 does not store the term in its database.
            term = self.wal.term(store.applied_index) or 0
            store.set_applied(store.applied_index, term)
        return store

    def read(self, index: int) -> list[Entry]:
        """See ``_Source``."""
        return [
            entry if _is_readable(entry) else msgspec.structs.replace(entry, data=b"")
            for entry in super().read(index)
        ]

    def close(self) -> None:
        """Close the directory."""
        self._opened.close()


def _is_readable(entry: Entry) -> bool:
    """Return whether an entry belongs to the v3 API.

    Up to 3.5, etcd also logs requests of its v2 API, with which members publish their
    names and client URLs. A revstore member publishes them again on startup.
    """
    if entry.type is EntryType.NORMAL:
        try:
            InternalRaftRequest.FromString(entry.data)
        except DecodeError:
            return False
    return True


@contextmanager
def _locked(path: Path) -> Iterator[BoltFile]:
    """Open a database that no etcd process is using.

    Raises:
        LockedError: etcd has it open.
    """
    with BoltFile(path) as database:
        database.lock()
        yield database


def _check_consistent(source: Path, wal: Wal, meta: SnapshotMeta) -> None:
    """Check that the database matches the log. Raises: CorruptionError."""
    first, last = wal.first_index(), wal.last_index()
    if not first - 1 <= meta.index <= last:
        raise CorruptionError(
            f"{source} is not a consistent copy of a data directory: its database is "
            f"at entry {meta.index}, its log contains entries {first} to {last}. "
            "Copy it while the server is stopped, or restore a snapshot"
        )


def _copy_log(old: _Source, new: Wal, meta: SnapshotMeta) -> None:
    """Start the new log after the applied entries, and copy all later ones (rule 2)."""
    if meta.index:
        new.save_snapshot(meta)
    index, last = meta.index + 1, old.wal.last_index()
    while index <= last:
        batch = old.read(index)
        new.append(None, batch)
        new.sync()
        index = batch[-1].index + 1
    state = old.wal.recovery().hard_state
    commit = max(state.commit, meta.index)
    new.append(msgspec.structs.replace(state, commit=commit), [])
    new.sync()
