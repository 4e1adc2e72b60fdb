"""Opens a stopped member's data directory, or builds a new one from existing data.

Invariants:

1. A new directory is valid only after ``DataDir.complete``. An interrupted attempt is
   cleaned up either immediately or by the next attempt.
2. As in a running member, the backend is synced before the snapshot marker is written
   to the log.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec

from revstore.errors import ConfigError, CorruptionError, LockedError
from revstore.interfaces.backend import Backend
from revstore.types import ConfState, Entry, HardState, SnapshotMeta
from revstore_commands.offline.ownership import keeping_owner, warn_if_locked_out
from revstore_member.replica.damage import repair_files as files
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup.bootstrap import (
    PluginFactory,
    make_layers,
    open_backend,
    open_wal,
)
from revstore_member.replica.startup.checks import in_use_error, is_used_backend
from revstore_member.replica.startup.datadir import (
    MEMBER,
    DataDir,
    has_data,
    read_manifest,
)
from revstore_member.replica.startup.manifest import JUMPS
from revstore_member.replica.startup.stopped_member import (
    SourceOptions,
    StoppedMember,
    find_log,
    open_stopped_member,
    save_for_startup,
)
from revstore_member.replica.storage.snapshot_inbox import FileInbox
from revstore_member.state.apply import entries
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.mvcc.store import Store


class Identity(msgspec.Struct, frozen=True):
    """A member's IDs."""

    member_id: int
    cluster_id: int
    log_id: int
    """See ``revstore_member.replica.damage.log_ids``: votes with a different log ID are ignored."""


class BuildResult(msgspec.Struct, frozen=True):
    """The outcome of a restore or migration."""

    identity: Identity
    revision: int
    entries: int = 0
    """Number of log entries left to apply on the next startup."""
    warnings: tuple[str, ...] = ()


def open_existing(
    path: Path,
    options: SourceOptions,
    plugins: PluginFactory,
    stack: ExitStack,
    *,
    verify: bool = True,
) -> StoppedMember:
    """Like ``open_stopped_member``, for a command that root may run."""
    wal_dir = find_log(path, read_manifest(path), options.wal_dir)
    stack.enter_context(keeping_owner(path, wal_dir))
    return open_stopped_member(path, options, plugins, stack, verify=verify)


def describe_moves(
    source: Path, wal_dir: Path | None, copy: MemberSettings
) -> tuple[str, ...]:
    """Report the parts that have a place of their own in ``source``, but not in its copy."""
    manifest = {}
    with suppress(CorruptionError):
        manifest = read_manifest(source)
    places = {"log": find_log(source, manifest, wal_dir)} if not copy.wal_dir else {}
    if manifest:
        places["backend"] = source / MEMBER / manifest["backend"]
    new_places = {
        "log": copy.data_dir / MEMBER / "wal",
        "backend": copy.data_dir / MEMBER / copy.backend.name,
    }
    return tuple(
        f"the {part} was in {place.resolve()}, but its copy is in {new_places[part]}"
        for part, place in places.items()
        if _is_placed(place, source) and not _is_placed(new_places[part], copy.data_dir)
    )


def _is_placed(part: Path, data_dir: Path) -> bool:
    return part.is_mount() or part.resolve().parent != (data_dir / MEMBER).resolve()


def check_is_new(target: Path, source: Path | None = None) -> None:
    """Raise ConfigError if ``target`` has data, or is inside ``source``."""
    if files.is_moving(target):  # The next start would move the new data too.
        files.check_in_place(target)
    if has_data(target):
        raise ConfigError(
            f"{target} already contains data; remove it, or choose another --data-dir"
        )
    if source is not None and target.resolve().is_relative_to(source.resolve()):
        raise ConfigError(f"{target} is inside {source}; choose a separate directory")


@contextmanager
def new_directory(
    settings: MemberSettings,
    plugins: PluginFactory,
    source: Path | None = None,
    marks: Iterable[str] = (),
    *,
    jumps: bool = False,
) -> Iterator[DataDir]:
    """Create a data directory, and mark it complete if the block succeeds.

    ``source`` is the directory of the same member that the new one replaces. The new one
    gets its notes, and an empty note for each of ``marks``. ``jumps`` says that the store
    will jump at its first start, which keeps out the releases that would not.
    """
    path = settings.data_dir
    check_is_new(path, source and source / "member")
    # etcd usually runs as another user than revstore.
    predecessor = source if source and has_data(source) else None
    if predecessor:
        jumps = jumps or JUMPS in read_manifest(predecessor)
    names = settings.backend.name, settings.wal.name
    layers = make_layers(plugins, settings.layers)
    with (
        keeping_owner(path, settings.wal_dir, predecessor),
        closing(
            DataDir(path, settings.wal_dir, *names, layers, jumps=jumps)
        ) as directory,
    ):
        if not directory.is_new:  # Another process got there first.
            check_is_new(path)
        yield directory
        files.replace_notes(path, source)
        for name in marks:
            files.RepairFiles(path).write_note(name, b"")
        directory.complete()
    warn_if_locked_out(path, settings.wal_dir)


@dataclass
class MemberBuilder:
    """Populates a new data directory: first the backend, then the log."""

    settings: MemberSettings
    plugins: PluginFactory
    directory: DataDir
    identity: Identity

    def write_backend(
        self, load: Callable[[Backend], Store]
    ) -> tuple[int, SnapshotMeta]:
        """Create, ``load`` and sync the backend; return its revision and position."""
        choice, path = self.settings.backend, self.directory.backend_path
        layers = self.directory.layers
        try:
            backend = open_backend(self.plugins, choice, path, layers)
        except LockedError as exc:  # The directory is ours, so it opened another place.
            raise in_use_error("backend", choice.name) from exc
        with closing(backend):
            if is_used_backend(backend):
                raise in_use_error("backend", choice.name)
            store = load(backend)
            store.flushes.flush(sync=True)
            conf = ClusterState(store).conf_state() or ConfState()
            store.close()
            if not backend.capabilities.persistent:
                inbox = FileInbox(
                    self.directory.path / MEMBER / "snapshot.in", layers=layers
                )
                ids = self.identity
                save_for_startup(backend, inbox, ids.member_id, ids.cluster_id)
        return store.revision, SnapshotMeta(
            store.applied_index, store.applied_term, conf
        )

    def write_log(
        self, meta: SnapshotMeta, state: HardState, batches: Iterable[list[Entry]] = ()
    ) -> None:
        """Create a log that starts after ``meta``.

        No log entry contains the loaded state, so members that join later will need a
        snapshot.
        """
        choice, ids = self.settings.wal, self.identity
        metadata = entries.encode_metadata(ids.member_id, ids.cluster_id, ids.log_id)
        path, layers = self.directory.wal_path, self.directory.layers
        wal = open_wal(self.plugins, choice, path, layers, metadata)
        with closing(wal):
            if wal.recovery().metadata != metadata:
                raise in_use_error("wal", choice.name)
            if meta.index:
                wal.save_snapshot(meta)
            for batch in batches:
                wal.append(None, batch)
                wal.sync()
            commit = max(state.commit, meta.index)
            wal.append(msgspec.structs.replace(state, commit=commit), [])
            wal.sync()
