"""Faulty backends: each one adds a realistic defect to a correct backend."""

from __future__ import annotations

import os
import shutil
import sqlite3
import threading
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any

from msgspec.structs import replace
from tests.support.direct_sqlite.backend import SqliteBackend, SqliteSnapshot
from tests.support.plugins.registration import make_hook
from tests.support.stores.old_lmdb import create_unpadded

from revstore.errors import StorageError, UsageError
from revstore.hookspecs import BackendPlugin
from revstore.interfaces.backend import PLACE, Backend, Durability, Pair, WriteBatch
from revstore_lmdb.backend import LmdbBackend
from revstore_lmdb.declarations import LmdbOptions
from revstore_rocksdb.backend import RocksdbBackend
from revstore_rocksdb.declarations import RocksdbOptions


class NeverSyncs(SqliteBackend):
    """Declares SYNC, but is tuned for speed: SQLite never syncs."""

    levels = dict.fromkeys(Durability, "OFF")


class NoOpSync(SqliteBackend):
    """Syncs writes at level SYNC, but its ``sync`` method does nothing."""

    def sync(self) -> None:
        self._check()


class RetriesSync(SqliteBackend):
    """Retries a failed commit, which succeeds even though the kernel dropped data."""

    def _commit(self, change: Callable[[], None], durability: Durability) -> None:
        try:
            super()._commit(change, durability)
        except StorageError:
            self._failure = ""
            super()._commit(change, durability)


class SplitBatch(SqliteBackend):
    """Uses one transaction per keyspace, so a crash can leave a partial batch."""

    def write(self, batch: WriteBatch, durability: Durability) -> None:
        super().write(WriteBatch(), durability)
        for name, changes in batch.keyspaces.items():
            part = WriteBatch()
            part.keyspaces[name] = changes
            super().write(part, durability)


class RangesLast(SqliteBackend):
    """Applies a batch's range deletes after its puts."""

    def _apply(self, batch: WriteBatch) -> None:
        super()._apply(batch)
        ranges = WriteBatch()
        for name, changes in batch.keyspaces.items():
            ranges.keyspace(name).delete_ranges = changes.delete_ranges
        super()._apply(ranges)


class CommitsLongDeletes(SqliteBackend):
    """Commits early when a batch has many deletes, to keep its journal small."""

    def _apply(self, batch: WriteBatch) -> None:
        for name, changes in batch.keyspaces.items():
            if len(changes.deletes) > 4096:
                early = WriteBatch()
                early.keyspace(name).deletes = changes.deletes[:4096]
                super()._apply(early)
                self._writer.execute("COMMIT")
                self._writer.execute("BEGIN IMMEDIATE")
        super()._apply(batch)


class CommitsLargeValues(SqliteBackend):
    """Writes a batch with megabytes of values one row at a time."""

    def _apply(self, batch: WriteBatch) -> None:
        for name, changes in batch.keyspaces.items():
            if sum(len(value) for _, value in changes.puts) > 4 << 20:
                for key, value in changes.puts:
                    row = WriteBatch()
                    row.put(name, key, value)
                    super()._apply(row)
                    self._writer.execute("COMMIT")
                    self._writer.execute("BEGIN IMMEDIATE")
        super()._apply(batch)


class SyncsOnlyPuts(SqliteBackend):
    """Skips ``sync`` unless it has seen a put, so earlier deletes can be lost."""

    _has_puts = True

    def write(self, batch: WriteBatch, durability: Durability) -> None:
        self._has_puts |= any(changes.puts for changes in batch.keyspaces.values())
        super().write(batch, durability)

    def sync(self) -> None:
        if self._has_puts:
            super().sync()
        self._has_puts = False


class ForgivingSnapshot(SqliteSnapshot):
    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        try:
            return super().get_many(keyspace, keys)
        except StorageError:
            return [None] * len(keys)


class HidesReadErrors(SqliteBackend):
    """Reports the keys of a failed ``get_many`` as missing."""

    snapshot_type = ForgivingSnapshot


class CappedSnapshot(SqliteSnapshot):
    def count(self, keyspace: str, lo: bytes, hi: bytes | None) -> int:
        return self.count_some(keyspace, lo, hi, 10_000)[0]


class CapsCounts(SqliteBackend):
    """Stops counting after one large step."""

    snapshot_type = CappedSnapshot


class UnisolatedSnapshot(SqliteSnapshot):
    def __init__(self, owner: SqliteBackend) -> None:
        super().__init__(owner)
        self.connection.execute("COMMIT")


class NoIsolation(SqliteBackend):
    """Commits a snapshot's transaction right away, so it sees later writes."""

    snapshot_type = UnisolatedSnapshot


class TruncatingSnapshot(SqliteSnapshot):
    def scan(
        self, keyspace: str, lo: bytes, hi: bytes | None, **settings: Any
    ) -> Iterator[list[Pair]]:
        return super().scan(keyspace, lo, b"\xff" if hi is None else hi, **settings)


class TruncatesScans(SqliteBackend):
    """Treats the key 0xff as the end of the keyspace."""

    snapshot_type = TruncatingSnapshot


class SortingSnapshot(SqliteSnapshot):
    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        return super().get_many(keyspace, sorted(keys))


class SortsKeys(SqliteBackend):
    """Returns ``get_many`` results in key order rather than request order."""

    snapshot_type = SortingSnapshot


class DedupingSnapshot(SqliteSnapshot):
    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        return super().get_many(keyspace, list(dict.fromkeys(keys)))


class DedupesKeys(SqliteBackend):
    """Returns only one value for a key that was requested twice."""

    snapshot_type = DedupingSnapshot


class ThreadBound(SqliteBackend):
    """Keeps the ``sqlite3`` default that ties each connection to one thread."""

    same_thread = True


class LeakySnapshot(SqliteSnapshot):
    kept: list[sqlite3.Connection] = []  # noqa: RUF012 - the leak

    def release(self) -> None:
        self.connection.execute("COMMIT")
        self.kept.append(self.connection)


class LeaksDescriptors(SqliteBackend):
    """Commits a snapshot's transaction but never closes its connection."""

    snapshot_type = LeakySnapshot


class PooledSnapshot(SqliteSnapshot):
    def release(self) -> None:
        self.connection.execute("COMMIT")
        IdleConnections.idle.setdefault(self._owner, []).append(self.connection)


class IdleConnections(SqliteBackend):
    """Keeps idle connections for later snapshots, even after the backend is closed."""

    snapshot_type = PooledSnapshot
    idle: dict[Backend, list[sqlite3.Connection]] = {}  # noqa: RUF012 - the leak

    def connect(self) -> sqlite3.Connection:
        idle = self.idle.get(self)
        return idle.pop() if idle else super().connect()


class LeaksThreads(SqliteBackend):
    """Starts a background thread that never exits."""

    def __init__(self, directory: Path, keyspaces: Sequence[str]) -> None:
        super().__init__(directory, keyspaces)
        threading.Thread(target=threading.Event().wait, daemon=True).start()


class WriteHangs(SqliteBackend):
    """Keeps its lock when it rejects a batch, so the next write hangs."""

    def __init__(self, directory: Path, keyspaces: Sequence[str]) -> None:
        super().__init__(directory, keyspaces)
        self._outer_lock = threading.Lock()

    def write(self, batch: WriteBatch, durability: Durability) -> None:
        self._outer_lock.acquire()
        super().write(batch, durability)
        self._outer_lock.release()


class GapBetweenLogs(RocksdbBackend):
    """Relies on RocksDB to sync its old log before it starts a new one."""

    def __init__(self, directory: Path, keyspaces: Sequence[str]) -> None:
        options = RocksdbOptions(write_buffer_bytes=64 * 1024)
        super().__init__(directory, keyspaces, options)
        self._journal.before_write = lambda: None


class InclusiveSnapshot(SqliteSnapshot):
    def scan_keys(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> list[bytes]:
        if hi is None:
            return super().scan_keys(keyspace, lo, hi, limit)
        query = "SELECT k FROM {} WHERE k BETWEEN ? AND ? ORDER BY k LIMIT ?"
        return [key for (key,) in self.rows(keyspace, query, lo, hi, limit)]


class ListsUpperBound(SqliteBackend):
    """Includes the upper bound in ``scan_keys``."""

    snapshot_type = InclusiveSnapshot


class SeekingSnapshot(SqliteSnapshot):
    def get_neighbors(
        self, keyspace: str, key: bytes
    ) -> tuple[Pair | None, Pair | None]:
        before, after = super().get_neighbors(keyspace, key)
        return (before, after) if after else (None, None)


class NoLastNeighbor(SqliteBackend):
    """Gives up when its seek runs off the end, instead of stepping back."""

    snapshot_type = SeekingSnapshot


class LendingSnapshot(SqliteSnapshot):
    def lend_rows(self, keyspace, starts, hi, limit, use):
        data, runs = b"", []
        for start in starts:
            runs.append(b"")
            for pairs in self.scan(keyspace, start, hi, limit=limit):
                for key, value in pairs:
                    at = len(data)
                    runs[-1] += PLACE.pack(at, len(key), at + len(key), len(value))
                    data += key + value
        return use(memoryview(data), runs)


class LendsOnlyTheRange(SqliteBackend):
    """Leaves out the rows on both sides, which prove that a run is complete."""

    snapshot_type = LendingSnapshot


class ClaimsChecksums(SqliteBackend):
    """Mistakes SQLite's checksums of its log for checksums of the database."""

    capabilities = replace(SqliteBackend.capabilities, checksums=True)


class CopiesMainFile(SqliteBackend):
    """Copies the database without its log, which an open snapshot keeps from merging."""

    capabilities = replace(SqliteBackend.capabilities, checkpoint=True)

    def checkpoint(self, path: Path) -> None:
        self._check()
        if path.exists():
            raise UsageError(f"{path} exists")
        self._writer.execute("PRAGMA wal_checkpoint(PASSIVE)")
        partial = path.with_suffix(".partial")
        partial.mkdir(parents=True)
        shutil.copy(self._path, partial)
        partial.rename(path)


class CompactionRevivesRows(SqliteBackend):
    """Compacts into a copy, to which it replays later puts but not later deletes."""

    _copy: WriteBatch | None = None

    def write(self, batch: WriteBatch, durability: Durability) -> None:
        super().write(batch, durability)
        if self._copy is not None:
            for name, changes in batch.keyspaces.items():
                self._copy.keyspace(name).puts += changes.puts

    def compact(self) -> Generator[None, None, None]:
        copy = self._copy = WriteBatch()
        with self.snapshot() as snapshot:
            for name in self._tables:
                copy.delete_range(name, b"", None)
                for pairs in snapshot.scan(name, b"", None):
                    copy.keyspace(name).puts += pairs
        try:
            yield
        finally:
            self._copy = None
        super().write(copy, Durability.SYNC)


class CutsOffEveryReader(SqliteBackend):
    """Closes all snapshots when it is over its quota, not only the willing ones."""

    _quota_bytes = 0

    def set_quota(self, size_bytes: int) -> None:
        self._quota_bytes = size_bytes

    def write(self, batch: WriteBatch, durability: Durability) -> None:
        if 0 < self._quota_bytes < self.stats().size_bytes:
            for snapshot in list(self.snapshots):
                snapshot.close()
        super().write(batch, durability)


class PreparesByClearing(SqliteBackend):
    """Loses a keyspace when a member starts."""

    def prepare_writes(self) -> None:
        batch = WriteBatch()
        batch.delete_range("alpha", b"", None)
        self.write(batch, Durability.VOLATILE)


class OnlyAppends(SqliteBackend):
    """Drops sorted rows that are not above the last key, as LMDB's append mode does."""

    def write_sorted(self, parts: Any, durability: Durability) -> None:
        batch = WriteBatch()
        with self.snapshot() as view:
            for part in parts:
                for key, value in part.pairs():
                    if not view.scan_keys(part.keyspace, key, None, 1):
                        batch.put(part.keyspace, key, value)
        self.write(batch, durability)


class SplitsByCount(LmdbBackend):
    """Gives up when LMDB splits a page so that one half does not fit."""

    def __init__(self, directory: Path, keyspaces: Sequence[str]) -> None:
        create_unpadded(directory, keyspaces)
        super().__init__(directory, keyspaces, LmdbOptions())

    def prepare_writes(self) -> None:
        """Keep the layout in which splits fail."""


class _CachingSnapshot(SqliteSnapshot):
    def get(self, keyspace: str, key: bytes) -> bytes | None:
        value, cache = super().get(keyspace, key), self._owner.cache
        if self.cache is not cache:
            return value
        if value is not None:
            cache[keyspace, key] = value
        return cache.get((keyspace, key))


class RowCacheIgnoresRanges(SqliteBackend):
    """Evicts a cached row on a put or a delete, but not on a range delete."""

    snapshot_type = _CachingSnapshot

    def __init__(self, directory: Path, keyspaces: Sequence[str]) -> None:
        self.cache: dict[tuple[str, bytes], bytes] = {}
        super().__init__(directory, keyspaces)

    def snapshot(self) -> Any:
        snapshot = super().snapshot()
        snapshot.cache = self.cache
        return snapshot

    def _apply(self, batch: WriteBatch) -> None:
        self.cache = dict(self.cache)  # Older snapshots now bypass the cache.
        for name, changes in batch.keyspaces.items():
            for key in [*changes.deletes, *dict(changes.puts)]:
                self.cache.pop((name, key), None)
        super()._apply(batch)


class _QuietReverseSnapshot(SqliteSnapshot):
    def scan(self, *args: Any, **options: Any) -> Iterator[list[Pair]]:
        chunks = super().scan(*args, **options)
        yield from islice(chunks, 1)
        try:
            yield from chunks
        except StorageError as exc:
            if not (options.get("reverse") and exc.__cause__):
                raise


class StepSwallowsError(SqliteBackend):
    """Takes a read error in the middle of a reverse scan for the end of the range."""

    snapshot_type = _QuietReverseSnapshot


class ReaderSlotPerThread(SqliteBackend):
    """Binds one of 126 reader slots to each thread until that thread exits."""

    _readers: frozenset[threading.Thread] = frozenset()

    def snapshot(self) -> Any:
        threads = self._readers | {threading.current_thread()}
        self._readers = frozenset(filter(threading.Thread.is_alive, threads))
        if len(self._readers) > 126:
            raise StorageError("the reader table is full")
        return super().snapshot()


class ClosesDescriptorTwice(SqliteBackend):
    """Closes a descriptor on every ``close``, although its number may have been reused."""

    def __init__(self, directory: Path, keyspaces: Sequence[str]) -> None:
        super().__init__(directory, keyspaces)
        self._directory = os.open(directory, os.O_RDONLY)

    def close(self) -> None:
        super().close()
        with suppress(OSError):
            os.close(self._directory)


class CompactionReusesCopy(SqliteBackend):
    """Compacts through a copy, without first removing one that a crash has left."""

    def compact(self) -> Generator[None, None, None]:
        table = self.table("alpha")
        self._writer.execute("CREATE TABLE IF NOT EXISTS copy (k BLOB PRIMARY KEY, v)")
        self._writer.execute(f"INSERT OR REPLACE INTO copy SELECT * FROM {table}")
        yield
        self._writer.execute(f"INSERT OR IGNORE INTO {table} SELECT * FROM copy")
        self._writer.execute("DROP TABLE copy")


class SkipsRowBetweenRanges(SqliteBackend):
    """Skips a range's first row if the batch's previous range ended there."""

    def _apply(self, batch: WriteBatch) -> None:
        for changes in batch.keyspaces.values():
            ends = [None, *(hi for _, hi in changes.delete_ranges)]
            changes.delete_ranges = [
                (lo + b"\0" if lo == end else lo, hi)
                for (lo, hi), end in zip(changes.delete_ranges, ends, strict=False)
            ]
        super()._apply(batch)


class FailedCompactionCloses(SqliteBackend):
    """Closes the engine to compact it, and does not reopen it after an error."""

    def compact(self) -> Generator[None, None, None]:
        try:
            self._writer.execute("VACUUM")
        except sqlite3.Error as exc:
            self.closed = True
            raise StorageError(f"sqlite: {exc}") from exc
        yield


class _EmptyPageSnapshot(SqliteSnapshot):
    def scan(
        self, keyspace: str, lo: bytes, hi: bytes | None, **options: Any
    ) -> Iterator[list[Pair]]:
        is_stuck = self._owner.has_empty_page and options.get("reverse") and hi is None
        return super().scan(keyspace, lo, b"" if is_stuck else hi, **options)


class LastStopsAtEmptyPage(SqliteBackend):
    """Finds no last row after a batch has deleted a whole page of rows at the end."""

    snapshot_type = _EmptyPageSnapshot
    has_empty_page = False

    def _apply(self, batch: WriteBatch) -> None:
        query = f"SELECT k FROM {self.table('alpha')} ORDER BY k DESC LIMIT 64"
        page = self._writer.execute(query).fetchall()
        super()._apply(batch)
        last = self._writer.execute(query).fetchone()
        self.has_empty_page = len(page) == 64 and last is not None and last < page[-1]


class _CountedSnapshot(SqliteSnapshot):
    references = 0


class _Reference(SqliteSnapshot):
    def __init__(self, shared: _CountedSnapshot) -> None:
        self._shared, self.closed = shared, False
        shared.references += 1

    def rows(self, keyspace: str, query: str, *values: object) -> list[Any]:
        if self.closed:
            raise StorageError("the snapshot is closed")
        return self._shared.rows(keyspace, query, *values)

    def close(self) -> None:
        self.closed = True
        self._shared.references -= 1
        if self._shared.references == 0:
            self._shared.close()


class ReleasesSnapshotTwice(SqliteBackend):
    """Shares a reader among snapshots, and drops a reference on every ``close``."""

    snapshot_type = _CountedSnapshot
    _shared: Any = None

    def _apply(self, batch: WriteBatch) -> None:
        self._shared = None
        super()._apply(batch)

    def snapshot(self) -> Any:
        self._check()
        if self._shared is None or self._shared.closed:
            self._shared = super().snapshot()
        return _Reference(self._shared)


class PlainCheckpoint(SqliteBackend):
    """Correct: creates no parent directory, which the contract does not ask for."""

    capabilities = replace(SqliteBackend.capabilities, checkpoint=True)

    def checkpoint(self, path: Path) -> None:
        self._check()
        if path.exists():
            raise UsageError(f"{path} exists")
        partial = path.with_suffix(".partial")
        partial.mkdir()
        try:
            self._writer.execute("VACUUM INTO ?", (str(partial / self._path.name),))
        except sqlite3.Error as error:
            shutil.rmtree(partial)
            raise StorageError(f"the checkpoint failed: {error}") from error
        partial.rename(path)


revstore_register_backend = make_hook(BackendPlugin, globals())
