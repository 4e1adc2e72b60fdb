"""Restores an etcd or revstore backup to a new member's data directory."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from secrets import token_bytes
from time import time
from typing import Any, NamedTuple

from revstore.common.paths import AnyPath
from revstore.interfaces.backend import Backend
from revstore.interfaces.layer import Layer
from revstore.plugin.manager import PluginManager
from revstore.types import ConfState, Entry, HardState
from revstore_commands.offline.datadir import (
    BuildResult,
    Identity,
    MemberBuilder,
    check_is_new,
    new_directory,
)
from revstore_commands.offline.intact import intact_backup
from revstore_commands.offline.replay import as_backup_file
from revstore_library.embedded.options import PluginNames
from revstore_library.embedded.settings import make_settings
from revstore_member.backup.file import Progress, no_progress
from revstore_member.backup.fingerprint import FingerprintLoader
from revstore_member.backup.load import add_member
from revstore_member.replica.cluster import ids
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup.bootstrap import (
    BOOTSTRAP_TERM,
    PluginFactory,
    make_layers,
)
from revstore_member.replica.startup.start import initial_members
from revstore_member.state.apply.cluster import ClusterState, member_context
from revstore_member.state.apply.recoveries import record_restore
from revstore_member.state.mvcc.store import Store

BATCH_ENTRIES = 1000


class Revisions(NamedTuple):
    """The revision from which a restored store goes on.

    By default, it jumps at its first start, above all that clients may have seen.
    """

    is_exact: bool = False
    """Go on from the restored revision, as etcdutl does."""
    bump: int = 0
    """Add this many instead, and compact the history, as etcdutl's flags do."""

    @property
    def jumps(self) -> bool:
        return not (self.is_exact or self.bump)


JUMP = Revisions()


def restore_snapshot(
    file: Path,
    settings: MemberSettings,
    plugins: PluginFactory,
    *,
    skip_hash_check: bool = False,
    revisions: Revisions = JUMP,
    note: str = "",
    file_layers: Layer | None = None,
    progress: Progress = no_progress,
) -> BuildResult:
    """Create ``settings.data_dir``, raising the same errors as ``restore``.

    Every member in ``settings.initial_cluster`` must be restored to the same state.
    ``note`` is the ``History.note`` of the file's source, and ``file_layers`` are
    ``Replayed.layers``.
    """
    initial_members(settings)  # Reject bad flags before reading a large file.
    check_is_new(settings.data_dir)
    with intact_backup(
        file, may_lack_checksum=skip_hash_check, progress=progress, layers=file_layers
    ) as backup:
        loader = FingerprintLoader(backup, settings.data_dir, progress, revisions.bump)

        def load(backend: Backend) -> Store:
            store = loader.load(backend)
            record_restore(store, note, is_exact=not revisions.jumps)
            return store

        def fingerprint() -> bytes:
            # A member that was restored exactly would serve before its peers jump.
            return loader.fingerprint() + (b"jump" if revisions.jumps else b"")

        return build_new_cluster(
            settings, plugins, load, fingerprint=fingerprint, jumps=revisions.jumps
        )


def build_new_cluster(
    settings: MemberSettings,
    plugins: PluginFactory,
    load_data: Callable[[Backend], Store],
    requests: Sequence[bytes] = (),
    *,
    jumps: bool = False,
    fingerprint: Callable[[], bytes] = token_bytes,
) -> BuildResult:
    """Create a new cluster's member, which applies ``requests`` at its first start.

    ``fingerprint`` identifies the state once it is loaded. By default it is random, so no
    other new member is taken to have the same state. ``jumps`` is as for ``new_directory``.
    """
    members = initial_members(settings)
    member_id = next(m.ID for m in members if m.member_attributes.name == settings.name)
    voters = tuple(member.ID for member in members)
    log_id = ids.log_id(member_id, time())

    def load(backend: Backend) -> Store:
        store = load_data(backend)
        cluster_id = ids.cluster_id(voters, fingerprint())
        builder.identity = Identity(member_id, cluster_id, log_id)
        # Record the initial membership as if its log entries had been applied.
        cluster = ClusterState(store)
        for member in members:
            add_member(cluster, member_context(member))
        cluster.set_conf_state(ConfState(voters))
        store.set_applied(len(members), BOOTSTRAP_TERM)
        return store

    with new_directory(settings, plugins, jumps=jumps) as directory:
        before_load = Identity(member_id, 0, log_id)
        builder = MemberBuilder(settings, plugins, directory, before_load)
        revision, meta = builder.write_backend(load)
        entries = [
            Entry(meta.term, index, data)
            for index, data in enumerate(requests, meta.index + 1)
        ]
        batches = (
            entries[start : start + BATCH_ENTRIES]
            for start in range(0, len(entries), BATCH_ENTRIES)
        )
        state = HardState(term=meta.term, vote=0, commit=meta.index + len(entries))
        builder.write_log(meta, state, batches)
    return BuildResult(builder.identity, revision, len(entries))


def restore(
    file: AnyPath,
    path: AnyPath,
    *,
    backend: str | None = None,
    layer: PluginNames | None = None,
    skip_hash_check: bool = False,
    exact_revisions: bool = False,
    plugins: PluginManager | None = None,
    **flags: Any,
) -> None:
    """Restore a revstore or etcd backup to a new directory for ``revstore.open``.

    When the store is first opened, its revision jumps above all that the original may
    have given out. With ``exact_revisions``, it goes on from the restored revision.

    ``backend`` defaults to "lmdb", and ``layer`` is as for ``revstore.open``. With
    ``skip_hash_check``, the file may also be a
    stopped etcd's database. If ``file`` is a URL, ``flags`` are the flags that plugins
    add to ``revstore restore``, with underscores.

    Raises:
        ConfigError: the directory already has data.
        CorruptionError: the file is truncated, corrupt, or not a backup.
        PluginError: the backend or its driver is missing.
        StorageError: the file cannot be read, or the directory cannot be written.
    """
    settings = make_settings(path, backend=backend, layer=layer)
    plugins = plugins or PluginManager()
    layers = make_layers(plugins, settings.layers)
    with as_backup_file(file, settings.data_dir, flags, layers) as backup:
        restore_snapshot(
            backup.file,
            settings,
            plugins,
            skip_hash_check=skip_hash_check,
            revisions=Revisions(exact_revisions),
            note=backup.note,
            file_layers=backup.layers,
        )
