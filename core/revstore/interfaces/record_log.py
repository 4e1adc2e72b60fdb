"""A base class that turns any store of numbered records into a write-ahead log.

Subclass ``RecordLog``, and write its abstract methods as plain blocking calls. All of
them run on one thread, never after a close or in a forked child, and may raise the
engine's own exceptions. ``docs/plugins/logs.md`` is the tutorial.

Appends that wait together become one record, so one atomic write makes them durable.
Records are numbered 1, 2, 3 and so on, and never change. A lost record therefore leaves
a gap, or an end below the number in the witness file.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from revstore.common import native
from revstore.common.damage import damaged
from revstore.common.fork import guard_forks, make_immortal
from revstore.common.platform import make_durable
from revstore.errors import CorruptionError, PoisonedError, StorageError, UsageError
from revstore.interfaces import _engine_files as files
from revstore.interfaces._engine_guard import EngineGuard
from revstore.interfaces._engine_threads import OwnerThread
from revstore.interfaces._log_contents import LogContents
from revstore.interfaces._log_records import Head, Record, decode_record, encode_record
from revstore.interfaces.wal import OnDurable, Wal, WalRecovery, WalStats
from revstore.types import Entry, HardState, SnapshotMeta

__all__ = ["RecordLog"]

_FORKED = "this log was opened before a fork, and cannot be used in the child"


class RecordLog(Wal):
    """The log contract on top of a few calls to an engine."""

    def __init__(self, directory: Path, metadata: bytes, threaded: bool) -> None:
        """Lock the directory, open the engine, and verify every record.

        Raises: LockedError, CorruptionError, FormatError, StorageError.
        """
        self.directory = directory
        # Two underscores keep these apart from the attributes of subclasses.
        self.__threaded = threaded
        self.__guard = EngineGuard(directory, self.is_damage, _FORKED)
        self.__stats = WalStats()
        self.__mutex = native.Lock()
        """Guards the contents. It is never held during I/O or a callback."""
        self.__flush_lock = native.Lock()
        self.__is_flush_queued = False
        self.__is_closed = False
        self.__failure: StorageError | None = None
        self.__last_read: Record | None = None
        guard_forks(self)
        with self.__guard.translating("cannot be opened"), ExitStack() as undo:
            make_durable(directory)
            self.__directory_lock = files.EngineLock(directory, "log")
            undo.callback(self.__directory_lock.release)
            self.__thread = OwnerThread("revstore-log")
            undo.callback(self.__thread.stop)
            undo.callback(self.__abandon_engine)
            self.__thread.call(self.__open, metadata)
            undo.pop_all()

    # The methods that a subclass writes.

    @abstractmethod
    def open_engine(self, create: bool) -> None:
        """Open the engine in ``self.directory``. Raises: anything.

        If ``create`` is True, the directory has none of the engine's files. The engine
        is then closed, and opened again.
        """

    @abstractmethod
    def write_record(self, number: int, data: bytes) -> None:
        """Store a new record atomically, and sync it to the disk. Raises: anything.

        The number is one above the highest. After an exception nothing more is written.
        """

    @abstractmethod
    def read_record(self, number: int) -> bytes | None:
        """Return a record's data, or None if it is absent. Raises: anything."""

    @abstractmethod
    def record_numbers(self) -> Iterable[int]:
        """Yield the numbers of all stored records, in any order. Raises: anything."""

    @abstractmethod
    def delete_records(self, numbers: range) -> None:
        """Delete the oldest records, some of which may be absent. Raises: anything.

        This need not be atomic or durable, and may keep some of them.
        """

    @abstractmethod
    def close_engine(self) -> None:
        """Close the engine. Raises: anything.

        This also follows a failed ``open_engine``; its exceptions are then ignored.
        """

    def is_damage(self, error: Exception) -> bool:
        """Return True if an exception of the engine should become a CorruptionError."""
        return False

    # The log contract.

    def recovery(self) -> WalRecovery:
        return self.__recovery

    def stats(self) -> WalStats:
        return self.__stats

    def append(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        with self.__changing() as contents:
            contents.append(hard_state, entries, on_durable)
            if self.__threaded and not self.__is_flush_queued:
                self.__is_flush_queued = True
                self.__thread.post(self.__flush)

    def sync(self) -> None:
        self.__check_open()
        self.__wait_for_flush()

    def save_snapshot(self, meta: SnapshotMeta) -> None:
        with self.__changing() as contents:
            contents.mark(meta)
        self.sync()

    def purge_to(self, index: int) -> None:
        self.sync()
        with self.__changing() as contents:
            contents.purge(index)
        # Only a durable head may say that records are no longer needed.
        self.sync()
        self.__thread.call(self.__delete_unneeded)

    def first_index(self) -> int:
        return self.__contents.head.first

    def last_index(self) -> int:
        return self.__contents.head.last

    def term(self, index: int) -> int | None:
        self.__guard.check_process()
        with self.__mutex:
            return self.__contents.term(index)

    def read(self, lo: int, hi: int, bytes_max: int = 0) -> list[Entry]:
        self.__check_open()
        contents = self.__contents
        while True:
            with self.__mutex:
                head, removals = contents.head, contents.removals
            if not head.first <= lo <= hi <= head.last + 1:
                raise UsageError(
                    f"entries {lo} to {hi - 1} are not within {head.first} to {head.last}"
                )
            if (entries := self.__try_read(lo, hi, bytes_max, removals)) is not None:
                return entries

    def close(self) -> None:
        if self.__guard.is_forked:
            return
        with self.__mutex:
            if self.__is_closed:
                return
            self.__is_closed = True
        with self.__guard.translating("cannot be closed"), ExitStack() as finish:
            finish.callback(self.__directory_lock.release)
            finish.callback(self.__thread.stop)
            try:
                self.__wait_for_flush()
            except BaseException:
                self.__abandon_engine()
                raise
            self.__thread.call(self.close_engine)

    def after_fork_in_child(self) -> None:
        """Reject all later calls, since the log's thread is gone."""
        self.__guard.is_forked = True
        # This keeps the engine, whose destructor could change the files.
        make_immortal(self)

    # Opening, on the log's thread.

    def __open(self, metadata: bytes) -> None:
        witnessed = files.read_witness(self.directory)
        is_unfinished = files.begin_creation(self.directory, "log")
        create = is_unfinished and not witnessed
        if create:
            self.__create_engine()
        damage = _damage_at(None)
        # A power failure can leave the witness empty, so only its absence counts.
        if not (create or files.has_witness(self.directory)):
            damage = f"is not empty, as a new log's directory must be, or {damage}"
        with self.__guard.translating("cannot be opened", damage):
            self.open_engine(False)
            self.__lowest, highest = _bounds(self.record_numbers())
        if highest < witnessed or not (highest or create):
            problem = f"the log ends too early, because {files.LOSS_CAUSE}"
            raise self.__damaged(highest + 1, problem)
        last = self.__load(highest) if highest else Record(0, Head(metadata))
        head = last.head
        fresh = Record(highest + 1, head)
        self.__contents = LogContents(fresh)
        for number in range(head.oldest_record, highest):
            self.__contents.recover(self.__load(number))
        self.__contents.recover(last)
        # A killed process may not have synced its last record; a new one does (W-06).
        self.__write(fresh)
        if is_unfinished:
            files.finish_creation(self.directory, "log")
        self.__recovery = WalRecovery(
            head.metadata, head.hard_state, head.snapshot, head.first, head.last
        )

    def __create_engine(self) -> None:
        # Few engines create their files atomically. These have never held data.
        files.remove_engine_files(self.directory)
        self.open_engine(True)
        # Some never sync their new files. Closing a file of an open engine would drop
        # its POSIX locks, so close the engine first.
        self.close_engine()
        files.sync_files(self.directory)

    def __abandon_engine(self) -> None:
        # The first failure is the one to report.
        with suppress(Exception), self.__guard.translating("cannot be closed"):
            self.__thread.call(self.close_engine)

    # Reading.

    def __try_read(
        self, lo: int, hi: int, bytes_max: int, removals: int
    ) -> list[Entry] | None:
        """Return None if another thread removes entries meanwhile."""
        entries: list[Entry] = []
        size = 0
        while (index := lo + len(entries)) < hi:
            if (part := self.__read_part(index, hi, removals)) is None:
                return None
            for count, entry in enumerate(part if bytes_max else (), 1):
                size += len(entry.data)
                if size >= bytes_max:
                    return [*entries, *part[:count]]
            entries += part
        return entries

    def __read_part(self, lo: int, hi: int, removals: int) -> Sequence[Entry] | None:
        """Return a range's first entries, from memory or from one record."""
        with self.__mutex:
            if self.__contents.removals != removals:
                return None
            place = self.__contents.locate(lo, hi)
        if isinstance(place, list):
            return place
        number, end = place
        record = self.__last_read
        if record is None or record.number != number:
            record = self.__last_read = self.__thread.call(self.__load_if_kept, number)
        if record is None:
            return None
        start = record.entries[0].index
        return record.entries[lo - start : end - start]

    def __load_if_kept(self, number: int) -> Record | None:
        self.__check_open()
        is_purged = number < self.__contents.head.oldest_record
        return None if is_purged else self.__load(number)

    def __load(self, number: int) -> Record:
        with self.__guard.translating("cannot be read", _damage_at(number)):
            data = self.read_record(number)
        if data is None:
            raise self.__damaged(number, "the record is missing")
        # Damage to an engine's files can turn a record into text or a number.
        is_binary = isinstance(data, bytes | bytearray | memoryview)
        record = decode_record(data) if is_binary else None
        if record is None or record.number != number:
            raise self.__damaged(number, "the record is not the one that was written")
        return record

    def __damaged(self, number: int, problem: str) -> CorruptionError:
        return damaged(self.directory, f"{_damage_at(number)}: {problem}")

    # Writing.

    def __check_open(self) -> None:
        self.__guard.check_process()
        if self.__is_closed:
            raise StorageError("the log is closed")

    def __check_healthy(self) -> None:
        if (failure := self.__failure) is not None:
            raise PoisonedError(
                f"reopen the log; a write failed: {failure}"
            ) from failure

    @contextmanager
    def __changing(self) -> Iterator[LogContents]:
        self.__check_open()
        with self.__mutex:
            self.__check_healthy()
            yield self.__contents

    def __wait_for_flush(self) -> None:
        if self.__threaded:
            self.__thread.call(self.__flush)
        else:
            self.__flush()
        self.__check_healthy()

    def __flush(self) -> None:
        """Make the changes so far durable, and run their callbacks on this thread."""
        pending = self.__contents.pending
        with self.__flush_lock:
            with self.__mutex:
                self.__is_flush_queued = False
                # Later changes queue another flush, so that reads get their turn.
                remaining = len(pending)
            try:
                while remaining > 0 and self.__failure is None:
                    remaining -= self.__flush_record()
            except BaseException as exc:  # An interrupt leaves the outcome unknown too.
                self.__fail(exc)
                if (
                    isinstance(exc, KeyboardInterrupt | SystemExit)
                    and not self.__threaded
                ):
                    raise
            finally:
                while self.__failure is not None and pending:
                    with suppress(Exception):  # The later callbacks must run too.
                        self.__acknowledge()

    def __flush_record(self) -> int:
        """Write the oldest changes as one record, and return their number."""
        with self.__mutex:
            record, count = self.__contents.next_record()
        if record is not None:
            self.__thread.call(self.__write, record)
            with self.__mutex:
                self.__contents.note_written(record)
        for _ in range(count):
            self.__acknowledge()
        return count

    def __acknowledge(self) -> None:
        with self.__mutex:
            change = self.__contents.pending.popleft()
        if change.on_durable is not None:
            change.on_durable(self.__failure)

    def __fail(self, error: BaseException) -> None:
        """Reject all later changes (W-08)."""
        if isinstance(error, StorageError):
            failure = error
        else:
            failure = StorageError(f"{self.directory} cannot be written: {error!r}")
            failure.__cause__ = error
        with self.__mutex:
            self.__failure = self.__failure or failure

    def __write(self, record: Record) -> None:
        data = encode_record(record)
        with self.__guard.translating("cannot be written"):
            start = native.perf_counter()
            self.write_record(record.number, data)
            # Some engines sync a new file, but not its name.
            files.sync_directories(self.directory)
            self.__stats.syncs.observe(native.perf_counter() - start)
            files.write_witness(self.directory, record.number)

    def __delete_unneeded(self) -> None:
        numbers = range(self.__lowest, self.__contents.head.oldest_record)
        self.__last_read = None
        if not numbers:
            return
        try:
            with self.__guard.translating("cannot be purged"):
                self.delete_records(numbers)
        except BaseException as exc:  # A sync may have failed, and lost other pages.
            self.__fail(exc)
            raise
        self.__lowest = numbers.stop


def _damage_at(number: int | None) -> str:
    place = "an unknown offset" if number is None else f"offset {number} of its records"
    return f"is damaged at {place}"


def _bounds(numbers: Iterable[int]) -> tuple[int, int]:
    """Return the lowest and the highest number, or (1, 0) if there is none."""
    lowest = highest = 0
    for number in numbers:
        lowest = min(lowest or number, number)
        highest = max(highest, number)
    return max(lowest, 1), highest
