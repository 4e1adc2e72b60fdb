"""The RocksDB backend: one column family, with a one-byte prefix per keyspace.

Invariants:

1. All keyspaces share one column family. RocksDB guarantees an atomic batch with a
   single sequence number, and consistent read views, only within a column family (B-01,
   B-05).
2. Prefix 0 is reserved (``layout``). Prefixes are never reused.
3. Writes are synced after RocksDB's write call (``journal``), and never stall inside it.
   Otherwise they would block every thread in the process.
4. Batches are written, and iterators are pinned, while holding ``_view_lock``, so no write
   can land between a read view's snapshot and its iterator.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import chain, pairwise
from pathlib import Path
from traceback import clear_frames
from typing import Any

import rocksdict
from msgspec.structs import replace

from revstore.errors import PoisonedError, StorageError
from revstore.interfaces.backend import (
    KEY_BYTES_MAX,
    VALUE_BYTES_MAX,
    Backend,
    BackendStats,
    Durability,
    Snapshot,
    SortedRows,
    WriteBatch,
)
from revstore.interfaces.backend_tools import (
    FORKED,
    DirectoryLock,
    check_batch,
    guard_forks,
    make_immortal,
    survey,
)
from revstore.interfaces.plugin_tools import damaged, native, run_detached
from revstore_rocksdb import backlog, compaction, sizes
from revstore_rocksdb.batches import Translator
from revstore_rocksdb.compression import Compression
from revstore_rocksdb.cursors import Cursors
from revstore_rocksdb.cutoff import Cutoff
from revstore_rocksdb.declarations import CAPABILITIES, RocksdbOptions
from revstore_rocksdb.engine import (
    check_threads,
    engine_options,
    flush_drive,
    inherited_directories,
    is_damage,
    is_stall,
    open_database,
    read_property,
    storage_error,
)
from revstore_rocksdb.gaps import Cleanup, Gap
from revstore_rocksdb.guard import validate
from revstore_rocksdb.ingest import (
    TABLE_FILE,
    ingest_table,
    should_ingest,
    sorted_rows,
    write_table,
)
from revstore_rocksdb.journal import Journal
from revstore_rocksdb.layout import (
    FORMAT,
    FORMAT_ROW,
    NAME_ROWS,
    ORIGIN_ROW,
    RESERVED_PREFIX,
    marker,
    read_last_batch,
    read_prefixes,
    scan_prefix,
)
from revstore_rocksdb.room import AutomaticMerges, live_rows_fit
from revstore_rocksdb.snapshot import RocksdbSnapshot

LOCK_FILE = "owner.lock"
PREFIX_MAX = 0xFE
BUFFERS_PER_QUOTA = 16
BUFFER_BYTES_MIN = 64 * 1024
STALL_WAIT_MIN_S = 0.0005
STALL_WAIT_MAX_S = 0.05
MERGE_WAIT_S = 0.02
"""How long a step of ``compact`` waits for its merge, before it lets writes in."""
CLOSED = "the rocksdb backend is closed"

Fill = Callable[[rocksdict.WriteBatch], None]
"""Adds a write's changes to a new batch."""
Span = tuple[bytes | None, bytes | None]
EVERYTHING: Span = (None, None)


class RocksdbBackend(Backend):
    """An open RocksDB database."""

    capabilities = CAPABILITIES

    def __init__(
        self, directory: Path, keyspaces: Sequence[str], options: RocksdbOptions
    ) -> None:
        self.directory = directory
        self._options = options
        self._closed_reason = ""
        self._poison_reason = ""
        self._snapshots: weakref.WeakSet[RocksdbSnapshot] = weakref.WeakSet()
        self._merge_lock = native.RLock()
        """Held during a merge of ``compact``, and taken before the other locks."""
        self._write_lock = native.RLock()
        self._view_lock = native.RLock()
        self._read_locks: weakref.WeakSet[native.RLock] = weakref.WeakSet()
        """The views' locks; a multi-get can outlast the closing of its view."""
        self._cutoff = Cutoff(self._open_views, self.stats)
        self._stalls = 0
        self._writes = 0
        """Number of batches written; protected by ``_view_lock``."""
        self._cleanup = Cleanup()
        self._compression = Compression(options)
        with ExitStack() as on_error:
            # RocksDB's own lock does not cover the validation.
            self._lock = DirectoryLock(directory / LOCK_FILE)
            on_error.callback(self._lock.release)
            check_threads(directory)
            self._is_inherited = validate(directory, options)
            self._merges = AutomaticMerges(directory)
            self._db = open_database(
                directory, self._compression.options, holds_merges=self._merges.are_held
            )
            on_error.callback(self._abandon)
            with suppress(OSError):
                (directory / TABLE_FILE).unlink()
            self._prefixes = self._load_prefixes(keyspaces)
            self._translator = Translator(self._db, self._prefixes)
            on_error.pop_all()
        guard_forks(self)

    def _abandon(self) -> None:
        # Closing repeats a background error, which would hide the translated one.
        with suppress(Exception):
            self._db.close()

    def _load_prefixes(self, keyspaces: Sequence[str]) -> dict[str, bytes]:
        try:
            names = read_prefixes(self._db, self.directory)
            last_batch = read_last_batch(self._db, self.directory)
            self._journal = Journal(
                self._db, self.directory, last_batch, self._options.write_buffer_bytes
            )
            batch = rocksdict.WriteBatch(raw_mode=True)
            batch.put(FORMAT_ROW, FORMAT)
            if not self._is_inherited:
                batch.put(ORIGIN_ROW, b"")
            used = {prefix[0] for prefix in names.values()}
            free = (prefix for prefix in range(1, PREFIX_MAX + 1) if prefix not in used)
            for name in keyspaces:
                if name not in names:
                    names[name] = bytes((next(free),))
                    batch.put(NAME_ROWS + name.encode(), names[name])
            self._db.write(batch)
            self._db.flush_wal(True)
            flush_drive(self.directory)
        except (StorageError, StopIteration):
            raise
        except Exception as exc:
            raise storage_error(self.directory, "cannot be opened", exc) from exc
        return {name: names[name] for name in keyspaces}

    # -- writing ---------------------------------------------------------------------

    def prepare_writes(self) -> None:
        """See ``Backend.prepare_writes``; an inherited store stops being one."""
        with self._write_lock:
            self._check_usable()
            if self._is_inherited:
                with self._writing("a write"):
                    self._db.put(ORIGIN_ROW, b"")
                self._is_inherited = False

    def write(self, batch: WriteBatch, durability: Durability) -> None:
        """See ``Backend.write``."""
        with self._write_lock:
            self._check_usable()
            check_batch(batch, durability, self._prefixes, self.capabilities)
            changes = batch.keyspaces.values()
            self._prepare(survey(part.read_puts()).size_bytes for part in changes)
            # During a stall, an ingestion would wait indefinitely.
            if should_ingest(batch) and not backlog.is_behind(self._db):
                self._ingest(batch)
            else:
                self._write(partial(self._translator.add_batch, batch), durability)

    def write_sorted(self, parts: Sequence[SortedRows], durability: Durability) -> None:
        """See ``Backend.write_sorted``."""
        with self._write_lock:
            self._check_usable()
            if not all(
                part.keyspace in self._prefixes and _fits(part) for part in parts
            ):
                super().write_sorted(parts, durability)  # It checks each row.
                return
            self._prepare((part.size_bytes for part in parts), is_load=True)
            self._write(partial(self._translator.add_parts, parts), durability)

    def _prepare(self, row_sizes: Iterable[int], *, is_load: bool = False) -> None:
        """Prepare a batch that puts rows of these sizes."""
        self._cutoff.before_write(row_sizes)
        with self._writing("a write"):
            self._merges.adapt(self._db)
            self._journal.before_write()
            self._compression.adapt(self._db, is_load=is_load)
            self._cover_gaps()

    def _cover_gaps(self) -> None:
        """Hide tombstones from readers, if they have cost enough; see ``gaps``."""
        if not self._cleanup.gaps.lost_s or backlog.is_behind(self._db):
            return
        if due := self._cleanup.take_due(
            read_property(self._db, "live-sst-files-size")
        ):
            # A range tombstone lets an iterator skip only the tables below it.
            self._journal.flush()
            self._mark_empty(due)
            self._journal.before_write()

    def _write(self, fill: Fill, durability: Durability) -> None:
        waited = 0.0
        while not self._try_write(fill, durability):
            if waited > self._options.stall_seconds_max:
                raise self._poisoned(
                    "a write", f"the engine stalled for {waited:.0f} s"
                )
            waited += self._wait_out_stall()
        if durability >= Durability.SYNC:
            with self._writing("a write"):
                self._journal.sync()

    def _ingest(self, batch: WriteBatch) -> None:
        path = self.directory / TABLE_FILE
        journal = self._journal
        try:
            markers = [(marker(journal.batch), None), (marker(journal.batch + 1), b"")]
            rows = chain(markers, sorted_rows(batch, self._prefixes))
            options = engine_options(self._compression.options)
            emptied = write_table(self._db, path, rows, options)
            # Otherwise ingestion would flush the memtable while it holds the GIL.
            journal.flush()
            with self._view_lock:
                self._count_write()
                ingest_table(self._db, path)
                journal.batch += 1
                if emptied:
                    self._mark_empty(emptied)
            journal.record_durable()
        except Exception as exc:
            clear_frames(exc.__traceback__)  # An iterator would keep the database open.
            with suppress(OSError):
                path.unlink()
            raise self._poisoned("a write", exc) from exc

    def _mark_empty(self, ranges: list[Gap]) -> None:
        """Cover empty ranges with tombstones, if possible; see ``DeletedRuns``."""
        prepared = rocksdict.WriteBatch(raw_mode=True)
        for first, end in ranges:
            prepared.delete_range(first, end)
        try:
            self._journal.write(prepared, Durability.ORDERED)
        except Exception as exc:
            if not is_stall(exc):
                raise

    def _try_write(self, fill: Fill, durability: Durability) -> bool:
        """Write a batch; return False if a write stall prevented it."""
        try:
            # A RocksDB batch can be used only once, even if the write is rejected.
            prepared = rocksdict.WriteBatch(raw_mode=True)
            prepared.delete(marker(self._journal.batch))
            prepared.put(marker(self._journal.batch + 1), b"")
            fill(prepared)
        except (TypeError, KeyError):
            raise
        except Exception as exc:
            clear_frames(exc.__traceback__)  # An iterator would keep the database open.
            raise self._poisoned("a read before a write", exc) from exc
        entries, size_bytes = len(prepared), prepared.size_in_bytes()
        try:
            with self._view_lock:
                self._count_write()
                self._journal.write(prepared, durability)
        except Exception as exc:
            if is_stall(exc):
                return False
            raise self._poisoned("a write", exc) from exc
        self._journal.batch += 1
        self._translator.on_written(entries)
        if pause_s := backlog.pause_s(backlog.count_tables(self._db), size_bytes):
            native.sleep(pause_s)
        return True

    def _count_write(self) -> None:
        """Call this first, since even a failed write may have changed something."""
        self._writes += 1
        self._cleanup.on_write()

    def _wait_out_stall(self) -> float:
        """Sleep until RocksDB accepts writes again, without holding the GIL."""
        self._stalls += 1
        pause = STALL_WAIT_MIN_S
        waited = 0.0
        while True:
            native.sleep(pause)
            waited += pause
            if not self._db.property_int_value("rocksdb.is-write-stopped"):
                return waited
            if waited > self._options.stall_seconds_max:
                return waited
            self._check_background()
            pause = min(pause * 2, STALL_WAIT_MAX_S)

    def _check_background(self) -> None:
        """Raise if a flush or compaction failed: the stall would never end."""
        if self._db.property_int_value("rocksdb.background-errors"):
            raise self._poisoned(
                "a write", "a flush or compaction failed in the background"
            )

    def sync(self) -> None:
        """See ``Backend.sync``."""
        with self._write_lock:
            self._check_usable()
            with self._writing("a sync"):
                self._merges.adapt(self._db)
                self._journal.sync()

    @contextmanager
    def _writing(self, operation: str) -> Iterator[None]:
        try:
            yield
        except Exception as exc:
            raise self._poisoned(operation, exc) from exc

    def _poisoned(self, operation: str, cause: object) -> StorageError:
        self._poison_reason = (
            f"{operation} to {self.directory} failed ({cause}); reopen the backend "
            "after fixing the cause"
        )
        if is_damage(self.directory, cause):
            return damaged(self.directory, f"is damaged: {operation} failed ({cause})")
        return StorageError(self._poison_reason)

    # -- reading ---------------------------------------------------------------------

    def snapshot(self) -> Snapshot:
        """See ``Backend.snapshot``."""
        with self._view_lock:
            self._check_usable()
            try:
                snapshot = RocksdbSnapshot(
                    self.directory,
                    self._db.snapshot(),
                    Cursors(self._db, self._cleanup.gaps),
                    self._prefixes,
                    self._writes,
                    get_newest=self._get_newest,
                    on_close=self._forget_view,
                )
            except Exception as exc:
                raise storage_error(self.directory, "cannot be read", exc) from exc
            self._snapshots.add(snapshot)
            self._read_locks.add(snapshot.lock)
            return snapshot

    def _get_newest(self, rows: list[Any], writes: int) -> list[bytes | None] | None:
        """Multi-get the latest values, provided the write count is still ``writes``.

        Returns None if there have been further writes or RocksDB reports an error. The
        caller then falls back to point reads, which report the error in detail. It
        holds its view's ``lock``.
        """
        if self._writes != writes or self._closed_reason or self._poison_reason:
            return None
        try:
            values: Any = self._db.get(rows)
        except Exception:
            return None
        # A write is counted before it starts. With ``_view_lock`` instead, the loop
        # would wait while another thread reads from the disk.
        return list(values) if self._writes == writes else None

    def _open_views(self) -> list[RocksdbSnapshot]:
        with self._view_lock:
            return list(self._snapshots)

    def _forget_view(self, snapshot: RocksdbSnapshot) -> None:
        with self._view_lock:
            self._snapshots.discard(snapshot)

    def stats(self) -> BackendStats:
        """See ``Backend.stats``."""
        with self._view_lock:
            self._check_open()
            try:
                unlogged_bytes = self._journal.unlogged_bytes
                stats = sizes.measure(self._db, self.directory, unlogged_bytes)
                if self._is_inherited:
                    estimate = read_property(self._db, "estimate-live-data-size")
                    stats = replace(stats, previously_counted_bytes=estimate)
            except Exception as exc:
                raise storage_error(self.directory, "cannot be read", exc) from exc
        stats.engine["stalls"] = self._stalls
        stats.engine["snapshots"] = len(self._snapshots)
        return stats

    def set_quota(self, size_bytes: int) -> None:
        """See ``Backend.set_quota``; overwritten rows count until they are merged."""
        self._cutoff.quota_bytes = self._compression.quota_bytes = size_bytes
        buffer_bytes = max(size_bytes // BUFFERS_PER_QUOTA, BUFFER_BYTES_MIN)
        if buffer_bytes >= self._options.write_buffer_bytes:
            return
        self._check_usable()
        self._journal.buffer_bytes = buffer_bytes
        options = {
            "write_buffer_size": str(buffer_bytes),
            "level0_file_num_compaction_trigger": "2",
        }
        try:
            self._db.set_options(options)
        except Exception as exc:
            raise storage_error(self.directory, "cannot be configured", exc) from exc

    # -- maintenance -----------------------------------------------------------------

    def compact(self) -> Generator[None, None, None]:
        """See ``Backend.compact``; merges the rows of a few files at a time."""
        with ExitStack() as at_end:
            with self._maintaining("defragmented"):
                self._cutoff.before_merge()
                self._merges.adapt(self._db)
                self._compression.adapt(self._db)
                if compaction.needs_steps(self._db):
                    at_end.callback(self._widen_merges)
                    compaction.narrow_merges(self._db)
                unlogged_bytes = self._journal.unlogged_bytes
                bounds = compaction.plan(self._db, self.directory, unlogged_bytes)
            for first, end in pairwise((None, *bounds, None)):
                with self._maintaining("defragmented"):
                    self._compression.adapt(self._db)
                # A merge takes seconds on a slow disk, and writes must go on meanwhile.
                merge = run_detached(partial(self._merge, first, end), "rocksdb-merge")
                while not self._wait_for(merge):
                    yield
                yield
                if merge.result() == EVERYTHING:
                    return

    def _merge(self, first: bytes | None, end: bytes | None) -> Span:
        """Merge a range, or everything if only that fits; return what was merged."""
        with self._merge_lock, self._translating("defragmented"):
            self._check_usable()
            try:
                compaction.check_room(self._db, self.directory, first, end)
            except StorageError:
                # Dead rows need no room, but only a merge of everything drops them all.
                if not live_rows_fit(self._db, self.directory) or self._has_old_views():
                    raise
                first, end = EVERYTHING
                compaction.widen_merges(self._db)
            compaction.merge(self._db, self.directory, first, end)
            return first, end

    def _has_old_views(self) -> bool:
        """Return whether a view may keep rows that have since been deleted."""
        with self._view_lock:
            return any(
                view.holds_rows and view.writes < self._writes
                for view in self._snapshots
            )

    def _wait_for(self, merge: Future[Span]) -> bool:
        """Return whether the merge has finished. Raises: StorageError."""
        self._check_open()
        with self._translating("defragmented"), suppress(TimeoutError):
            merge.result(MERGE_WAIT_S)
            return True
        return False

    def _widen_merges(self) -> None:
        # An abandoned merge has room only for narrow tables, so it must finish first.
        # An option takes effect even if it cannot be saved, and reopening resets it.
        with self._merge_lock, suppress(StorageError), self._maintaining("configured"):
            compaction.widen_merges(self._db)

    @contextmanager
    def _maintaining(self, action: str) -> Iterator[None]:
        # The database would stay locked after a ``close`` during the call.
        with self._write_lock, self._translating(action):
            self._check_usable()
            yield

    @contextmanager
    def _translating(self, action: str) -> Iterator[None]:
        try:
            yield
        except StorageError:
            raise
        except Exception as exc:
            raise storage_error(self.directory, f"cannot be {action}", exc) from exc

    def verify(self) -> list[str]:
        """See ``Backend.verify``; reads all rows, so RocksDB checks all checksums."""
        with self._maintaining("verified"):
            return _find_problems(self._db)

    def close(self) -> None:
        """See ``Backend.close``."""
        if self._closed_reason:
            return
        with self._merge_lock, self._write_lock, self._view_lock:
            self._closed_reason = CLOSED
            for snapshot in list(self._snapshots):
                snapshot.end(CLOSED)
            for lock in list(self._read_locks):
                with lock:
                    pass  # The database cannot be closed during a multi-get.
            try:
                if not self._poison_reason:
                    self._merges.adapt(self._db)
                    self._journal.sync(is_last=True)
                    # Otherwise RocksDB has to replay its log when it is opened again.
                    self._db.flush()
                    flush_drive(self.directory)
            except Exception as exc:
                raise storage_error(self.directory, "cannot be synced", exc) from exc
            finally:
                self._close_engine()

    def _close_engine(self) -> None:
        try:
            self._db.close()
        except Exception as exc:
            # RocksDB re-raises background errors here that we have already reported.
            if not self._poison_reason:
                raise storage_error(self.directory, "cannot be closed", exc) from exc
        finally:
            self._lock.release()

    def after_fork_in_child(self) -> None:
        """Reject further use in a forked child (B-13)."""
        make_immortal(self._db)
        if not self._closed_reason:
            self._closed_reason = FORKED
            inherited_directories.add(self.directory)
        self._merge_lock = native.RLock()
        self._write_lock = native.RLock()
        self._view_lock = native.RLock()
        for snapshot in list(self._snapshots):
            snapshot.disown(FORKED)

    def _check_open(self) -> None:
        if self._closed_reason:
            raise StorageError(self._closed_reason)

    def _check_usable(self) -> None:
        self._check_open()
        if self._poison_reason:
            raise PoisonedError(self._poison_reason)


def _fits(rows: SortedRows) -> bool:
    return rows.key_bytes_max <= KEY_BYTES_MAX and rows.size_bytes <= VALUE_BYTES_MAX


def _find_problems(db: rocksdict.Rdict) -> list[str]:
    known = {RESERVED_PREFIX[0]} | {
        prefix[0] for _, prefix in scan_prefix(db, NAME_ROWS)
    }
    problems = []
    cursor = db.iter()
    cursor.seek_to_first()
    previous = b""
    row = cursor.key()
    while row is not None:
        if row <= previous or row[0] not in known:
            problems.append(f"unexpected row {row[:40]!r} after {previous[:40]!r}")
        cursor.value()
        previous = row
        cursor.next()
        row = cursor.key()
    try:
        cursor.status()
    except Exception as exc:
        problems.append(f"after {previous[:40]!r}: {exc}")
    return problems
