"""The changes that a command would make, kept in a temporary database.

A plan therefore needs bounded memory, and stays valid if the store is compacted.
"""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import groupby
from operator import itemgetter

import msgspec

from revstore import KeyValue
from revstore.client.raw import Span
from revstore.hookspecs import ProposedWrite
from revstore_commands.ctl.queries.diff import Difference, is_same
from revstore_commands.ctl.scratch import scratch_database

Step = Sequence[Difference]
"""Changes that must be in one transaction. Each key must still be its ``old``."""

SKIPPED_KEYS_KEPT = 5
_LATE = 1 << 48
"""Added to the numbers of the changes that follow all others."""
_SCHEMA = """CREATE TABLE changes
    (number INTEGER PRIMARY KEY, step INTEGER, key BLOB UNIQUE, change BLOB)"""
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(
    tuple[KeyValue[bytes] | None, KeyValue[bytes] | None]
).decode


def step_bytes(step: Step) -> int:
    """Return about how many bytes a step adds to a request; a guard repeats the key."""
    return sum(2 * len(c.key) + len(c.new.value if c.new else b"") for c in step)


class Plan:
    """The steps that lead from the store at ``revision`` to the wanted state."""

    def __init__(self, database: sqlite3.Connection, revision: int) -> None:
        self.revision = revision
        self.counts = Counter[str]()
        """The keys to write, by ``Difference.kind``."""
        self.step_count = self.size_bytes = 0
        self.largest: Step = ()
        self.skipped_count = 0
        self.skipped_keys: list[bytes] = []
        """The first of the keys that differ but are left as they are."""
        self.later_count = 0
        """The keys that an undo leaves as they are, because they changed again."""
        self.later_keys: list[bytes] = []
        """The first of them."""
        self.detached_count = 0
        """The keys that lose a lease because it has ended."""
        self.permanent_count = 0
        """The keys that have a lease, and are replaced by a version without one."""
        self.spans: Sequence[Span] = ()
        """The ranges whose whole contents the plan determines."""
        self.final_count = 0
        """The number of keys in ``spans`` afterwards."""
        self.source = self.destination = b""
        """For a copy or a move, the start of each key before and after it."""
        self._database = database
        self._change_count = 0

    def add(self, *step: Difference, is_late: bool = False) -> None:
        """Append a step. A change to the same value and lease only guards its key.

        A late step follows all that are not, even those that are added after it.
        """
        self.step_count += 1
        self.size_bytes += (size := step_bytes(step))
        if size > step_bytes(self.largest):
            self.largest = step
        for change in step:
            if not is_same(change.old, change.new):
                self.counts[change.kind] += 1
            if change.old and change.old.lease and change.new and not change.new.lease:
                self.permanent_count += 1
            self._change_count += 1
            number = self._change_count + _LATE * is_late
            self._database.execute(
                "INSERT INTO changes VALUES (?, ?, ?, ?)",
                (
                    number,
                    self.step_count,
                    change.key,
                    _encode((change.old, change.new)),
                ),
            )

    def skip(self, key: bytes) -> None:
        """Record a key that is left as it is."""
        self.skipped_count += 1
        if len(self.skipped_keys) < SKIPPED_KEYS_KEPT:
            self.skipped_keys.append(key)

    def skip_later(self, key: bytes) -> None:
        """Record a key that is left as it is, because it changed again."""
        self.later_count += 1
        if len(self.later_keys) < SKIPPED_KEYS_KEPT:
            self.later_keys.append(key)

    def steps(self) -> Iterator[Step]:
        """Yield the steps in order."""
        query = "SELECT step, key, change FROM changes ORDER BY number"
        for _, rows in groupby(self._database.execute(query), itemgetter(0)):
            yield [Difference(key, *_decode(change)) for _, key, change in rows]

    def changes(self) -> Iterator[Difference]:
        """Yield the changes that write a key."""
        return (c for step in self.steps() for c in step if not is_same(c.old, c.new))

    def writes(self) -> Iterator[ProposedWrite]:
        """Yield the changes in the form that renderers check."""
        for change in self.changes():
            old = change.old.value if change.old else None
            if change.new is None:
                yield ProposedWrite(change.key, None, old)
            else:
                origin = self.source + change.key.removeprefix(self.destination)
                yield ProposedWrite(change.key, change.new.value, old, origin)

    def find(self, key: bytes) -> Difference | None:
        """Return a key's change, if it has one."""
        query = "SELECT change FROM changes WHERE key = ?"
        row = self._database.execute(query, (key,)).fetchone()
        return None if row is None else Difference(key, *_decode(row[0]))


@contextmanager
def open_plan(revision: int) -> Iterator[Plan]:
    """Yield an empty plan for the store at ``revision``. Raises: StorageError."""
    with scratch_database(_SCHEMA) as database:
        yield Plan(database, revision)
