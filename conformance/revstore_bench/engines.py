"""Embedded stores: revstore, and raw storage engines as an upper limit.

A raw engine has a single keyspace without revisions and history. It does less than a
store must do, so it is a limit, not a competitor. Every engine syncs a write before it
returns.
"""

from __future__ import annotations

import os
import sqlite3
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from threading import Thread
from typing import Any

import revstore
from revstore import Compare, Get, Put
from revstore_bench.operations import Operation, Pair
from revstore_bench.subjects import Subject

FILE_BYTES = 64 << 20

Call = Callable[[], object]


class UnsupportedError(Exception):
    """The engine does not support an operation of the workload."""


class Engine(ABC):
    """An open engine; calls are prepared before they are timed."""

    def call(self, operation: Operation, rows: int) -> Call:
        """Return a function that runs the operation. Raises: UnsupportedError."""
        if operation.kind == "put":
            return partial(self.put, operation.pairs)
        if operation.kind == "get":
            return partial(self.get, operation.key)
        if operation.kind == "range":
            return partial(self.range, operation.key, rows)
        raise UnsupportedError(
            f"{type(self).__name__} does not support the operation {operation.kind!r}"
        )

    @abstractmethod
    def put(self, pairs: Sequence[Pair]) -> None:
        """Put pairs in one transaction."""

    def get(self, key: bytes) -> object:
        """Return the value of a key, or None. Raises: UnsupportedError."""
        raise UnsupportedError(f"{type(self).__name__} does not support reads")

    def range(self, key: bytes, rows: int) -> int:
        """Read up to ``rows`` pairs, return their number. Raises: UnsupportedError."""
        raise UnsupportedError(f"{type(self).__name__} does not support reads")

    @abstractmethod
    def close(self) -> None:
        """Close the files."""

    def settle(self) -> None:  # noqa: B027 - raw engines write immediately
        """Wait until all writes have reached the engine."""

    def watch(self) -> None:
        """Read all events on a separate thread. Raises: UnsupportedError."""
        raise UnsupportedError(f"{type(self).__name__} does not support watches")

    def hold_range(self) -> Iterator[object]:
        """Keep a range over all keys open. Raises: UnsupportedError."""
        raise UnsupportedError(f"{type(self).__name__} does not support long reads")


class Revstore(Engine):
    """A store opened by ``revstore.open``."""

    def __init__(self, subject: Subject, path: Path) -> None:
        arguments: dict[str, Any] = subject.arguments()
        self.store = revstore.open(path, backend=subject.backend, **arguments)
        self.get = self.store.get  # type: ignore[method-assign]  # avoids a call

    def call(self, operation: Operation, rows: int) -> Call:
        store, pairs = self.store, operation.pairs
        if operation.kind == "put" and len(pairs) == 1:
            return partial(store.put, *pairs[0])
        if operation.kind == "update":
            key, value = pairs[0]
            exists = Compare.version(key, ">", 0)
            return partial(store.txn, [exists], [Get(key=key), Put(key, value)])
        if operation.kind == "take":
            return partial(store.delete, operation.key, prev_kv=True)
        if operation.kind == "renew":
            return partial(store.keep_alive, operation.number)
        if operation.kind == "compact":
            return lambda: store.compact(store.revision)
        return super().call(operation, rows)

    def put(self, pairs: Sequence[Pair]) -> None:
        self.store.put_many(pairs)

    def get(self, key: bytes) -> object:
        return self.store.get(key)

    def range(self, key: bytes, rows: int) -> int:
        return len(list(self.store.range(start=key, limit=rows)))

    def hold_range(self) -> Iterator[object]:
        rows: Iterator[object] = self.store.range()
        next(rows)
        return rows

    def settle(self) -> None:
        self.store.sync()

    def watch(self) -> None:
        watcher = self.store.watch(prefix=b"")

        def read() -> None:
            with suppress(revstore.RevstoreError):  # The store was closed.
                deque(watcher, maxlen=0)

        Thread(target=read, daemon=True).start()

    def close(self) -> None:
        self.store.close()


class RawLmdb(Engine):
    """py-lmdb with default settings, which sync every commit."""

    def __init__(self, path: Path) -> None:
        import lmdb

        self._env = lmdb.open(str(path), map_size=1 << 36)
        self._reader = self._env.begin()

    def put(self, pairs: Sequence[Pair]) -> None:
        with self._env.begin(write=True) as txn, txn.cursor() as cursor:
            cursor.putmulti(pairs)
        self._reader.abort()
        self._reader = self._env.begin()

    def get(self, key: bytes) -> object:
        return self._reader.get(key)

    def range(self, key: bytes, rows: int) -> int:
        with self._reader.cursor() as cursor:
            cursor.set_range(key)
            return len(list(islice(cursor.iternext(), rows)))

    def hold_range(self) -> Iterator[object]:
        rows = iter(self._env.begin().cursor().iternext())
        next(rows)
        return rows

    def close(self) -> None:
        self._reader.abort()
        self._env.close()


class RawRocksdb(Engine):
    """rocksdict with default settings; its log is synced after each batch."""

    def __init__(self, path: Path) -> None:
        import rocksdict

        options = rocksdict.Options(raw_mode=True)
        options.create_if_missing(True)
        self._batch: Any = rocksdict.WriteBatch
        self._db: Any = rocksdict.Rdict(str(path), options)
        self.get = self._db.get  # type: ignore[method-assign]  # avoids a call

    def put(self, pairs: Sequence[Pair]) -> None:
        batch = self._batch(raw_mode=True)
        for key, value in pairs:
            batch.put(key, value)
        self._db.write(batch)
        self._db.flush_wal(True)

    def get(self, key: bytes) -> object:
        return self._db.get(key)

    def range(self, key: bytes, rows: int) -> int:
        return len(list(islice(self._db.items(from_key=key), rows)))

    def hold_range(self) -> Iterator[object]:
        rows: Iterator[object] = iter(self._db.items())
        next(rows)
        return rows

    def close(self) -> None:
        self._db.close()


class RawSqlite(Engine):
    """SQLite in WAL mode, with a sync at each commit."""

    def __init__(self, path: Path) -> None:
        self._db = sqlite3.connect(path / "data", isolation_level=None)
        for pragma in ("journal_mode=wal", "synchronous=full"):
            self._db.execute(f"pragma {pragma}")
        self._db.execute(
            "create table if not exists pairs (key blob primary key, value blob) "
            "without rowid"
        )

    def put(self, pairs: Sequence[Pair]) -> None:
        self._db.execute("begin")
        self._db.executemany("insert or replace into pairs values (?, ?)", pairs)
        self._db.execute("commit")

    def get(self, key: bytes) -> object:
        cursor = self._db.execute("select value from pairs where key = ?", (key,))
        return cursor.fetchone()

    def range(self, key: bytes, rows: int) -> int:
        query = "select * from pairs where key >= ? order by key limit ?"
        return len(self._db.execute(query, (key, rows)).fetchall())

    def hold_range(self) -> Iterator[object]:
        rows = self._db.execute("select * from pairs order by key")
        next(rows)
        return rows

    def close(self) -> None:
        self._db.close()


class RawFile(Engine):
    """A file that is written and synced: the upper limit for any log."""

    def __init__(self, path: Path) -> None:
        self._file = os.open(path / "log", os.O_CREAT | os.O_RDWR, 0o600)
        # Preallocated like a WAL, so that a sync writes no metadata.
        os.posix_fallocate(self._file, 0, FILE_BYTES)
        os.fsync(self._file)
        self._offset = 0

    def put(self, pairs: Sequence[Pair]) -> None:
        data = b"".join(key + value for key, value in pairs)
        self._offset = (self._offset + len(data)) % (FILE_BYTES - len(data))
        os.pwrite(self._file, data, self._offset)
        os.fdatasync(self._file)

    def close(self) -> None:
        os.close(self._file)


RAW_ENGINES: dict[str, Callable[[Path], Engine]] = {
    "raw-lmdb": RawLmdb,
    "raw-rocksdb": RawRocksdb,
    "raw-sqlite": RawSqlite,
    "raw-file": RawFile,
}


def open_engine(subject: Subject, path: Path) -> Engine:
    """Open the engine of a subject; its directory is created if necessary."""
    if subject.backend in RAW_ENGINES:
        path.mkdir(parents=True, exist_ok=True)
        return RAW_ENGINES[subject.backend](path)
    return Revstore(subject, path)
