"""Creates a member's data directory from existing data.

Invariants:

1. The directory is valid only after ``DataDir.complete``. The files of an interrupted
   attempt are removed, at once or by the next attempt.
2. As in a running member, the backend is synced before the log gets a snapshot marker.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from revstore.errors import ConfigError
from revstore.interfaces.backend import Backend
from revstore.interfaces.wal import Wal
from revstore.replica.settings import MemberSettings
from revstore.replica.snapshot_inbox import FileInbox
from revstore.replica.startup.bootstrap import PluginFactory
from revstore.replica.startup.datadir import DataDir, manifest_backend
from revstore.state.apply import entries
from revstore.state.apply.cluster import Cluster
from revstore.state.mvcc import tables
from revstore.state.mvcc.store import Store
from revstore.state.snapshot.writer import describe, write_snapshot
from revstore.types import ConfState, HardState, SnapshotMeta


class Identity(msgspec.Struct, frozen=True):
    """The ids of a member."""

    member_id: int
    cluster_id: int
    log_id: int
    """See ``revstore.replica.lost_log``: votes with another log id are ignored."""


@contextmanager
def new_directory(settings: MemberSettings) -> Iterator[DataDir]:
    """Create a data directory; it is complete when the block ends without an error.

    Raises:
        ConfigError: the directory already has data.
        StorageError: it cannot be created.
    """
    if manifest_backend(settings.data_dir) is not None:
        raise _has_data(settings)
    directory = DataDir(
        settings.data_dir, settings.wal_dir, settings.backend.name, settings.wal.name
    )
    try:
        if not directory.is_new:
            # Another process has created it in the meantime.
            raise _has_data(settings)
        yield directory
        directory.complete()
    finally:
        directory.close()


def _has_data(settings: MemberSettings) -> ConfigError:
    return ConfigError(
        f"data directory {settings.data_dir} already contains data; remove it, or "
        "choose another --data-dir"
    )


def make_backend(
    settings: MemberSettings, plugins: PluginFactory, directory: DataDir
) -> Backend:
    """Create the backend of a new directory. Raises: PluginError, StorageError."""
    return plugins.make_backend(
        settings.backend.name,
        directory.backend_path,
        tables.KEYSPACES,
        dict(settings.backend.options),
    )


def settle(
    store: Store, backend: Backend, directory: DataDir, identity: Identity
) -> SnapshotMeta:
    """Sync and close a fully loaded store; return its index, term and membership.

    Raises:
        ConfigError: pyarrow is not installed, and the backend is not persistent.
        StorageError: the engine failed.
    """
    store.flush(sync=True)
    conf = Cluster(store).conf_state() or ConfState()
    store.close()
    if not backend.capabilities.persistent:
        _keep_snapshot(directory.path, backend, identity)
    return SnapshotMeta(store.applied_index, store.applied_term, conf)


def _keep_snapshot(directory: Path, backend: Backend, identity: Identity) -> None:
    """Save a snapshot, which a backend without persistence loads at each start."""
    spool = FileInbox(directory / "member" / "snapshot.in").spool()
    try:
        with backend.snapshot() as reader:
            header = describe(reader, identity.cluster_id, identity.member_id)
            for piece in write_snapshot(reader, header):
                spool.write(piece)
        spool.finish()
        spool.commit()
    finally:
        spool.discard()


def begin_log(wal: Wal, meta: SnapshotMeta) -> None:
    """Start a new log after the last entry of the restored state.

    The restored state is not in any log entry. Because the log starts after it, members
    that join later get a snapshot.

    Raises: StorageError.
    """
    wal.save_snapshot(meta)
    wal.append(HardState(term=meta.term, vote=0, commit=meta.index), [])
    wal.sync()


def make_log(
    settings: MemberSettings,
    plugins: PluginFactory,
    directory: DataDir,
    identity: Identity,
) -> Wal:
    """Create the log of a new directory. Raises: PluginError, StorageError."""
    return plugins.make_wal(
        settings.wal.name,
        directory.wal_path,
        entries.encode_metadata(
            identity.member_id, identity.cluster_id, identity.log_id
        ),
        False,
        dict(settings.wal.options),
    )
