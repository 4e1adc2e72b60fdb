"""Reads and validates a whole import file before any key is written.

The records go to a temporary database. That finds duplicate keys in bounded memory, and
the import writes exactly what was validated, even from a pipe or a file that changes.
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from hashlib import blake2b
from typing import IO, NamedTuple

from revstore.errors import ConfigError
from revstore.interfaces.plugin_tools import escape
from revstore_commands.ctl.progress import Progress, no_progress
from revstore_commands.ctl.scratch import scratch_database
from revstore_commands.ctl.transfer.base64_choice import Base64, Evidence
from revstore_commands.ctl.transfer.findings import Findings
from revstore_commands.ctl.transfer.formats import read_file
from revstore_commands.ctl.transfer.records import Origin, Parsed, Record, decode_base64

PROGRESS_ROWS = 1000
_SCHEMA = """CREATE TABLE records (number INTEGER, key BLOB, lease INTEGER, ttl INTEGER,
    origin INTEGER, lacks_value INTEGER, has_key_base64 INTEGER,
    has_value_base64 INTEGER, value BLOB)"""
_COLUMNS = "number, key, value, lease, ttl"


class ReadOptions(NamedTuple):
    """The user's answers to what a file may leave open."""

    base64: Base64 | None = None
    encoding: str | None = None
    allows_empty_values: bool = False


_NO_ANSWERS = ReadOptions()


class StagedFile:
    """The valid records of a file."""

    def __init__(self, database: sqlite3.Connection, source: str) -> None:
        self.source = source
        self.findings = Findings()
        self._database = database

    def load(
        self, records: Iterable[Parsed], options: ReadOptions, progress: Progress
    ) -> None:
        """Store, decode and check the records. Raises: ConfigError."""
        insert = (
            f"INSERT INTO records ({_COLUMNS}, origin, lacks_value, has_key_base64, "
            "has_value_base64) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)"
        )
        evidence: dict[Origin, Evidence] = defaultdict(Evidence)
        for count, parsed in enumerate(records):
            self._database.execute(insert, (*parsed.record, *parsed[1:]))
            counts = evidence[parsed.origin]
            if parsed.origin is not Origin.KNOWN:
                counts.add(parsed)
            if not count % PROGRESS_ROWS:
                progress("reading the file", count)
        if (
            (self.findings.is_from_get or options.base64 not in (None, Base64.NONE))
            and not options.allows_empty_values
            and self._first("")
            and not self._first("WHERE length(value) > 0")
        ):
            raise ConfigError(
                f"{self.source} has only empty values, as after 'get --keys-only'; if "
                "they really are empty, add --allow-empty-values"
            )
        for origin, counts in evidence.items():
            self._decode(origin, options.base64 or counts.choose(origin, self.findings))
        self._check_unique()

    def error(self, record: Record, problem: str) -> ConfigError:
        """Return an error that names a record's position and key."""
        position = f"{self.source}, {self.findings.unit} {record.number}"
        return ConfigError(f"{position}: key '{escape(record.key[:200])}' {problem}")

    def records(self) -> Iterator[Record]:
        """Return the records in the file's order."""
        return self._select("ORDER BY rowid")

    def largest(self) -> Record | None:
        """Return the record with the most bytes."""
        rows = "SELECT rowid FROM records ORDER BY length(key) + length(value) DESC"
        return self._first(f"WHERE rowid = ({rows} LIMIT 1)")

    def leased(self) -> Iterator[Record]:
        """Return the first record of each lease and TTL."""
        rows = "SELECT min(rowid) FROM records WHERE lease != 0 GROUP BY lease, ttl"
        return self._select(f"WHERE rowid IN ({rows}) ORDER BY rowid")

    def lease_digest(self) -> bytes:
        """Return a hash of the keys that have leases, which tells files apart."""
        digest = blake2b()
        query = "SELECT lease, key FROM records WHERE lease != 0 ORDER BY key"
        for lease, key in self._database.execute(query):
            digest.update(b"%d %d %b" % (lease, len(key), key))
        return digest.digest()

    def drop_leases(self, *, with_keys: bool) -> int:
        """Remove the leases, or the leased records; return how many records had one."""
        change = "DELETE FROM records" if with_keys else "UPDATE records SET lease = 0"
        return self._database.execute(f"{change} WHERE lease != 0").rowcount

    def fill_ttls(self, ttl_s: int) -> None:
        """Set the TTL of the leases that have none, or have ended."""
        where = "WHERE lease != 0 AND ifnull(ttl, 0) = 0"
        self._database.execute(f"UPDATE records SET ttl = ? {where}", (ttl_s,))

    def drop_ended(self) -> int:
        """Remove the records whose lease had ended; return their number."""
        query = "DELETE FROM records WHERE lease != 0 AND ttl = 0"
        return self._database.execute(query).rowcount

    def _decode(self, origin: Origin, choice: Base64 | None) -> None:
        where = f"WHERE origin = {origin:d}"
        if choice is None:
            first = self._first(where)
            assert first is not None
            raise self.error(
                first,
                "and the records like it may be base64 or text; choose --base64=all "
                "(as etcdctl writes), --base64=values (as Consul does), --base64=keys or "
                "--base64=none",
            )
        if choice is Base64.NONE:
            if record := self._first(f"{where} AND lacks_value"):
                raise self.error(record, "is incomplete: the value is missing")
            return
        # A row that is updated in place is not selected again.
        update = "UPDATE records SET key = ?, value = ? WHERE rowid = ?"
        query = (
            f"SELECT rowid, has_key_base64, has_value_base64, {_COLUMNS} FROM records"
        )
        rows = self._database.execute(f"{query} {where} ORDER BY rowid")
        for row, has_key_base64, has_value_base64, *columns in rows:
            record = Record._make(columns)
            key, value = record.key, record.value
            try:
                if choice is not Base64.KEYS and not has_value_base64:
                    value = decode_base64(value, "its value")
                if choice is not Base64.VALUES and not has_key_base64:
                    key = decode_base64(key, "it")
            except ValueError as exc:
                raise self.error(record, f"cannot be decoded: {exc}") from None
            self._database.execute(update, (key, value, row))

    def _check_unique(self) -> None:
        self._database.execute("CREATE INDEX keys ON records (key)")
        keys = "SELECT key FROM records GROUP BY key HAVING count(*) > 1 LIMIT 1"
        if twins := list(self._select(f"WHERE key = ({keys}) ORDER BY rowid LIMIT 2")):
            first, second = twins
            raise self.error(second, f"is also in {self.findings.unit} {first.number}")

    def _first(self, clause: str) -> Record | None:
        return next(self._select(f"{clause} LIMIT 1"), None)

    def _select(self, clause: str) -> Iterator[Record]:
        query = f"SELECT {_COLUMNS} FROM records {clause}"
        return map(Record._make, self._database.execute(query))


@contextmanager
def stage_file(
    file: IO[bytes],
    source: str,
    options: ReadOptions = _NO_ANSWERS,
    progress: Progress = no_progress,
) -> Iterator[StagedFile]:
    """Read a file in any supported format.

    Raises:
        ConfigError: it is invalid or ambiguous. The message begins with ``source``.
    """
    with scratch_database(_SCHEMA) as database:
        staged = StagedFile(database, source)
        with closing(
            read_file(file, source, staged.findings, options.encoding)
        ) as read:
            try:
                staged.load(read, options, progress)
            except MemoryError:
                raise ConfigError(
                    f"{source} has a record that is too large for the available memory"
                ) from None
        yield staged
