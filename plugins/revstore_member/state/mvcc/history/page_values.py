"""A page of the log, and the values that say how one is read and hashed.

``log_pages`` and ``hashing`` share them with their kernels.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from typing import NamedTuple

import google_crc32c
import msgspec

from revstore.types import Event
from revstore_member.state.mvcc.bulk.batches import Column, RowBatch
from revstore_member.state.mvcc.reads.key_ranges import ALL_KEYS, KeyRanges
from revstore_member.state.mvcc.rows.changes import Position
from revstore_member.state.mvcc.tables import log_key

NO_PREVIOUS = (1 << 63) - 1

_BUCKET = b"key"
"""HashKV begins with the name of etcd's bucket."""

Logged = tuple[Event, int]
"""A change, and the revision that replaced its row; 0 if none is known."""


class Selection(NamedTuple):
    """The part of the history that a reader needs."""

    keys: KeyRanges = ALL_KEYS
    previous_after: int = NO_PREVIOUS
    """Changes after this revision come with the row that they replaced. It must not be
    below the compact revision."""


EVERYTHING = Selection()


class PageLimits(NamedTuple):
    """The changes of one page: from ``start`` on, before ``stop``, up to a size."""

    start: Position
    stop: Position
    rows: int
    bytes_max: int


class LogPage(msgspec.Struct, frozen=True, gc=False):
    """Consecutive changes; may be empty."""

    rows: RowBatch
    previous: Column
    """The row that each change replaced; empty if there is none or it is not wanted."""
    ends: bytes
    """Native 64-bit integers: the revision that replaced each put's row, or 0."""

    @classmethod
    def of(cls, logged: Sequence[Logged]) -> LogPage:
        keys = [log_key(e.revision, e.sub, e.deleted) for e, _ in logged]
        rows = [event.kv for event, _ in logged]
        return cls(
            RowBatch(Column.of(keys), Column.of(rows)),
            Column.of([event.prev or b"" for event, _ in logged]),
            array("Q", [end for _, end in logged]).tobytes(),
        )

    @property
    def size_bytes(self) -> int:
        return len(self.rows.values.data) + len(self.previous.data)


class HashRule(NamedTuple):
    """Changes up to ``compact_revision`` count only if their row is live at ``bound``."""

    compact_revision: int
    bound: int
    unflushed: dict[bytes, int]
    """By key, the revision of its first change that a page may not know of."""


class RunningHash(NamedTuple):
    crc: int = google_crc32c.extend(0, _BUCKET)
    has_live_row: bool = False
