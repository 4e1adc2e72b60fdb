"""Opens a member in its data directory, and closes it again."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial
from typing import NamedTuple

from revstore.common import logs
from revstore.errors import OutdatedError
from revstore.interfaces.external_log import LostEntriesError
from revstore.plugin.manager import PluginManager
from revstore_member.replica.damage import notes
from revstore_member.replica.damage.notes import lift_restrictions, try_note
from revstore_member.replica.damage.repair_files import RepairFiles
from revstore_member.replica.mode import EMBEDDED, MANUAL, Mode
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.replica.space.retention_file import RetentionFile
from revstore_member.replica.space.volumes import Volumes
from revstore_member.replica.startup import layout
from revstore_member.replica.startup.bootstrap import (
    LostLogError,
    close_quietly,
    make_layers,
    open_replica,
)
from revstore_member.replica.startup.checks import MemberStorage
from revstore_member.replica.startup.datadir import DataDir
from revstore_member.replica.startup.preload import load_deferred_modules
from revstore_member.replica.startup.start import IDS_FROM_LOG, Start

LOG = logs.get(__name__)


class OpenMember(NamedTuple):
    """An open member. Close it with ``close_member``."""

    replica: Replica
    directory: DataDir


def open_member(
    settings: MemberSettings,
    plugins: PluginManager,
    shell: Shell,
    start: Start,
    *,
    threaded: bool,
    mode: Mode = MANUAL,
) -> OpenMember:
    """Open a member's data and create its replica, which the shell must pump.

    A newly created data directory is removed on failure. If ``threaded`` is true, the
    log gets its own thread.

    Raises:
        ConfigError: the settings do not match the directory.
        PluginError: a plugin cannot be used.
        StorageError: the directory is locked, corrupt, outdated or unreadable.
    """
    if mode is not EMBEDDED:
        load_deferred_modules()
    layers = make_layers(plugins, settings.layers)
    names = settings.backend.name, settings.wal.name
    directory = DataDir(settings.data_dir, settings.wal_dir, *names, layers)
    try:
        files = RepairFiles(directory.path, directory.wal_path, settings.backend.name)
        restriction = notes.find_restriction(files, settings.data_dir)
        if restriction and not (directory.is_new or settings.force_new_cluster):
            raise restriction  # The member is known to lack entries.
        directory.record_layers()
        if layers is not None:
            LOG.info("writing through layers", layers=layers.describe())
        inbox = files.make_inbox(layers)
        if directory.is_new:  # The notes on an earlier log's identity may be left.
            for name in (layout.DEPLOYMENT, layout.FORCINGS, layout.OUTLIVED):
                try_note(files, name, None)
        has_log = (
            not directory.is_new
            and start.joining in (None, IDS_FROM_LOG)
            and plugins.find("wal", settings.wal.name).capabilities.persistent
        )
        storage = MemberStorage(
            directory.backend_path,
            directory.wal_path,
            inbox,
            files,
            has_log,
            directory.is_new,
            layers,
        )
        replica = open_replica(
            settings,
            plugins,
            shell,
            storage,
            start,
            threaded=threaded,
            mode=mode,
            volumes=Volumes(directory.backend_path, directory.wal_path),
        )
    except BaseException as exc:
        if isinstance(exc, LostLogError):
            directory.remove_new_log()
        directory.close()
        raise
    member = OpenMember(replica, directory)
    try:
        # Later, this could remove a note that the running member has just written.
        is_forced = settings.force_new_cluster and replica.wal.last_index()
        if directory.is_new or is_forced:
            lift_restrictions(files)
        directory.complete()
        ids = replica.cluster_id, replica.member_id, replica.log_id
        samples = RetentionFile(directory.path, ids, replica.store)
        replica.retention.resume(samples, samples.load(replica.wal))
    except BaseException:
        close_quietly(partial(close_member, member))
        raise
    return member


def close_member(member: OpenMember) -> None:
    """Stop the replica, make its data durable, and close it.

    If the replica has failed, nothing is written and further errors are suppressed,
    since ``Replica.failure`` already holds the cause.

    Raises:
        StorageError: the last flush or sync failed. Everything is closed anyway.
    """
    replica, directory = member
    # If an external log has lost entries, this directory may be their only copy.
    failed = not isinstance(replica.failure, LostEntriesError | None)
    if isinstance(replica.failure, OutdatedError):
        # The disk is healthy, so mark the data as stale; that way the next startup
        # fails without contacting other members.
        replica.cluster.set_outdated(True)
        failed = False
    replica.stop()
    with ExitStack() as closing:
        closing.callback(directory.close)
        for close in (replica.backend.close, replica.wal.close, replica.store.close):
            closing.callback(partial(close_quietly, close) if failed else close)
        closing.callback(replica.listeners.close)
        if replica.policies is not None:
            closing.callback(replica.policies.close)
        if not failed:
            replica.flusher.flush_at_close()
            replica.retention.close()
