"""An external log in a SQLite file.

A store's record is the only source of truth. It changes in the same transaction as the
batches, and refers only to a snapshot whose chunks are all there.
"""

from __future__ import annotations

import os
import secrets
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import msgspec
from msgspec.structs import astuple, replace

from revstore.errors import ConfigError, Unavailable
from revstore.interfaces.external_log import ExternalLog, LogBatch, LogHead, LogSnapshot
from revstore.interfaces.plugin_tools import native
from revstore.interfaces.shared_log import (
    head_after_append,
    head_after_claim,
    head_after_create,
)
from revstore_sharedfile.declarations import Options

TIMEOUT_S = 5.0
SETUP = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
PRAGMA fullfsync = ON;
PRAGMA journal_size_limit = 16777216;
CREATE TABLE IF NOT EXISTS records (store PRIMARY KEY, record);
CREATE TABLE IF NOT EXISTS batches (
    store, term, previous_term, first_index, last_index, data,
    PRIMARY KEY (store, last_index));
CREATE TABLE IF NOT EXISTS chunks (
    store, snapshot_index, upload, number, data,
    PRIMARY KEY (store, upload, number));
"""
_SETUP_LOCK = native.Lock()
"""SQLite does not wait for another connection that is changing the journal mode."""


class Upload(msgspec.Struct, frozen=True):
    """The chunks of one attempt to save a snapshot."""

    id: str = ""
    chunks: int = 0


class Record(msgspec.Struct):
    """The state of a store."""

    head: LogHead
    snapshot: Upload
    grown_bytes: int = 0
    """The size of the batches since the last snapshot."""


class SqliteLog(ExternalLog):
    """See ``ExternalLog``."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self._store = options.store
        # To SQLite, a bare ":memory:" would mean a private log that is never stored.
        self._path = Path(options.path).absolute()
        self._db: sqlite3.Connection | None = None
        self._is_closed = False
        self._lock = native.Lock()

    # ----- the connection

    @contextmanager
    def _transaction(self, *, writes: bool = True) -> Iterator[sqlite3.Connection]:
        with self._lock:
            if self._is_closed:
                raise Unavailable("the log is closed")
            try:
                self._db = self._db or self._connect()
                with self._db:
                    self._db.execute("BEGIN IMMEDIATE" if writes else "BEGIN")
                    yield self._db
            except sqlite3.Error as exc:
                if getattr(exc, "sqlite_errorname", "") == "SQLITE_NOTADB":
                    raise ConfigError(f"{self._path}: {exc}") from exc
                raise Unavailable(f"{self._path}: {exc}") from exc

    def _connect(self) -> sqlite3.Connection:
        path = self._path
        if os.path.isdir(path) or not os.path.isdir(path.parent):
            raise ConfigError("set sharedfile.path to a file in an existing directory")
        # The log contains all keys, so keep it private. Never open a file that exists:
        # closing it would release the locks that SQLite holds in this process.
        with _SETUP_LOCK, suppress(OSError):
            path.touch(0o600, exist_ok=False)
        db = sqlite3.connect(path, timeout=TIMEOUT_S, check_same_thread=False)
        try:
            with _SETUP_LOCK:
                db.executescript(SETUP)
        except sqlite3.Error:
            db.close()
            raise
        return db

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            if self._db is not None:
                self._db.close()

    def address(self) -> str:
        return f"store {self._store!r} in {self._path.resolve()}"

    # ----- the store

    def _load(self, db: sqlite3.Connection) -> Record | None:
        query = "SELECT record FROM records WHERE store = ?"
        row = db.execute(query, [self._store]).fetchone()
        return None if row is None else msgspec.json.decode(row[0], type=Record)

    def _save(self, db: sqlite3.Connection, record: Record) -> None:
        is_large = record.grown_bytes >= self._options.snapshot_bytes
        record.head = replace(record.head, needs_snapshot=is_large)
        row = self._store, msgspec.json.encode(record)
        db.execute("REPLACE INTO records VALUES (?, ?)", row)

    def create(self, cluster_id: int, snapshot: LogSnapshot | None = None) -> bool:
        upload = Upload() if snapshot is None else self._upload(snapshot)
        with self._transaction() as db:
            if self._load(db) is not None:
                self._discard(db, upload)
                return False
            self._publish(db, head_after_create(cluster_id, snapshot), upload)
            return True

    def mark_lost(self, reason: str) -> None:
        with self._transaction() as db:
            if record := self._load(db):
                record.head = replace(record.head, lost=reason)
                self._save(db, record)

    def destroy(self) -> None:
        with self._transaction() as db:
            db.execute("DELETE FROM records WHERE store = ?", [self._store])
            db.execute("DELETE FROM batches WHERE store = ?", [self._store])
            db.execute("DELETE FROM chunks WHERE store = ?", [self._store])

    # ----- the log

    def head(self) -> LogHead | None:
        return self.read(0, 0)[0]

    def read(self, after: int, bytes_max: int) -> tuple[LogHead | None, list[LogBatch]]:
        query = """SELECT term, previous_term, first_index, last_index, data FROM batches
            WHERE store = ? AND last_index > ? ORDER BY last_index"""
        batches: list[LogBatch] = []
        with self._transaction(writes=False) as db:
            if (record := self._load(db)) is None:
                return None, batches
            with closing(db.execute(query, [self._store, after])) as rows:
                while bytes_max > 0 and (row := rows.fetchone()):
                    batches.append(LogBatch(*row))
                    bytes_max -= len(batches[-1].data)
            return record.head, batches

    def claim(self, seen: LogHead, term: int, leader: int) -> bool:
        with self._transaction() as db:
            if (record := self._load(db)) is None:
                return False
            if (head := head_after_claim(record.head, seen, term, leader)) is None:
                return False
            record.head = head
            self._save(db, record)
            return True

    def append(self, term: int, after: int, batch: LogBatch | None) -> LogHead | None:
        with self._transaction() as db:
            if (record := self._load(db)) is None:
                return None
            if (head := head_after_append(record.head, term, after, batch)) is None:
                return None
            if batch is not None and head.last_index > record.head.last_index:
                row = self._store, *astuple(batch)
                db.execute("INSERT INTO batches VALUES (?, ?, ?, ?, ?, ?)", row)
                record.grown_bytes += len(batch.data)
            record.head = head
            self._save(db, record)
            return record.head

    # ----- snapshots

    def _upload(self, snapshot: LogSnapshot) -> Upload:
        """Write each chunk in a transaction of its own, so that appends go on."""
        upload = Upload(secrets.token_hex(16))
        for data in snapshot.chunks:
            row = self._store, snapshot.index, upload.id, upload.chunks, data
            with self._transaction() as db:
                db.execute("INSERT INTO chunks VALUES (?, ?, ?, ?, ?)", row)
            upload = Upload(upload.id, upload.chunks + 1)
        return upload

    def _discard(self, db: sqlite3.Connection, upload: Upload) -> None:
        statement = "DELETE FROM chunks WHERE store = ? AND upload = ?"
        db.execute(statement, [self._store, upload.id])

    def _publish(self, db: sqlite3.Connection, head: LogHead, upload: Upload) -> None:
        query = "SELECT count(*) FROM chunks WHERE store = ? AND upload = ?"
        if db.execute(query, [self._store, upload.id]).fetchone()[0] != upload.chunks:
            raise Unavailable("the snapshot was deleted while it was being saved")
        self._save(db, Record(head, upload))

    def _delete_old_chunks(self) -> None:
        """Delete old snapshots, and the uploads that can no longer be published."""
        query = """SELECT upload, number FROM chunks
            WHERE store = ? AND snapshot_index <= ? AND upload != ?"""
        statement = "DELETE FROM chunks WHERE store = ? AND upload = ? AND number = ?"
        with self._transaction(writes=False) as db:
            if (record := self._load(db)) is None:
                return
            current = self._store, record.head.snapshot_index, record.snapshot.id
            keys = db.execute(query, current).fetchall()
        # One transaction for a large snapshot would hold up the leader's appends.
        for key in keys:
            with self._transaction() as db:
                db.execute(statement, [self._store, *key])

    def save_snapshot(self, snapshot: LogSnapshot) -> None:
        upload = self._upload(snapshot)
        with self._transaction() as db:
            record = self._load(db)
            if record is None or snapshot.index <= record.head.snapshot_index:
                self._discard(db, upload)
                return
            head = replace(record.head, snapshot_index=snapshot.index)
            self._publish(db, head, upload)
            db.execute(
                "DELETE FROM batches WHERE store = ? AND last_index <= ?",
                [self._store, snapshot.index],
            )
        self._delete_old_chunks()

    def load_snapshot(self) -> Iterator[bytes]:
        query = "SELECT data FROM chunks WHERE store = ? AND upload = ? AND number = ?"
        with self._transaction(writes=False) as db:
            record = self._load(db)
        upload = Upload() if record is None else record.snapshot
        for number in range(upload.chunks):
            with self._transaction(writes=False) as db:
                row = db.execute(query, [self._store, upload.id, number]).fetchone()
            if row is None:
                raise Unavailable("the snapshot was replaced while it was being read")
            yield row[0]
