"""Embedded stores: revstore itself, and raw storage engines as an upper bound.

A raw engine keeps no revisions or history, so it is a reference point rather than a
competitor. Every engine syncs each write before returning.
"""

from __future__ import annotations

import os
import sqlite3
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from threading import Thread
from typing import Any, NoReturn

import revstore
from revstore import Compare, Get, Put
from revstore.interfaces.plugin_tools import reserve, sync_file
from revstore_bench.operations import Operation, Pair
from revstore_bench.subjects import RAW, Subject

FILE_BYTES = 64 << 20

Call = Callable[[], object]


class Engine:
    """An open engine. Subclasses define only the operations they support."""

    close: Callable[[], None]
    scan: Callable[[], Iterator[object]]
    watch: Callable[[], None]

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"{type(self).__name__} does not support {name!r}")

    def call(self, operation: Operation, rows: int) -> Call:
        """Bind an operation's arguments in advance, outside the timed section."""
        kind = operation.kind
        key = operation.key
        arguments = (key, rows) if kind == "range" else (operation.pairs or key,)
        return partial(getattr(self, kind), *arguments)


class Revstore(Engine):
    """A store opened with ``revstore.open``."""

    def __init__(self, subject: Subject, path: Path, **settings: Any) -> None:
        settings |= subject.arguments()
        store = revstore.open(path, backend=subject.backend, **settings)
        self.store = store
        self.close = store.close
        self.put = store.put_many
        self.get = store.get
        self.scan = store.range

    def call(self, operation: Operation, rows: int) -> Call:
        store = self.store
        pairs = operation.pairs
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

    def range(self, key: bytes, rows: int) -> int:
        return len(list(self.store.range(start=key, limit=rows)))

    def watch(self) -> None:
        watcher = self.store.watch(prefix=b"")

        def read() -> None:
            with suppress(revstore.RevstoreError):  # The store was closed.
                deque(watcher, maxlen=0)

        Thread(target=read, daemon=True).start()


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

    def scan(self) -> Iterator[object]:
        return iter(self._env.begin().cursor().iternext())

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
        self.get = self._db.get
        self.close = self._db.close
        self.scan = lambda: iter(self._db.items())

    def put(self, pairs: Sequence[Pair]) -> None:
        batch = self._batch(raw_mode=True)
        for key, value in pairs:
            batch.put(key, value)
        self._db.write(batch)
        self._db.flush_wal(True)

    def range(self, key: bytes, rows: int) -> int:
        return len(list(islice(self._db.items(from_key=key), rows)))


class RawSqlite(Engine):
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
        self._db.execute("begin")
        self._db.executemany("insert or replace into pairs values (?, ?)", pairs)
        self._db.execute("commit")

    def get(self, key: bytes) -> object:
        cursor = self._db.execute("select value from pairs where key = ?", (key,))
        return cursor.fetchone()

    def range(self, key: bytes, rows: int) -> int:
        query = "select * from pairs where key >= ? order by key limit ?"
        return len(self._db.execute(query, (key, rows)).fetchall())

    def scan(self) -> Iterator[object]:
        return self._db.execute("select * from pairs order by key")


class RawFile(Engine):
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

    def close(self) -> None:
        os.close(self._file)


_CLASSES: list[Callable[[Path], Engine]] = [RawLmdb, RawRocksdb, RawSqlite, RawFile]
RAW_ENGINES = dict(zip(RAW, _CLASSES, strict=True))


def open_engine(subject: Subject, path: Path, **settings: Any) -> Engine:
    if subject.backend in RAW_ENGINES:
        path.mkdir(parents=True, exist_ok=True)
        return RAW_ENGINES[subject.backend](path)
    return Revstore(subject, path, **settings)
