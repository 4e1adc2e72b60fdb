"""Reads and validates a whole import file before any key is written.

The records go to a temporary database. That finds duplicate keys in bounded memory, and
the import writes exactly what was validated, even from a pipe or a file that changes.
"""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from tempfile import TemporaryFile
from typing import IO

from revstore.errors import ConfigError
from revstore.interfaces.plugin_tools import escape, iter_lines
from revstore_ctl.progress import Progress, no_progress
from revstore_ctl.scratch import scratch_database
from revstore_ctl.transfer.records import Record, decode_lines

PROGRESS_ROWS = 1000
_PARQUET_MAGIC = b"PAR1"
_GZIP_MAGIC = b"\x1f\x8b"
_SCHEMA = """CREATE TABLE records
    (number INTEGER PRIMARY KEY, key BLOB UNIQUE, lease INTEGER, value BLOB)"""


class StagedFile:
    """The valid records of a file."""

    def __init__(self, database: sqlite3.Connection, source: str, unit: str) -> None:
        self._database = database
        self._source = source
        self._unit = unit

    def add(self, record: Record) -> None:
        """Store a record. Raises ConfigError if its key is a duplicate."""
        try:
            self._database.execute(
                "INSERT INTO records (number, key, value, lease) VALUES (?, ?, ?, ?)",
                record,
            )
        except sqlite3.IntegrityError:
            first = next(self._select("WHERE key = ?", record.key))
            raise self.error(
                record, f"is also in {self._unit} {first.number}"
            ) from None

    def error(self, record: Record, problem: str) -> ConfigError:
        """Return an error that names a record's position and key."""
        position = f"{self._source}, {self._unit} {record.number}"
        return ConfigError(f"{position}: key '{escape(record.key[:200])}' {problem}")

    def records(self) -> Iterator[Record]:
        """Return the records in the file's order."""
        return self._select("ORDER BY number")

    def largest(self) -> Record | None:
        """Return the record with the most bytes."""
        numbers = "SELECT number FROM records ORDER BY length(key) + length(value) DESC"
        return next(self._select(f"WHERE number = ({numbers} LIMIT 1)"), None)

    def leased(self) -> Iterator[Record]:
        """Return the first record of each lease."""
        numbers = "SELECT min(number) FROM records WHERE lease != 0 GROUP BY lease"
        return self._select(f"WHERE number IN ({numbers}) ORDER BY number")

    def drop_leases(self, *, with_keys: bool) -> int:
        """Remove the leases, or the leased records; return how many records had one."""
        change = "DELETE FROM records" if with_keys else "UPDATE records SET lease = 0"
        return self._database.execute(f"{change} WHERE lease != 0").rowcount

    def _select(self, clause: str, *values: bytes) -> Iterator[Record]:
        query = f"SELECT number, key, value, lease FROM records {clause}"
        return map(Record._make, self._database.execute(query, values))


@contextmanager
def stage_file(
    file: IO[bytes], source: str, progress: Progress = no_progress
) -> Iterator[StagedFile]:
    """Read JSON lines or Parquet, whichever the file contains.

    Raises:
        ConfigError: a line is invalid. The message begins with ``source``.
    """
    with scratch_database(_SCHEMA) as database:
        with ExitStack() as stack:
            if not file.seekable():
                copy = stack.enter_context(TemporaryFile())
                shutil.copyfileobj(file, copy)
                copy.seek(0)
                file = copy
            unit, records = _open_records(file, source)
            staged = StagedFile(database, source, unit)
            for count, record in enumerate(records):
                staged.add(record)
                if not count % PROGRESS_ROWS:
                    progress("reading the file", count)
        yield staged


def _open_records(file: IO[bytes], source: str) -> tuple[str, Iterator[Record]]:
    start, head = file.tell(), file.read(len(_PARQUET_MAGIC))
    file.seek(start)
    if head == _PARQUET_MAGIC:
        from revstore_ctl.transfer.parquet import read_records

        return "row", read_records(file, source)
    if head.startswith(_GZIP_MAGIC):
        raise ConfigError(f"{source} is compressed; pipe it through gunzip")
    return "line", decode_lines(iter_lines(file, source), source)
