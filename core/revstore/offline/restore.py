"""Restores an etcd or revstore backup to a new member's data directory."""

from __future__ import annotations

from pathlib import Path
from time import time

from revstore.backup.file import Progress, no_progress, open_snapshot
from revstore.backup.load import add_member, load_store
from revstore.common.paths import AnyPath, absolute_path
from revstore.embedded.settings import make_settings
from revstore.interfaces.backend import Backend
from revstore.offline.datadir import BuildResult, Identity, MemberBuilder, new_directory
from revstore.plugin.manager import PluginManager
from revstore.replica import ids
from revstore.replica.settings import MemberSettings
from revstore.replica.startup.bootstrap import (
    BOOTSTRAP_TERM,
    PluginFactory,
    initial_members,
)
from revstore.state.apply.cluster import Cluster, member_context
from revstore.state.mvcc.store import Store
from revstore.types import ConfState, HardState


def restore_snapshot(
    file: Path,
    settings: MemberSettings,
    plugins: PluginFactory,
    *,
    skip_hash_check: bool = False,
    bump_revision: int = 0,
    progress: Progress = no_progress,
) -> BuildResult:
    """Create ``settings.data_dir``, raising the same errors as ``restore``.

    Every member in ``settings.initial_cluster`` must be restored from the same file.
    """
    members = initial_members(settings)
    member_id = next(m.ID for m in members if m.member_attributes.name == settings.name)
    voters = tuple(member.ID for member in members)
    identity = Identity(
        member_id, ids.cluster_id(voters), ids.log_id(member_id, time())
    )
    database = open_snapshot(file, skip_hash_check=skip_hash_check, progress=progress)

    def load(backend: Backend) -> Store:
        store = load_store(database, backend, progress, bump_revision)
        # Record the initial membership as if its log entries had been applied.
        cluster = Cluster(store)
        for member in members:
            add_member(cluster, member_context(member))
        cluster.set_conf_state(ConfState(voters))
        store.set_applied(len(members), BOOTSTRAP_TERM)
        return store

    with database, new_directory(settings) as directory:
        builder = MemberBuilder(settings, plugins, directory, identity)
        revision, meta = builder.write_backend(load)
        builder.write_log(meta, HardState(term=meta.term, vote=0, commit=meta.index))
    return BuildResult(identity, revision)


def restore(
    file: AnyPath,
    path: AnyPath,
    *,
    backend: str | None = None,
    skip_hash_check: bool = False,
    plugins: PluginManager | None = None,
) -> None:
    """Restore a revstore or etcd backup to a new directory for ``revstore.open``.

    ``backend`` defaults to "lmdb". With ``skip_hash_check``, the file may also be a
    stopped etcd's database.

    Raises:
        ConfigError: the directory already has data.
        CorruptionError: the file is truncated, corrupt, or not a backup.
        PluginError: the backend or its driver is missing.
        StorageError: the file cannot be read, or the directory cannot be written.
    """
    restore_snapshot(
        absolute_path(file),
        make_settings(path, backend=backend),
        plugins or PluginManager(),
        skip_hash_check=skip_hash_check,
    )
