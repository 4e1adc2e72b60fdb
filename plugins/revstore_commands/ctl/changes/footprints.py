"""Recognizes a transaction in a store's history by the events that it leaves."""

from __future__ import annotations

import sqlite3
import zlib
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import aclosing, asynccontextmanager
from itertools import groupby
from operator import itemgetter

from revstore.client import AsyncClient
from revstore.client.raw import Span
from revstore.proto import kv_pb2
from revstore_commands.ctl.progress import Progress, no_progress
from revstore_commands.ctl.queries.diff import Difference
from revstore_commands.ctl.queries.events import read_events
from revstore_commands.ctl.scratch import scratch_database

_SCHEMA = """CREATE TABLE events
    (revision INTEGER, key BLOB, is_deletion INTEGER, checksum INTEGER, state INTEGER,
    PRIMARY KEY (revision, key), UNIQUE (key, revision)) WITHOUT ROWID"""
_INSERT = "INSERT INTO events VALUES (?, ?, ?, ?, ?)"
_MATCHES = """SELECT revision FROM events WHERE revision > ?
    GROUP BY revision HAVING sum(checksum) = ? ORDER BY revision LIMIT 1"""
_CHANGED_BEFORE_DELETION = """SELECT 1 FROM events AS deletion JOIN events AS earlier
    ON earlier.key = deletion.key AND earlier.revision < deletion.revision
    WHERE earlier.revision > ? AND deletion.revision = ? AND deletion.is_deletion"""


def footprint_of(writes: Iterable[Difference]) -> int:
    """Return a checksum of the events that a guarded transaction would leave."""
    total = 0
    for write in writes:
        if write.new is None:
            total += _checksum(write.key, b"", 0, 0)
        else:
            version = write.old.version + 1 if write.old else 1
            total += _checksum(write.key, write.new.value, write.new.lease, version)
    return total


class Footprints:
    """The events of some ranges between two revisions, without their values."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database

    def at(self, revision: int) -> int | None:
        """Return a revision's footprint, or None if it has no event in the ranges."""
        query = "SELECT sum(checksum) FROM events WHERE revision = ?"
        footprint: int | None = self._database.execute(query, (revision,)).fetchone()[0]
        return footprint

    def find(self, footprint: int, after: int) -> int:
        """Return the revision of a transaction that was sent after ``after``, or 0."""
        row = self._database.execute(_MATCHES, (after, footprint)).fetchone()
        if row is None:
            return 0
        # A put has its version in the footprint. A deletion has none, so another
        # client's may look the same although the transaction's guard no longer held.
        changed = self._database.execute(_CHANGED_BEFORE_DELETION, (after, row[0]))
        return 0 if changed.fetchone() else int(row[0])

    def by_key(self) -> Iterator[tuple[bytes, Iterator[tuple[int, int]]]]:
        """Yield each key in order, with its changes, oldest first.

        A change is a revision, and a checksum of the value and the lease that it left.
        """
        query = "SELECT key, revision, state FROM events ORDER BY key, revision"
        for key, rows in groupby(self._database.execute(query), itemgetter(0)):
            yield key, map(itemgetter(1, 2), rows)


@asynccontextmanager
async def read_footprints(
    client: AsyncClient,
    spans: Sequence[Span],
    after: int,
    last: int,
    progress: Progress = no_progress,
) -> AsyncIterator[Footprints]:
    """Read the events of disjoint ranges. Raises: CompactedError, StorageError."""
    with scratch_database(_SCHEMA) as database:
        count = 0
        for span in spans:
            async with aclosing(read_events(client, span, after + 1, last)) as blocks:
                async for events in blocks:
                    progress("reading history", count)
                    count += len(events)
                    database.executemany(_INSERT, (_row(event.kv) for event in events))
        yield Footprints(database)


def _row(pair: kv_pb2.KeyValue) -> tuple[int, bytes, bool, int, int]:
    is_deletion = not pair.version
    checksum = _checksum(pair.key, pair.value, pair.lease, pair.version)
    state = _checksum(pair.key, pair.value, pair.lease, is_deletion)
    return pair.mod_revision, pair.key, is_deletion, checksum, state


def _checksum(key: bytes, value: bytes, lease: int, version: int) -> int:
    # Short enough that SQLite can add up those of any deletion.
    return zlib.crc32(
        value, zlib.crc32(b"%d %d %d %b" % (lease, version, len(key), key))
    )
