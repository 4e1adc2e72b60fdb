"""A backend that uses the standard library's ``sqlite3``.

Each keyspace is a table, and each batch is a transaction. A snapshot is a connection
with an open read transaction, for which SQLite's write-ahead log keeps the old data.
Scans resume from the last key rather than keeping a cursor open.
"""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

from revstore.errors import PoisonedError, StorageError, UsageError
from revstore.interfaces.backend import (
    Backend,
    BackendCapabilities,
    BackendStats,
    Durability,
    Pair,
    Snapshot,
    WriteBatch,
)
from revstore.interfaces.backend_tools import (
    FORKED,
    DirectoryLock,
    check_batch,
    guard_forks,
    make_immortal,
)

CAPABILITIES = BackendCapabilities(
    durability_max=Durability.SYNC, persistent=True, verify=True, reuses_space=True
)


class SqliteSnapshot(Snapshot):
    """A read transaction on a separate connection."""

    def __init__(self, owner: SqliteBackend) -> None:
        self._owner = owner
        self._lock = threading.Lock()
        self.connection = owner.connect()
        self.connection.execute("BEGIN")
        # SQLite takes the snapshot on the transaction's first read.
        self.connection.execute("SELECT number FROM syncs").fetchall()
        self.closed = False

    def rows(self, keyspace: str, query: str, *values: object) -> list[Any]:
        """Run a query and return its rows; ``{}`` is replaced by the table name."""
        if self._owner.forked:
            raise StorageError(FORKED)
        with self._lock:
            if self.closed:
                raise StorageError("the snapshot is closed")
            table = self._owner.table(keyspace)
            try:
                return self.connection.execute(query.format(table), values).fetchall()
            except sqlite3.Error as exc:
                raise StorageError(f"sqlite: {exc}") from exc

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        rows = self.rows(keyspace, "SELECT v FROM {} WHERE k = ?", key)
        return rows[0][0] if rows else None

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        return [self.get(keyspace, key) for key in keys]

    def scan(
        self,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        *,
        reverse: bool = False,
        limit: int = 0,
        chunk: int = 1000,
    ) -> Iterator[list[Pair]]:
        order, comparison = "DESC" if reverse else "ASC", ">="
        remaining = limit or -1
        while remaining:
            size = chunk if remaining < 0 else min(chunk, remaining)
            where, values = f"k {comparison} ?", [lo]
            if hi is not None:
                where, values = f"{where} AND k < ?", [lo, hi]
            query = (
                f"SELECT k, v FROM {{}} WHERE {where} ORDER BY k {order} LIMIT {size}"
            )
            rows = self.rows(keyspace, query, *values)
            if not rows:
                return
            yield rows
            if reverse:
                hi = rows[-1][0]
            else:
                lo, comparison = rows[-1][0], ">"
            remaining -= len(rows) if remaining > 0 else 0

    def close(self) -> None:
        if self._owner.forked:
            return
        with self._lock:
            if not self.closed:
                self.closed = True
                self.release()
                self._owner.snapshots.discard(self)

    def release(self) -> None:
        """Close the connection."""
        self.connection.close()


class SqliteBackend(Backend):
    """A database with one table per keyspace and one connection for all writes."""

    capabilities = CAPABILITIES
    snapshot_type = SqliteSnapshot
    levels = {  # noqa: RUF012 - never changed
        Durability.VOLATILE: "NORMAL",
        Durability.ORDERED: "NORMAL",
        Durability.SYNC: "FULL",
    }
    """SQLite's ``synchronous`` setting for each durability level."""
    same_thread = False

    def __init__(self, directory: Path, keyspaces: Sequence[str]) -> None:
        self.forked = False
        self.closed = False
        self.snapshots: set[SqliteSnapshot] = set()
        self._path = directory / "data.sqlite"
        self._tables = {name: f'"rows_{name}"' for name in keyspaces}
        self._failure = ""
        self._write_lock = threading.Lock()
        with ExitStack() as undo:
            self._lock = DirectoryLock(directory / "lock")
            undo.callback(self._lock.release)
            try:
                self._writer = undo.enter_context(closing(self.connect()))
                self._create_tables()
            except sqlite3.Error as exc:
                raise StorageError(f"{self._path} cannot be opened: {exc}") from exc
            undo.pop_all()
        guard_forks(self)

    def _create_tables(self) -> None:
        self._writer.execute("PRAGMA journal_mode=WAL")
        self._writer.execute("CREATE TABLE IF NOT EXISTS syncs (number INTEGER)")
        for table in self._tables.values():
            columns = "(k BLOB PRIMARY KEY, v BLOB) WITHOUT ROWID"
            self._writer.execute(f"CREATE TABLE IF NOT EXISTS {table} {columns}")

    def connect(self) -> sqlite3.Connection:
        """Open a connection that can be used by any thread."""
        return sqlite3.connect(
            self._path, isolation_level=None, check_same_thread=self.same_thread
        )

    def after_fork_in_child(self) -> None:
        self.forked = True
        # Destructors in the child would modify the parent's files.
        make_immortal(self._writer)
        for snapshot in self.snapshots:
            make_immortal(snapshot.connection)

    def table(self, keyspace: str) -> str:
        """Return a keyspace's table name. Raises: UsageError."""
        if keyspace not in self._tables:
            raise UsageError(f"unknown keyspace {keyspace!r}")
        return self._tables[keyspace]

    def _check(self) -> None:
        if self.forked:
            raise StorageError(FORKED)
        if self.closed:
            raise StorageError("the backend is closed")
        if self._failure:
            raise PoisonedError(f"reopen the backend; a write failed: {self._failure}")

    def write(self, batch: WriteBatch, durability: Durability) -> None:
        self._check()
        check_batch(batch, durability, self._tables, self.capabilities)
        with self._write_lock:
            self._commit(lambda: self._apply(batch), durability)

    def _commit(self, change: Callable[[], None], durability: Durability) -> None:
        try:
            self._writer.execute(f"PRAGMA synchronous={self.levels[durability]}")
            self._writer.execute("BEGIN IMMEDIATE")
            change()
            self._writer.execute("COMMIT")
        except sqlite3.Error as exc:
            self._failure = str(exc)
            with suppress(sqlite3.Error):
                self._writer.rollback()
            raise StorageError(f"sqlite: {exc}") from exc

    def _apply(self, batch: WriteBatch) -> None:
        for name, changes in batch.keyspaces.items():
            table = self._tables[name]
            for lo, hi in changes.delete_ranges:
                where, values = (
                    ("k >= ?", [lo]) if hi is None else ("k >= ? AND k < ?", [lo, hi])
                )
                self._writer.execute(f"DELETE FROM {table} WHERE {where}", values)
            keys = ((key,) for key in changes.deletes)
            self._writer.executemany(f"DELETE FROM {table} WHERE k = ?", keys)
            self._writer.executemany(
                f"INSERT OR REPLACE INTO {table} VALUES (?, ?)", changes.puts
            )

    def sync(self) -> None:
        self._check()
        with self._write_lock:
            self._commit(self._touch, Durability.SYNC)

    def _touch(self) -> None:
        # SQLite syncs its log only if the transaction changed something.
        self._writer.execute(
            "INSERT OR REPLACE INTO syncs (rowid, number) VALUES (1, 1)"
        )

    def snapshot(self) -> Snapshot:
        self._check()
        try:
            snapshot = self.snapshot_type(self)
        except sqlite3.Error as exc:
            raise StorageError(f"sqlite: {exc}") from exc
        self.snapshots.add(snapshot)
        return snapshot

    def stats(self) -> BackendStats:
        self._check()
        files = self._path.parent.glob("data.sqlite*")
        size = sum(file.stat().st_size for file in files)
        return BackendStats(size_bytes=size, size_in_use_bytes=size)

    def compact(self) -> Generator[None, None, None]:
        self._check()
        yield from ()

    def verify(self) -> list[str]:
        self._check()
        with self._write_lock:
            try:
                rows = self._writer.execute("PRAGMA integrity_check").fetchall()
            except sqlite3.Error as exc:
                raise StorageError(f"sqlite: {exc}") from exc
        return [message for (message,) in rows if message != "ok"]

    def close(self) -> None:
        if self.forked or self.closed:
            return
        if not self._failure:
            self.sync()
        self.closed = True
        for snapshot in list(self.snapshots):
            snapshot.close()
        self._writer.close()
        self._lock.release()
