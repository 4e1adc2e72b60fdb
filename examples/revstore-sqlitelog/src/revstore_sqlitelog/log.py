"""A write-ahead log that uses the standard library's ``sqlite3``.

Each record is a row, and each statement is a transaction.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable

from revstore.interfaces.record_log import RecordLog
from revstore_sqlitelog.declarations import CAPABILITIES


class SqliteWal(RecordLog):
    capabilities = CAPABILITIES

    def open_engine(self, create: bool) -> None:
        path = self.directory / "log.sqlite"
        if not create:
            path.stat()  # SQLite would replace a lost file with an empty one.
        self._db = sqlite3.connect(path, isolation_level=None)
        self._db.execute("PRAGMA synchronous=FULL")
        self._db.execute("PRAGMA fullfsync=ON")  # On macOS, fsync alone is not durable.
        if create:
            self._db.execute("PRAGMA journal_mode=WAL")
            self._db.execute("CREATE TABLE records (number INTEGER PRIMARY KEY, data)")

    def write_record(self, number: int, data: bytes) -> None:
        self._db.execute("INSERT INTO records VALUES (?, ?)", (number, data))

    def read_record(self, number: int) -> bytes | None:
        query = "SELECT data FROM records WHERE number = ?"
        row = self._db.execute(query, (number,)).fetchone()
        return row[0] if row else None

    def record_numbers(self) -> Iterable[int]:
        return (number for (number,) in self._db.execute("SELECT number FROM records"))

    def delete_records(self, numbers: range) -> None:
        self._db.execute("DELETE FROM records WHERE number < ?", (numbers.stop,))

    def close_engine(self) -> None:
        self._db.close()

    def is_damage(self, error: Exception) -> bool:
        # The statements are fixed, so SQLITE_ERROR means that the schema has changed.
        name = getattr(error, "sqlite_errorname", "")
        is_corrupt = name.startswith(
            ("SQLITE_CORRUPT", "SQLITE_NOTADB", "SQLITE_ERROR")
        )
        return is_corrupt or isinstance(error, FileNotFoundError)
