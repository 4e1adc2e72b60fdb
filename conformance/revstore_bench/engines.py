"""Embedded stores: revstore itself, and raw storage engines as an upper bound.

A raw engine keeps no revisions or history, so it is a reference point rather than a
competitor. Every engine syncs each write before returning.
"""

from __future__ import annotations

import os
import sqlite3
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice, takewhile
from pathlib import Path
from threading import Thread
from typing import Any

import revstore
from revstore import Compare, Delete, Get, Put
from revstore.interfaces.plugin_tools import reserve, sync_file
from revstore_bench.operations import LEASE_S, Operation, Pair
from revstore_bench.subjects import RAW, Subject
from revstore_bench.workload import LEASE_OPERATIONS, READS, Workload

FILE_BYTES = 64 << 20

Call = Callable[[], object]


class Engine(ABC):
    """An open engine."""

    close: Callable[[], None]
    scan: Callable[[], Iterator[object]]
    watch: Callable[[], None]

    @abstractmethod
    def call(self, operation: Operation) -> Call:
        """Bind an operation's arguments in advance, outside the timed section."""

    @abstractmethod
    def read(self, key: bytes) -> bytes | None:
        """Return a key's value, or None if it does not exist."""

    @abstractmethod
    def rows(self, start: bytes, end: bytes, limit: int) -> list[Pair]:
        """Return the first pairs of a range."""

    @abstractmethod
    def count(self, start: bytes, end: bytes) -> int:
        """Return the number of keys in a range."""


class Revstore(Engine):
    """A store opened with ``revstore.open``."""

    def __init__(self, subject: Subject, path: Path, **settings: Any) -> None:
        settings |= subject.arguments()
        store = revstore.open(path, backend=subject.backend, **settings)
        self.store = store
        self.close = store.close
        self.scan = store.range

    def call(self, operation: Operation) -> Call:
        store = self.store
        key = operation.key
        number = operation.number
        match operation.kind:
            case "get":
                return partial(store.get, key)
            case "range":
                return partial(self._range, key, number)
            case "count":
                end = None if operation.end == b"\0" else operation.end
                return partial(store.count, start=key, end=end)
            case "put" | "update" | "txn":
                return self._write(operation)
            case "take":
                return partial(store.delete, key, prev_kv=True)
            case "delete" if len(operation.targets) == 1:
                return partial(store.delete, key)
            case "delete":
                return partial(store.txn, (), list(map(Delete, operation.targets)))
            case "renew":
                return partial(store.keep_alive, number)
            case "grant":
                return partial(store.lease, LEASE_S, lease_id=number)
            case "revoke":
                return partial(store.revoke, number)
            case _:
                return lambda: store.compact(store.revision)

    def read(self, key: bytes) -> bytes | None:
        found = self.store.get(key)
        return None if found is None else found.value

    def rows(self, start: bytes, end: bytes, limit: int) -> list[Pair]:
        found = self.store.range(start=start, end=end, limit=limit)
        return [(row.key, row.value) for row in found]

    def count(self, start: bytes, end: bytes) -> int:
        return int(self.store.count(start=start, end=end))

    def _write(self, operation: Operation) -> Call:
        reads = operation.targets
        if not reads and len(operation.pairs) == 1:
            key, value, lease = operation.puts[0]
            return partial(self.store.put, key, value, lease=lease)
        if not reads and not operation.leases:
            return partial(self.store.put_many, operation.pairs)
        exists = [Compare.version(key, ">", 0) for key in reads[:1]]
        puts = [Put(*put) for put in operation.puts]
        return partial(self.store.txn, exists, [*map(Get, reads), *puts])

    def _range(self, key: bytes, rows: int) -> int:
        return len(list(self.store.range(start=key, limit=rows)))

    def watch(self) -> None:
        watcher = self.store.watch(prefix=b"")

        def read() -> None:
            with suppress(revstore.RevstoreError):  # The store was closed.
                deque(watcher, maxlen=0)

        Thread(target=read, daemon=True).start()


class RawEngine(Engine):
    """An engine without revstore; see ``unsupported`` for what it cannot do."""

    get: Callable[[bytes], bytes | None]
    range: Callable[[bytes, int], int]
    keys_from: Callable[[bytes], Iterator[bytes]]
    put: Callable[[Sequence[Pair]], None]
    delete: Callable[[Sequence[bytes]], None]

    def call(self, operation: Operation) -> Call:
        key = operation.key
        match operation.kind:
            case "get":
                return partial(self.get, key)
            case "range":
                return partial(self.range, key, operation.number)
            case "count":
                return partial(self.count, key, operation.end)
            case "put":
                return partial(self.put, operation.pairs)
            case "update" | "txn":
                return partial(self._txn, operation.targets, operation.pairs)
            case "take":
                return partial(self._take, key)
            case "delete":
                return partial(self.delete, operation.targets)
            case "compact":
                return lambda: None  # There is no history.
            case _:
                raise ValueError(f"a raw engine does not support {operation.kind!r}")

    def read(self, key: bytes) -> bytes | None:
        return self.get(key)

    def rows(self, start: bytes, end: bytes, limit: int) -> list[Pair]:
        keys = islice(takewhile(end.__gt__, self.keys_from(start)), limit)
        return [(key, self.get(key) or b"") for key in keys]

    def count(self, start: bytes, end: bytes) -> int:
        keys = self.keys_from(start)
        return sum(1 for _ in (keys if end == b"\0" else takewhile(end.__gt__, keys)))

    def _txn(self, reads: Sequence[bytes], pairs: Sequence[Pair]) -> list[object]:
        # The only caller needs no isolation.
        values: list[object] = list(map(self.get, reads))
        self.put(pairs)
        return values

    def _take(self, key: bytes) -> object:
        value = self.get(key)
        self.delete([key])
        return value


class RawLmdb(RawEngine):
    """py-lmdb with default settings, which sync every commit."""

    def __init__(self, path: Path) -> None:
        import lmdb

        self._env = lmdb.open(str(path), map_size=1 << 36)
        self._reader = self._env.begin()

    def put(self, pairs: Sequence[Pair]) -> None:
        with self._env.begin(write=True) as txn, txn.cursor() as cursor:
            cursor.putmulti(pairs)
        self._renew_reader()

    def delete(self, keys: Sequence[bytes]) -> None:
        with self._env.begin(write=True) as txn:
            for key in keys:
                txn.delete(key)
        self._renew_reader()

    def _renew_reader(self) -> None:
        self._reader.abort()
        self._reader = self._env.begin()

    def get(self, key: bytes) -> Any:
        return self._reader.get(key)

    def range(self, key: bytes, rows: int) -> int:
        with self._reader.cursor() as cursor:
            cursor.set_range(key)
            return len(list(islice(cursor.iternext(), rows)))

    def keys_from(self, key: bytes) -> Iterator[bytes]:
        cursor = self._reader.cursor()
        return iter(cursor.iternext(values=False) if cursor.set_range(key) else ())

    def scan(self) -> Iterator[object]:
        return iter(self._env.begin().cursor().iternext())

    def close(self) -> None:
        self._reader.abort()
        self._env.close()


class RawRocksdb(RawEngine):
    """rocksdict with default settings; its log is synced after each batch."""

    def __init__(self, path: Path) -> None:
        import rocksdict

        options = rocksdict.Options(raw_mode=True)
        options.create_if_missing(True)
        self._batch: Any = rocksdict.WriteBatch
        self._db: Any = rocksdict.Rdict(str(path), options)
        self.get = self._db.get
        self.close = self._db.close
        self.scan = lambda: iter(self._db.items())
        self.keys_from = lambda key: iter(self._db.keys(from_key=key))

    def put(self, pairs: Sequence[Pair]) -> None:
        batch = self._batch(raw_mode=True)
        for key, value in pairs:
            batch.put(key, value)
        self._write(batch)

    def delete(self, keys: Sequence[bytes]) -> None:
        batch = self._batch(raw_mode=True)
        for key in keys:
            batch.delete(key)
        self._write(batch)

    def _write(self, batch: Any) -> None:
        self._db.write(batch)
        self._db.flush_wal(True)

    def range(self, key: bytes, rows: int) -> int:
        return len(list(islice(self._db.items(from_key=key), rows)))


class RawSqlite(RawEngine):
    """SQLite in WAL mode, syncing every commit."""

    def __init__(self, path: Path) -> None:
        self._db = sqlite3.connect(path / "data", isolation_level=None)
        self.close = self._db.close
        for pragma in ("journal_mode=wal", "synchronous=full"):
            self._db.execute(f"pragma {pragma}")
        self._db.execute(
            "create table if not exists pairs (key blob primary key, value blob) "
            "without rowid"
        )

    def put(self, pairs: Sequence[Pair]) -> None:
        self._write("insert or replace into pairs values (?, ?)", pairs)

    def delete(self, keys: Sequence[bytes]) -> None:
        self._write("delete from pairs where key = ?", [(key,) for key in keys])

    def _write(self, statement: str, rows: Sequence[Sequence[bytes]]) -> None:
        self._db.execute("begin")
        self._db.executemany(statement, rows)
        self._db.execute("commit")

    def get(self, key: bytes) -> Any:
        cursor = self._db.execute("select value from pairs where key = ?", (key,))
        row = cursor.fetchone()
        return row and row[0]

    def range(self, key: bytes, rows: int) -> int:
        query = "select * from pairs where key >= ? order by key limit ?"
        return len(self._db.execute(query, (key, rows)).fetchall())

    def keys_from(self, key: bytes) -> Iterator[bytes]:
        query = "select key from pairs where key >= ? order by key"
        return (row[0] for row in self._db.execute(query, (key,)))

    def scan(self) -> Iterator[object]:
        return self._db.execute("select * from pairs order by key")


class RawFile(RawEngine):
    """A plain write and sync: the upper bound for any log."""

    def __init__(self, path: Path) -> None:
        self._file = os.open(path / "log", os.O_CREAT | os.O_RDWR, 0o600)
        # Preallocated like a WAL, so that a sync writes no metadata.
        reserve(self._file, FILE_BYTES)
        os.fsync(self._file)
        self._offset = 0

    def put(self, pairs: Sequence[Pair]) -> None:
        data = b"".join(key + value for key, value in pairs)
        self._offset = (self._offset + len(data)) % (FILE_BYTES - len(data))
        os.pwrite(self._file, data, self._offset)
        sync_file(self._file)

    def delete(self, keys: Sequence[bytes]) -> None:
        self.put([(key, b"") for key in keys])

    def close(self) -> None:
        os.close(self._file)


_CLASSES: list[Callable[[Path], Engine]] = [RawLmdb, RawRocksdb, RawSqlite, RawFile]
RAW_ENGINES = dict(zip(RAW, _CLASSES, strict=True))


def unsupported(subject: Subject, workload: Workload) -> str:
    """Return the reason why a subject cannot run a workload, or "" if it can."""
    if subject.backend not in RAW_ENGINES:
        return ""
    if workload.has_leased_keys or workload.uses(*LEASE_OPERATIONS):
        return "a raw engine has no leases"
    if workload.watchers:
        return "a raw engine has no watchers"
    is_reading = workload.held_range or workload.uses(*READS, "update", "txn", "take")
    if is_reading and not can_read(subject):
        return "a raw file cannot be read"
    return ""


def can_read(subject: Subject) -> bool:
    return RAW_ENGINES.get(subject.backend) is not RawFile


def open_engine(subject: Subject, path: Path, **settings: Any) -> Engine:
    if subject.backend in RAW_ENGINES:
        path.mkdir(parents=True, exist_ok=True)
        return RAW_ENGINES[subject.backend](path)
    return Revstore(subject, path, **settings)
