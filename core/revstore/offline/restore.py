"""Restores an etcd or revstore backup to a new member's data directory."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from time import time

import msgspec

from revstore.backup.content import load_log, load_parts
from revstore.backup.file import Progress, ignore, open_snapshot
from revstore.common.paths import AnyPath, absolute_path
from revstore.embedded.settings import make_settings
from revstore.interfaces.consensus import ConfChange, ConfChangeSingle, ConfChangeType
from revstore.offline.building import (
    Identity,
    begin_log,
    make_backend,
    make_log,
    new_directory,
    settle,
)
from revstore.plugin.manager import PluginManager
from revstore.proto import membership_pb2
from revstore.replica import ids
from revstore.replica.settings import MemberSettings
from revstore.replica.startup.bootstrap import (
    BOOTSTRAP_TERM,
    PluginFactory,
    initial_members,
)
from revstore.state.apply.cluster import Cluster, member_context
from revstore.state.mvcc.store import Store
from revstore.types import ConfState


class Restored(msgspec.Struct, frozen=True):
    """Result of a restore."""

    revision: int
    member_id: int
    cluster_id: int


def restore_snapshot(
    file: Path,
    settings: MemberSettings,
    plugins: PluginFactory,
    *,
    skip_hash_check: bool = False,
    bump_revision: int = 0,
    progress: Progress = ignore,
) -> Restored:
    """Create the data directory for ``settings``; it must not have data yet.

    The new cluster has the members of ``settings.initial_cluster``. Each of them needs
    a directory that was restored from the same file.

    Raises:
        ConfigError: the directory already has data, or the settings are inconsistent.
        CorruptionError: the file is truncated, damaged, or not a backup.
        PluginError: a plugin cannot be used.
        StorageError: the file cannot be read, or the directory not written.
    """
    members = initial_members(settings)
    member_id = next(m.ID for m in members if m.member_attributes.name == settings.name)
    identity = Identity(
        member_id,
        ids.cluster_id(member.ID for member in members),
        ids.log_id(member_id, time()),
    )
    with (
        open_snapshot(
            file, skip_hash_check=skip_hash_check, progress=progress
        ) as database,
        new_directory(settings) as directory,
    ):
        with closing(make_backend(settings, plugins, directory)) as backend:
            load_log(database, backend, progress, bump_revision)
            store = Store(backend)
            load_parts(database, store)
            _bootstrap_cluster(store, members)
            meta = settle(store, backend, directory, identity)
        with closing(make_log(settings, plugins, directory, identity)) as wal:
            begin_log(wal, meta)
    return Restored(store.revision, member_id, identity.cluster_id)


def restore(
    file: AnyPath,
    path: AnyPath,
    *,
    backend: str | None = None,
    skip_hash_check: bool = False,
    plugins: PluginManager | None = None,
) -> None:
    """Restore a backup of revstore or etcd to a new directory.

    ``revstore.open`` opens it. The default of ``backend`` is "lmdb". With
    ``skip_hash_check`` the file can also be the database of a stopped etcd.

    Raises:
        ConfigError: the directory already has data.
        CorruptionError: the file is truncated, damaged, or not a backup.
        PluginError: the backend or its driver is missing.
        StorageError: the file cannot be read, or the directory not written.
    """
    restore_snapshot(
        absolute_path(file),
        make_settings(path, backend=backend),
        plugins or PluginManager(),
        skip_hash_check=skip_hash_check,
    )


def _bootstrap_cluster(store: Store, members: list[membership_pb2.Member]) -> None:
    """Store the initial membership, as if its entries had been applied."""
    cluster = Cluster(store)
    for member in members:
        step = ConfChangeSingle(ConfChangeType.ADD_NODE, member.ID)
        cluster.apply_change(ConfChange((step,), context=member_context(member)))
    cluster.set_conf_state(ConfState(tuple(member.ID for member in members)))
    store.set_applied(len(members), BOOTSTRAP_TERM)
