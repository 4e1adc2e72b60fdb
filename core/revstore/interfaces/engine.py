"""A base class that turns an ordered key-value engine into a backend.

Subclass ``EngineBackend`` and ``EngineView``, and write their abstract methods. They get
only valid arguments, are never called after a close or in a forked child, and may raise
the engine's own exceptions. The optional methods of ``EngineView`` make reads faster.
``docs/plugins/writing.md`` is the tutorial.

Calls come from any thread, unless ``has_thread_affinity`` is set. A backend gets one call
at a time, except that ``open_view`` may run beside another call. Each view gets one call
at a time, beside all the others.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Generator, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from revstore.common import native
from revstore.common.platform import make_durable
from revstore.common.steps import advance
from revstore.errors import PluginError, PoisonedError, StorageError, UsageError
from revstore.interfaces import _engine_files as files
from revstore.interfaces._engine_chain import CHAIN_KEYSPACE, BatchChain
from revstore.interfaces._engine_guard import EngineGuard
from revstore.interfaces._engine_keys import KEY_LIMIT_MIN, KeyLayout
from revstore.interfaces._engine_reads import EngineSnapshot, OwnedView
from revstore.interfaces._engine_rows import KeyspaceReader
from revstore.interfaces._engine_threads import Caller, OwnerThread, ViewThreads
from revstore.interfaces._engine_view import EngineView
from revstore.interfaces.backend import (
    Backend,
    BackendStats,
    Durability,
    Snapshot,
    WriteBatch,
)
from revstore.interfaces.backend_tools import (
    FORKED,
    check_batch,
    guard_forks,
    make_immortal,
)

__all__ = ["EngineBackend", "EngineView"]

_NO_VERIFY = "this backend does not support verify"
_METHODS_OF_CAPABILITIES = {
    "reuses_space": "used_bytes",
    "compact": "compact_engine",
    "defers_deletes": "compact_engine",
    "verify": "verify_engine",
    "checkpoint": "checkpoint",
}


class EngineBackend(Backend):
    """The backend contract on top of a few calls to an engine."""

    has_keyspaces = False
    """True if the engine keeps keyspaces apart, as tables do, and accepts the empty key.
    Otherwise keys arrive with their keyspace as a prefix, so the engine may ignore
    keyspaces; no key is then empty, and no upper bound is None."""
    has_range_deletes = False
    """True if ``commit`` applies ``delete_ranges``. Otherwise, and with a key limit,
    their keys arrive in ``deletes``."""
    has_thread_affinity = False
    """True if a handle works only on the thread that created it. The engine then gets
    one thread, and each view another, on which ``open_view`` runs too."""
    key_bytes_max: int | None = None
    """The engine's key limit, if it has one. Longer keys are shortened with a hash."""

    def __init__(self, directory: Path, keyspaces: Sequence[str]) -> None:
        """Lock the directory, open the engine, and check that it has every batch.

        Raises: LockedError, CorruptionError, FormatError, StorageError, PluginError.
        """
        self.__check_declarations(keyspaces)
        self.directory = directory
        self.keyspaces = (*keyspaces, CHAIN_KEYSPACE)
        """The keyspaces that the engine will be asked for."""
        # Two underscores keep these apart from the attributes of subclasses.
        self.__layouts = {
            name: KeyLayout(name, self.has_keyspaces, self.key_bytes_max)
            for name in self.keyspaces
        }
        self.__readers = {
            name: KeyspaceReader(name, layout)
            for name, layout in self.__layouts.items()
        }
        self.__declared = {name: self.__readers[name] for name in keyspaces}
        self.__guard = EngineGuard(directory, self.is_damage, FORKED)
        self.__snapshots = set[EngineSnapshot]()
        self.__view_threads = ViewThreads(self.has_thread_affinity)
        self.__thread = Caller()
        self.__write_lock = native.Lock()
        self.__open_view_lock = native.Lock()
        self.__is_closed = False
        self.__has_committed = False
        self.__failure = ""
        guard_forks(self)
        with self.__guard.translating("cannot be opened"), ExitStack() as undo:
            make_durable(directory)
            self.__directory_lock = files.EngineLock(directory, "backend")
            undo.callback(self.__directory_lock.release)
            self.__chain = BatchChain(directory, self.key_bytes_max)
            if self.has_thread_affinity:
                self.__thread = OwnerThread("revstore-engine")
            undo.callback(self.__stop_threads)
            undo.callback(self.__abandon_engine)
            is_new = files.begin_creation(directory, "backend")
            self.__open(is_new)
            with self.__new_snapshot(self.__readers) as snapshot:
                self.__chain.load(snapshot)
            self.__used_bytes = self.__thread.call(self.used_bytes)
            if is_new:
                self.__sync()
                files.finish_creation(directory, "backend")
            undo.pop_all()

    # The methods that a subclass writes.

    @abstractmethod
    def open_engine(self, create: bool) -> None:
        """Open the engine in ``self.directory``. Raises: anything.

        If ``create`` is False, the store is known to exist. Pass that on if the engine
        would otherwise replace a store that has lost a file with an empty one.
        """

    @abstractmethod
    def commit(self, batch: WriteBatch) -> None:
        """Apply a batch atomically, and sync it to the disk. Raises: anything.

        In each keyspace, apply the deletes, whose keys may be absent, and then the puts
        in order. After an exception there are no more commits.
        """

    @abstractmethod
    def open_view(self) -> EngineView:
        """Return a view of all commits so far, and of no later one. Raises: anything."""

    @abstractmethod
    def close_engine(self) -> None:
        """Close the engine, whose views are closed already. Raises: anything.

        This also follows a failed ``open_engine``; its exceptions are then ignored.
        """

    # The methods that a subclass may write.

    def used_bytes(self) -> int | None:
        """Return the size without free pages, or None for the size of all files.

        The ``reuses_space`` capability needs this. It is called after each change.
        """
        return None

    def compact_engine(self) -> Iterator[None] | None:
        """Give free space back, for the ``compact`` capability; views may be open.

        Writes wait meanwhile. A generator lets them run at each ``yield``. An exception
        other than StorageError poisons the backend, as a failed commit does.
        """
        return None

    def verify_engine(self) -> list[str]:
        """Return one line per problem in the files, for the ``verify`` capability."""
        raise UsageError(_NO_VERIFY)

    def is_damage(self, error: Exception) -> bool:
        """Return True if an exception of the engine should become a CorruptionError."""
        return False

    def merge_log(self) -> bool:
        """Merge the engine's log before a commit; return True to have views reopened.

        A member always has a view open. This is for engines that can then never reuse
        their log. Only views of the last commit are reopened, so no reader notices.
        """
        return False

    # The backend contract.

    def write(self, batch: WriteBatch, durability: Durability) -> None:
        with self.__exclusive():
            check_batch(batch, durability, self.__declared, self.capabilities)
            self.__write(batch)

    def sync(self) -> None:
        with self.__exclusive():
            self.__sync()

    def snapshot(self) -> Snapshot:
        self.__guard.check_process()
        with self.__open_view_lock, self.__guard.translating("cannot be read"):
            self.__check_usable()
            return self.__new_snapshot(self.__declared)

    def stats(self) -> BackendStats:
        self.__check_usable()
        with self.__guard.translating("cannot be measured"):
            size = files.size_of_files(self.directory)
        used = size if self.__used_bytes is None else self.__used_bytes
        return BackendStats(size_bytes=max(size, used), size_in_use_bytes=used)

    def compact(self) -> Generator[None, None, None]:
        def run() -> Generator[None, None, None]:
            yield from self.compact_engine() or ()

        steps = run()
        try:
            while True:
                with self.__exclusive(), self.__changing("compacted", StorageError):
                    has_more = self.__thread.call(advance, steps)
                if not has_more:
                    return
                yield
        finally:
            if self.__guard.is_forked:
                make_immortal(steps)
            else:
                # After a close, the engine's thread is gone.
                thread = Caller() if self.__is_closed else self.__thread
                with self.__guard.translating("cannot be compacted"):
                    thread.call(steps.close)

    def verify(self) -> list[str]:
        with self.__exclusive(), self.__guard.translating("cannot be verified"):
            if not self.capabilities.verify:
                raise UsageError(_NO_VERIFY)
            return self.__thread.call(self.verify_engine)

    def close(self) -> None:
        if self.__guard.is_forked:
            return
        with self.__write_lock:
            with self.__open_view_lock:
                if self.__is_closed:
                    return
                self.__is_closed = True
            with self.__guard.translating("cannot be closed"), ExitStack() as finish:
                finish.callback(self.__directory_lock.release)
                finish.callback(self.__stop_threads)
                for snapshot in list(self.__snapshots):
                    snapshot.close()
                if self.__failure:
                    self.__abandon_engine()
                else:
                    finish.callback(self.__thread.call, self.close_engine)
                    self.__sync()

    def after_fork_in_child(self) -> None:
        """Reject all later calls (B-13)."""
        self.__guard.is_forked = True
        # This keeps the engine and its views, whose destructors could change the files.
        make_immortal(self)

    def __check_declarations(self, keyspaces: Sequence[str]) -> None:
        cls = type(self)
        for capability, method in _METHODS_OF_CAPABILITIES.items():
            is_missing = getattr(cls, method) is getattr(EngineBackend, method)
            if is_missing and getattr(self.capabilities, capability):
                raise PluginError(
                    f"{cls.__name__} declares {capability}=True; write its {method}() "
                    "method, or remove the capability"
                )
        if self.key_bytes_max is not None and self.key_bytes_max < KEY_LIMIT_MIN:
            raise PluginError(
                f"{cls.__name__}.key_bytes_max must be None, or at least {KEY_LIMIT_MIN}"
            )
        for name in keyspaces:
            if name == CHAIN_KEYSPACE or "\0" in name:
                raise UsageError(f"a keyspace cannot be named {name!r}")

    def __open(self, is_new: bool) -> None:
        create = not self.__chain.witnessed
        was_interrupted = is_new and create and files.engine_files(self.directory)
        try:
            self.__thread.call(self.open_engine, create)
        except Exception:
            if not was_interrupted:
                raise
            # Few engines create their files atomically. These have never held data.
            self.__abandon_engine()
            files.remove_engine_files(self.directory)
            self.__thread.call(self.open_engine, create)

    def __check_usable(self) -> None:
        self.__guard.check_process()
        if self.__is_closed:
            raise StorageError("the backend is closed")
        if self.__failure:
            raise PoisonedError(f"reopen the backend; a write failed: {self.__failure}")

    @contextmanager
    def __exclusive(self) -> Iterator[None]:
        self.__guard.check_process()
        with self.__write_lock:
            self.__check_usable()
            yield

    @contextmanager
    def __changing(self, verb: str, *harmless: type[Exception]) -> Iterator[None]:
        """Measure the engine after a change, or poison the backend if it fails."""
        with self.__guard.translating(f"cannot be {verb}"):
            try:
                yield
                self.__used_bytes = self.__thread.call(self.used_bytes)
            except harmless:
                raise
            except BaseException as exc:  # An interrupt leaves the outcome unknown too.
                self.__failure = str(exc) or type(exc).__name__
                raise

    def __new_snapshot(self, readers: dict[str, KeyspaceReader]) -> EngineSnapshot:
        # Read the number first: beside a commit it may be too low, but never too high.
        number = self.__chain.last
        view = self.__new_view()
        return EngineSnapshot(view, number, readers, self.__guard, self.__snapshots)

    def __new_view(self) -> OwnedView:
        return OwnedView(self.open_view, self.__view_threads)

    def __sync(self) -> None:
        # Commits are durable, but a killed process may not have synced its last one.
        if not self.__has_committed:
            self.__write(WriteBatch())

    def __write(self, batch: WriteBatch) -> None:
        with self.__changing("written"):
            if self.__thread.call(self.merge_log):
                self.__reopen_current_views()
            self.__thread.call(self.commit, self.__encode(batch))
            self.__chain.last += 1
            if self.capabilities.durability_max is Durability.SYNC:
                # Some engines sync a new file, but not its name.
                files.sync_directories(self.directory)
                self.__chain.record()
            self.__has_committed = True

    def __reopen_current_views(self) -> None:
        with self.__open_view_lock:
            for snapshot in list(self.__snapshots):
                if snapshot.batch_number == self.__chain.last:
                    snapshot.replace_view(self.__new_view())

    def __encode(self, batch: WriteBatch) -> WriteBatch:
        """Return a batch as the engine stores it, with the next link of the chain."""
        stored = WriteBatch()
        keyspaces = batch.keyspaces | {CHAIN_KEYSPACE: self.__chain.next_link()}
        for name, changes in keyspaces.items():
            layout = self.__layouts[name]
            encoded = stored.keyspaces[name] = layout.encode_rows(changes)
            ranges = [r for r in changes.delete_ranges if r[1] is None or r[0] < r[1]]
            if self.has_range_deletes and self.key_bytes_max is None:
                encoded.delete_ranges = [layout.bounds(*r) for r in ranges]
            elif ranges:
                with self.__open_view_lock:
                    view = self.__new_view()
                with closing(view):
                    encoded.deletes += view.read(
                        self.__readers[name].stored_keys, ranges
                    )
        return stored

    def __stop_threads(self) -> None:
        self.__view_threads.stop()
        self.__thread.stop()

    def __abandon_engine(self) -> None:
        # The first failure is the one to report.
        with suppress(Exception), self.__guard.translating("cannot be closed"):
            self.__thread.call(self.close_engine)
