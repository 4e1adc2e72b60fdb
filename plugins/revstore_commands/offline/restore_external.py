"""Restores an etcd or revstore backup to a new store in an external log."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from random import SystemRandom
from time import time

from revstore.errors import ConfigError
from revstore.interfaces.backend import Backend
from revstore.interfaces.layer import Layer
from revstore.plugin.external_logs import open_external_log
from revstore.plugin.manager import PluginManager
from revstore.types import HardState
from revstore_commands.offline.datadir import (
    BuildResult,
    Identity,
    MemberBuilder,
    new_directory,
)
from revstore_commands.offline.intact import intact_backup
from revstore_commands.offline.restore import JUMP, Revisions
from revstore_member.backup.file import Progress, no_progress
from revstore_member.backup.load import drop_nospace, load_store
from revstore_member.layers.external import LayeredLog
from revstore_member.replica.external.cache import (
    CACHE_MEMBER_ID,
    log_snapshot,
    member_id,
)
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup.bootstrap import BOOTSTRAP_TERM, make_layers
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.apply.recoveries import jump, jump_target, record_restore
from revstore_member.state.mvcc.store import Store


def restore_to_external_log(
    file: Path,
    settings: MemberSettings,
    plugins: PluginManager,
    *,
    skip_hash_check: bool = False,
    revisions: Revisions = JUMP,
    note: str = "",
    file_layers: Layer | None = None,
    progress: Progress = no_progress,
) -> BuildResult:
    """Create the store, and ``settings.data_dir`` as a cache of it.

    Raises: the same errors as ``restore``, and Unavailable if the log is.
    """
    name, options = settings.consensus.name, settings.consensus.options
    exists = f"the store already exists; name a new one in the {name} options"
    cluster_id = SystemRandom().randrange(1, 1 << 64)

    def load(backend: Backend) -> Store:
        store = load_store(
            database, backend, settings.data_dir, progress, revisions.bump
        )
        drop_nospace(Alarms(store))
        record_restore(store, note, is_exact=not revisions.jumps)
        if revisions.jumps:
            # A new member replays the log, and one of the previous release would ignore
            # the jump's entry. There is only this one copy of the state, so no members
            # need to agree.
            jump(store, jump_target(store.revision, time()), note)
        store.set_applied(1, BOOTSTRAP_TERM)
        store.flushes.flush(sync=True)
        with backend.snapshot() as reader:
            if not log.create(cluster_id, log_snapshot(reader, cluster_id)):
                raise ConfigError(exists)
        return store

    layers = make_layers(plugins, settings.layers)
    with closing(LayeredLog(open_external_log(plugins, name, options), layers)) as log:
        if log.head() is not None:
            raise ConfigError(exists)
        opening = intact_backup(
            file,
            may_lack_checksum=skip_hash_check,
            progress=progress,
            layers=file_layers,
        )
        with opening as database, new_directory(settings, plugins) as directory:
            identity = Identity(CACHE_MEMBER_ID, cluster_id, 0)
            builder = MemberBuilder(settings, plugins, directory, identity)
            revision, meta = builder.write_backend(load)
            builder.write_log(meta, HardState(term=meta.term, commit=meta.index))
    return BuildResult(
        Identity(member_id(settings, cluster_id), cluster_id, 0), revision
    )
