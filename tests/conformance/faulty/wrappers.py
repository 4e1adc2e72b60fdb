"""Faulty backends that waste resources, interpret contents or accept incomplete files."""

import ctypes
import os
import shutil
import sqlite3
import threading
import zlib
from collections import deque
from contextlib import suppress
from pathlib import Path
from urllib.parse import unquote

from msgspec.structs import replace
from tests.support.plugins.registration import make_hook

from revstore.errors import CorruptionError
from revstore.hookspecs import BackendPlugin
from revstore.interfaces.backend import Snapshot, WriteBatch
from revstore_lmdb.backend import LmdbBackend
from revstore_lmdb.declarations import LmdbOptions
from revstore_memory.backend import MemoryBackend
from revstore_rocksdb.backend import RocksdbBackend
from revstore_rocksdb.declarations import RocksdbOptions


class _View(Snapshot):
    def __init__(self, owner, inner):
        self._owner = owner
        self._inner = inner

    def get(self, keyspace, key):
        return self._owner.get(self._inner, keyspace, key)

    def get_many(self, keyspace, keys):
        return [self.get(keyspace, key) for key in keys]

    def scan(self, *bounds, **options):
        return self._owner.scan(self._inner, *bounds, **options)

    def close(self):
        self._inner.close()


class _Reads:
    """Passes a snapshot's reads to the backend, where a fault can override them."""

    def snapshot(self):
        return _View(self, super().snapshot())

    def get(self, view, keyspace, key):
        return view.get(keyspace, key)

    def scan(self, view, *bounds, **options):
        return view.scan(*bounds, **options)


class OnDisk(_Reads, LmdbBackend):
    """Correct."""

    def __init__(self, directory, keyspaces):
        self.kept = []
        super().__init__(directory, keyspaces, LmdbOptions())


class InMemory(_Reads, MemoryBackend):
    """Correct."""

    def __init__(self, directory, keyspaces):
        self.kept = []
        super().__init__(keyspaces)


class BoundedHistory(InMemory):
    """Correct: remembers its last thousand reads, which looks like a leak at first."""

    def get(self, view, keyspace, key):
        self.kept = [*self.kept[-999:], bytes(100) + key]
        return view.get(keyspace, key)


class ReversesInMemory(InMemory):
    """Reads a whole range forward to return its last rows."""

    def scan(self, view, *bounds, **options):
        if options.get("reverse"):
            list(view.scan(*bounds))
        return view.scan(*bounds, **options)


class StatsWalkTheMap(OnDisk):
    """Visits every row for its statistics, without a line of Python or a system call."""

    def stats(self):
        with self._env.begin() as txn:
            for space in self._spaces.values():
                deque(txn.cursor(space.rows), 0)
        return super().stats()


class QueriesWithoutIndex(InMemory):
    """Looks each key up in a cached table that has no index."""

    def __init__(self, directory, keyspaces):
        super().__init__(directory, keyspaces)
        self._db = sqlite3.connect(":memory:")
        self._db.execute("CREATE TABLE t (k, v)")

    def write(self, batch, durability):
        super().write(batch, durability)
        for changes in batch.keyspaces.values():
            self._db.executemany("INSERT INTO t VALUES (?, ?)", changes.puts)

    def get(self, view, keyspace, key):
        self._db.execute("SELECT v FROM t WHERE k = ?", (key,)).fetchall()
        return view.get(keyspace, key)


class SyncCopiesTheFile(OnDisk):
    """Saves a spare copy of all data at each sync."""

    def sync(self):
        super().sync()
        shutil.copy(self._directory / "data.mdb", self._directory / "spare")


class CachesEveryValue(OnDisk):
    """Never evicts a value that it has read."""

    def get(self, view, keyspace, key):
        self.kept.append(view.get(keyspace, key))
        return self.kept[-1]


class RemembersSnapshots(InMemory):
    """Keeps closed snapshots in its list of open ones."""

    def snapshot(self):
        self.kept.append(super().snapshot())
        return self.kept[-1]


class LeaksNativeBuffers(InMemory):
    """Never frees the buffer that its engine allocates for a get."""

    _malloc = ctypes.CDLL(None).malloc

    def get(self, view, keyspace, key):
        self._malloc(300)
        return view.get(keyspace, key)


class AbandonedScanLeaks(InMemory):
    """Releases a scan's descriptor only at the end of the range."""

    def scan(self, view, *bounds, **options):
        descriptor = os.open(os.devnull, os.O_RDONLY)
        yield from view.scan(*bounds, **options)
        os.close(descriptor)


class ScanPinsOldPages(OnDisk):
    """Leaves the reader of its first scan open, so no page is ever reused."""

    def scan(self, view, *bounds, **options):
        self.kept = self.kept or [self.snapshot()]
        return view.scan(*bounds, **options)


class ThreadPerCompaction(InMemory):
    """Starts a worker for each compaction, and never stops it."""

    def compact(self):
        threading.Thread(target=threading.Event().wait, daemon=True).start()
        return super().compact()


class CountsFreePages(OnDisk):
    """Reports its file's size as used, so a full store stays full."""

    def stats(self):
        stats = super().stats()
        return replace(stats, size_in_use_bytes=stats.size_bytes)


class ReportsPages(OnDisk):
    """Reports sizes in pages instead of bytes."""

    def stats(self):
        pages = super().stats().size_bytes // 4096
        return replace(super().stats(), size_bytes=pages, size_in_use_bytes=pages)


class NeverShrinks(OnDisk):
    """Declares that it returns space to the file system, but does not."""

    def compact(self):
        yield


class CompactionKeepsOldFile(OnDisk):
    """Keeps the replaced file open, so its space is not freed."""

    def compact(self):
        self.kept.append(os.open(self._directory / "data.mdb", os.O_RDONLY))
        return super().compact()


class PrivateTombstone(InMemory):
    """Marks deleted rows with a value that nobody would guess."""

    def get(self, view, keyspace, key):
        value = view.get(keyspace, key)
        return None if value == b"\x93gone:7f3a\x01" else value


class SniffsCompression(InMemory):
    """Decompresses any value that looks compressed."""

    def get(self, view, keyspace, key):
        value = view.get(keyspace, key)
        with suppress(zlib.error):
            return value and zlib.decompress(value)
        return value


class SkipsEqualChecksums(InMemory):
    """Skips a put whose value has the checksum of the stored one."""

    def write(self, batch, durability):
        restore = WriteBatch()
        with self.snapshot() as view:
            for name, changes in batch.keyspaces.items():
                for key, value in changes.puts:
                    old = view.get(name, key)
                    if old and zlib.crc32(old) == zlib.crc32(value):
                        restore.put(name, key, old)
        super().write(batch, durability)
        super().write(restore, durability)


class ClearsByNamePrefix(InMemory):
    """Deletes ranges in every keyspace whose name starts with the given one."""

    def write(self, batch, durability):
        for name, changes in list(batch.keyspaces.items()):
            for other in self._tables:
                if other.startswith(name):
                    batch.keyspace(other).delete_ranges = changes.delete_ranges
        super().write(batch, durability)


class PathAsUri(OnDisk):
    """Passes its path to the engine as a URI, without quoting it."""

    def __init__(self, directory, keyspaces):
        directory = Path(unquote(str(directory)))
        directory.mkdir(exist_ok=True)
        super().__init__(directory, keyspaces)


class EmptyFileIsNew(OnDisk):
    """Takes an empty data file for an interrupted creation."""

    def __init__(self, directory, keyspaces):
        data = directory / "data.mdb"
        if data.exists() and not data.stat().st_size:
            data.unlink()
            (directory / "format").unlink()
        super().__init__(directory, keyspaces)


class RefusesOnlyOnce(OnDisk):
    """Cleans up after a failed open, so the next one creates a store."""

    def __init__(self, directory, keyspaces):
        try:
            super().__init__(directory, keyspaces)
        except CorruptionError:
            for path in directory.iterdir():
                path.unlink()
            raise


class TrustsItsJournal(RocksdbBackend):
    """Takes a journal that has lost synced batches for the result of a crash."""

    def __init__(self, directory, keyspaces):
        (directory / "durable").unlink(missing_ok=True)
        super().__init__(directory, keyspaces, RocksdbOptions())


revstore_register_backend = make_hook(BackendPlugin, globals())
