"""A write-ahead log that uses the standard library's ``sqlite3``.

``append`` writes to an open transaction, and ``sync`` commits it. Each row has a
checksum, since SQLite has none. SQLite also takes a lost file for a new database, and a
shortened one for a crash, so a witness file records how many changes were durable.
"""

from __future__ import annotations

import os
import sqlite3
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from zlib import crc32

import msgspec
from msgspec.structs import replace

from revstore.errors import (
    CorruptionError,
    InvariantViolation,
    PoisonedError,
    StorageError,
    UsageError,
)
from revstore.interfaces.backend_tools import DirectoryLock
from revstore.interfaces.plugin_tools import (
    WITNESS_NAME,
    damaged,
    decode_witness,
    encode_witness,
)
from revstore.interfaces.wal import OnDurable, Wal, WalRecovery
from revstore.types import Entry, HardState, SnapshotMeta

from .plugin import CAPABILITIES  # noqa: TID252 - mutants are copies

_ENTRY = msgspec.msgpack.Decoder(Entry)


class Header(msgspec.Struct, frozen=True):
    """Everything in the log except its entries."""

    metadata: bytes
    first: int = 1
    last: int = 0
    hard_state: HardState = HardState()
    snapshot: SnapshotMeta = SnapshotMeta()
    changes: int = 0


class SqliteWal(Wal):
    """A table with a row for each entry, and one for the header."""

    capabilities = CAPABILITIES
    synchronous = "FULL"

    def __init__(self, directory: Path, metadata: bytes, threaded: bool) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.path = directory / "log.sqlite"
        self._witness = directory / WITNESS_NAME
        self._lock = DirectoryLock(directory / "lock")
        self._mutex = threading.RLock()
        self._work = threading.Condition(self._mutex)
        self._callbacks: list[OnDurable] = []
        self._failure = ""
        self._closed = False
        self._thread: threading.Thread | None = None
        self.db = sqlite3.connect(
            self.path, isolation_level=None, check_same_thread=False
        )
        try:
            self._header = self._load(metadata)
        except BaseException as exc:
            self.db.close()
            self._lock.release()
            if type(exc) is sqlite3.DatabaseError:  # Its subclasses have other causes.
                raise damaged(self.path, f"is damaged: {exc}") from exc
            raise
        self._recovered = self._header
        if threaded:
            self._thread = threading.Thread(target=self._sync_loop, daemon=True)
            self._thread.start()

    def _load(self, metadata: bytes) -> Header:
        """Read the header and verify all entries, or create a new log."""
        self.db.execute("PRAGMA journal_mode=WAL")
        self.db.execute(f"PRAGMA synchronous={self.synchronous}")
        self.db.execute("BEGIN")
        self.db.execute("CREATE TABLE IF NOT EXISTS rows (k BLOB PRIMARY KEY, v BLOB)")
        row = self.db.execute("SELECT v FROM rows WHERE k = x''").fetchone()
        if row is not None:
            header = msgspec.msgpack.decode(self._verify(b"", row[0]), type=Header)
            for key, entry in self.db.execute("SELECT k, v FROM rows WHERE k > x''"):
                self._verify(key, entry)
        else:
            header = Header(metadata)
        self._check_complete(header)
        # Data written by a killed process may not be durable yet. SQLite syncs it only
        # when something changes, so rewrite the header.
        self._header = header
        self._put_header()
        self.commit()
        return self._header

    def _check_complete(self, header: Header) -> None:
        with suppress(FileNotFoundError):
            witness = decode_witness(self._witness.read_bytes())
            if witness is not None and header.changes < witness[1]:
                problem = f"has only {header.changes} of {witness[1]} durable changes"
                raise damaged(self.path, problem)

    def _put_header(self) -> None:
        self._header = replace(self._header, changes=self._header.changes + 1)
        self._put(b"", self._header)

    def _verify(self, key: bytes, row: bytes) -> bytes:
        if crc32(row[4:]) != int.from_bytes(row[:4]):
            where = f"offset {int.from_bytes(key)} of table rows"
            raise CorruptionError(f"{self.path}: checksum mismatch at {where}")
        return row[4:]

    def _put(self, key: bytes, value: Any) -> None:
        row = msgspec.msgpack.encode(value)
        row = crc32(row).to_bytes(4) + row
        self.db.execute("INSERT OR REPLACE INTO rows VALUES (?, ?)", (key, row))

    def recovery(self) -> WalRecovery:
        header = self._recovered
        return WalRecovery(
            header.metadata,
            header.hard_state,
            header.snapshot,
            header.first,
            header.last,
        )

    @contextmanager
    def _change(self) -> Iterator[None]:
        """Change rows in the open transaction; after a failure the log is unusable."""
        with self._mutex:
            self._check()
            try:
                if not self.db.in_transaction:
                    self.db.execute("BEGIN IMMEDIATE")
                yield
                self._put_header()
            except sqlite3.Error as exc:
                self._fail(exc)

    def _check(self) -> None:
        if self._closed:
            raise StorageError("the log is closed")
        if self._failure:
            raise PoisonedError(f"reopen the log; a write failed: {self._failure}")

    def _fail(self, exc: Exception) -> None:
        self._failure = str(exc)
        error = StorageError(f"{self.path}: {exc}")
        self._run_callbacks(error)
        raise error from exc

    def _run_callbacks(self, error: StorageError | None) -> None:
        waiting, self._callbacks = self._callbacks, []
        for on_durable in waiting:
            on_durable(error)

    def append(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        with self._mutex:
            self._check()
            header = self._header
            start = entries[0].index if entries else header.last + 1
            expected = range(start, start + len(entries))
            indexes = [entry.index for entry in entries]
            if not header.first <= start <= header.last + 1 or indexes != [*expected]:
                raise InvariantViolation(f"{indexes} would leave a gap")
            if on_durable is not None:
                self._callbacks.append(on_durable)
            last = start + len(entries) - 1 if entries else header.last
            state = hard_state or header.hard_state
            with self._change():
                self._header = replace(header, last=last, hard_state=state)
                if entries:
                    self.db.execute("DELETE FROM rows WHERE k >= ?", (_key(start),))
                for entry in entries:
                    self._put(_key(entry.index), entry)
            self._work.notify_all()

    def sync(self) -> None:
        with self._mutex:
            self._check()
            try:
                self.commit()
            except (sqlite3.Error, OSError) as exc:
                self._fail(exc)
            self._run_callbacks(None)

    def commit(self) -> None:
        """Make the open transaction durable."""
        if self.db.in_transaction:
            self.db.execute("COMMIT")
            self.write_witness()

    def write_witness(self) -> None:
        """Record what is durable. This needs no sync: an old witness only proves less."""
        handle = os.open(self._witness, os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            os.write(handle, encode_witness(0, self._header.changes))
        finally:
            os.close(handle)

    def _sync_loop(self) -> None:
        # Errors are suppressed because the callbacks have already received them.
        with self._mutex, suppress(StorageError):
            while not self._closed:
                if self._callbacks:
                    self.sync()
                else:
                    self._work.wait()

    def save_snapshot(self, meta: SnapshotMeta) -> None:
        with self._mutex:
            header = self._header
            if meta.index >= header.snapshot.index:
                term = self.term(meta.index) if meta.index >= header.first else None
                must_reset = meta.index > header.last or term not in (None, meta.term)
                with self._change():
                    self._header = replace(header, snapshot=meta)
                    if must_reset:
                        self.db.execute("DELETE FROM rows WHERE k > x''")
                        self._header = replace(
                            self._header, first=meta.index + 1, last=meta.index
                        )
            self.sync()

    def purge_to(self, index: int) -> None:
        with self._mutex:
            self._check()
            header = self._header
            if index > header.snapshot.index:
                raise InvariantViolation(f"{index} is past the latest snapshot marker")
            if index < header.first:
                return
            with self._change():
                query = "DELETE FROM rows WHERE k > x'' AND k <= ?"
                self.db.execute(query, (_key(index),))
                self._header = replace(header, first=index + 1)

    def first_index(self) -> int:
        return self._header.first

    def last_index(self) -> int:
        return self._header.last

    def term(self, index: int) -> int | None:
        with self._mutex:
            if self._header.first <= index <= self._header.last:
                return self.read(index, index + 1)[0].term
            marker = self._header.snapshot
            return marker.term if index == marker.index else None

    def read(self, lo: int, hi: int, bytes_max: int = 0) -> list[Entry]:
        with self._mutex:
            if not self._header.first <= lo <= hi <= self._header.last + 1:
                raise UsageError(f"range [{lo}, {hi}) is outside the log")
            query = "SELECT k, v FROM rows WHERE k >= ? AND k < ? ORDER BY k"
            entries, size = [], 0
            try:
                for key, row in self.db.execute(query, (_key(lo), _key(hi))):
                    entries.append(_ENTRY.decode(self._verify(key, row)))
                    size += len(entries[-1].data)
                    if 0 < bytes_max <= size:
                        return entries
            except sqlite3.Error as exc:
                raise StorageError(f"{self.path}: {exc}") from exc
            if len(entries) < hi - lo:
                raise damaged(self.path, f"has lost entries between {lo} and {hi}")
            return entries

    def close(self) -> None:
        with self._mutex:
            if self._closed:
                return
            try:
                self.sync()
            finally:
                self._closed = True
                self._work.notify_all()
                self.db.close()
                self._lock.release()
        if self._thread is not None:
            self._thread.join()


def _key(index: int) -> bytes:
    return index.to_bytes(9)
