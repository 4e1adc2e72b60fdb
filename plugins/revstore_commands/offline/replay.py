"""Turns a plugin's ``History`` into a backup file, by replaying it in a scratch store.

The file is then restored like any other, so every backend and option works with it.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from revstore.common import logs
from revstore.common.clock import MonotonicClock
from revstore.common.closing import Closing
from revstore.common.paths import AnyPath, absolute_path
from revstore.common.platform import try_lock
from revstore.common.steps import finish
from revstore.common.url_secrets import split_url
from revstore.errors import StorageError, UsageError
from revstore.interfaces.backend import Backend
from revstore.interfaces.layer import Layer
from revstore.interfaces.listener import History, Replayer, StateHashes
from revstore.plugin.listeners import find_restorer, listener_flags, restore_flags
from revstore.plugin.manager import PluginManager
from revstore_commands.offline.datadir import check_is_new
from revstore_commands.offline.ownership import keeping_owner
from revstore_member.backup.file import Progress, no_progress, open_own_snapshot
from revstore_member.backup.hashes import hash_state
from revstore_member.backup.load import drop_nospace, load_store
from revstore_member.backup.save import Backup
from revstore_member.layers.files import FrameWriter
from revstore_member.replica.settings import PluginChoice
from revstore_member.replica.startup.bootstrap import open_backend
from revstore_member.replica.startup.datadir import MEMBER
from revstore_member.replica.startup.manifest import has_data
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.apply.dispatch import StateMachine
from revstore_member.state.auth.store import AuthStore
from revstore_member.state.lease.lessor import Lessor
from revstore_member.state.mvcc.store import Store

LOG = logs.get(__name__)

SCRATCH_PREFIX = ".revstore-restore-"
SCRATCH_BACKEND = "lmdb"


class Replayed(NamedTuple):
    """A backup file, and what a plugin says about its state if it has made the file."""

    file: Path
    description: str = ""
    note: str = ""
    layers: Layer | None = None
    """Set if the file is a temporary one, which was written through these."""


def make_machine(store: Store) -> StateMachine:
    """Return a state machine that runs without a member."""
    clock, random = MonotonicClock(), Random(0)
    # The minimum TTL was applied before each grant was proposed.
    lessor = Lessor(store, clock, min_ttl_s=0, random=random)
    auth = AuthStore(store, clock=clock, random=random)
    return StateMachine(store, lessor, auth, Alarms(store), ClusterState(store))


def apply_entry(machine: StateMachine, data: bytes) -> int:
    """Apply an entry's data and do the background work; return the revision."""
    store = machine.store
    machine.apply_entry(data)
    store.drain_events()
    # The clock stands still, so only the amount of data makes a flush due.
    if store.flushes.is_due(0.0) or store.flushes.overloaded():
        store.flushes.flush(sync=False)
    while store.compaction_pending():
        if not store.compaction_step() or store.flushes.is_due(0.0):
            store.flushes.flush(sync=False)
    return store.revision


class ScratchStore(Replayer, Closing):
    """See ``Replayer``. Its memory use does not depend on the amount of data."""

    def __init__(self, directory: Path, layers: Layer | None = None) -> None:
        """All files are written through ``layers``."""
        self._directory = directory / "store"
        self._layers = layers
        self.has_layers = layers is not None
        self._open = ExitStack()
        self._machine: StateMachine

    def load(self, backup: Path, bump_revision: int = 0) -> None:
        self._load(backup, None, bump_revision)

    def load_chunks(self, chunks: Iterable[bytes], file: Path) -> None:
        try:
            self._write(chunks, file)
            self._load(file, self._layers, 0)
        finally:
            file.unlink(missing_ok=True)

    def repeat_restore(self, revision: int) -> None:
        drop_nospace(self._machine.alarms)
        if bump := revision - self._machine.store.revision:
            file = self._directory.with_name("before-bump.db")
            try:
                self.save(file)
                self._load(file, self._layers, bump)
            finally:
                file.unlink(missing_ok=True)

    def _load(self, file: Path, file_layers: Layer | None, bump_revision: int) -> None:
        backend, scratch = self._new_backend(), self._directory
        with open_own_snapshot(file, file_layers) as database:
            self._use(
                load_store(database, backend, scratch, no_progress, bump_revision)
            )

    def _write(self, chunks: Iterable[bytes], file: Path) -> None:
        if self._layers is not None:
            chunks = map(FrameWriter(self._layers).encode, chunks)
        try:
            with file.open("wb") as output:
                output.writelines(chunks)
        except OSError as exc:
            hint = "set TMPDIR to a directory with more space"
            raise StorageError(f"cannot write {file}: {exc}; {hint}") from exc

    def load_with(self, load: Callable[[Backend], Store]) -> StateMachine:
        """Let ``load`` fill an empty backend; return the machine for its store."""
        self._use(load(self._new_backend()))
        return self._machine

    def clear(self) -> None:
        self._use(Store(self._new_backend()))

    def _new_backend(self) -> Backend:
        self.close()
        self._open.callback(shutil.rmtree, self._directory, ignore_errors=True)
        choice = PluginChoice(SCRATCH_BACKEND)
        backend = open_backend(PluginManager(), choice, self._directory, self._layers)
        self._open.callback(backend.close)
        return backend

    def _use(self, store: Store) -> None:
        self._open.callback(store.close)
        self._machine = make_machine(store)

    def apply(self, data: bytes) -> int:
        return apply_entry(self._machine, data)

    def hashes(self) -> StateHashes:
        store = self._machine.store
        store.flushes.flush(sync=False)
        with store.backend.snapshot() as snapshot:
            return finish(hash_state(snapshot))

    def save(self, file: Path) -> None:
        """Write the state as a backup file. Raises: StorageError."""
        store = self._machine.store
        store.flushes.flush(sync=False)
        with store.backend.snapshot() as snapshot:
            self._write(Backup(snapshot).steps(), file)

    def close(self) -> None:
        """Delete the store."""
        self._open.close()


@contextmanager
def replayed(
    history: History,
    target: Path,
    progress: Progress = no_progress,
    layers: Layer | None = None,
) -> Iterator[Replayed]:
    """Yield a backup file for restoring to the directory ``target``, with its ``layers``.

    Raises:
        RevstoreError: the history cannot be replayed.
    """
    with scratch_directory(target) as scratch:
        with ScratchStore(scratch, layers) as store:
            description = history.replay(store, scratch, progress)
            store.save(scratch / "replayed.db")
        yield Replayed(scratch / "replayed.db", description, history.note, layers)
    if has_data(target):
        with keeping_owner(target):
            history.on_restored(target / MEMBER)


@contextmanager
def as_backup_file(
    source: AnyPath, target: Path, arguments: Mapping[str, Any], layers: Layer | None
) -> Iterator[Replayed]:
    """Yield ``source`` if it is a path, or else a backup of the URL's history."""
    values = {name.replace("_", "-"): value for name, value in arguments.items()}
    is_url = split_url(source) is not None
    known = {*restore_flags(), *listener_flags()} if is_url else set()
    if unknown := sorted(values.keys() - known):
        kind = "URL" if is_url else "file"
        name = unknown[0].replace("-", "_")
        raise UsageError(f"restore has no argument {name!r} for a {kind}")
    if not is_url:
        yield Replayed(absolute_path(source))
        return
    check_is_new(target)
    history = find_restorer(str(source)).open(str(source), values)
    with replayed(history, target, layers=layers) as result:
        for warning in history.warnings:
            LOG.warn(warning)
        yield result


@contextmanager
def scratch_directory(near: Path | None = None) -> Iterator[Path]:
    """Yield a private directory: in TMPDIR if it is set, or else next to ``near``.

    The system's default is the last choice, because it may be small or in memory.
    """
    parent = Path(tempfile.gettempdir())
    if near is not None and not os.environ.get("TMPDIR"):
        existing = next(path for path in near.parents if path.exists())
        parent = existing if os.access(existing, os.W_OK) else parent
    _remove_abandoned(parent)
    with ExitStack() as stack:
        try:
            path = Path(tempfile.mkdtemp(prefix=SCRATCH_PREFIX, dir=parent))
            stack.callback(shutil.rmtree, path, ignore_errors=True)
            lock = stack.enter_context((path / "locking").open("wb"))
            try_lock(lock.fileno())
            (path / "locking").rename(path / "lock")
        except OSError as exc:
            text = f"cannot create a temporary directory in {parent}: {exc}"
            raise StorageError(f"{text}; set TMPDIR to another one") from exc
        yield path


def _remove_abandoned(parent: Path) -> None:
    """Remove the scratch directories of killed processes."""
    for path in parent.glob(f"{SCRATCH_PREFIX}*"):
        with suppress(OSError), (path / "lock").open("r+b") as lock:
            if try_lock(lock.fileno()):
                shutil.rmtree(path)


@contextmanager
def scratch_store() -> Iterator[tuple[Replayer, Path]]:
    """See ``CommandTools.scratch_store``."""
    with scratch_directory() as scratch, ScratchStore(scratch) as store:
        yield store, scratch
