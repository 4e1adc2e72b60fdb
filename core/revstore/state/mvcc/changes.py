"""The CHANGES keyspace, which records the order in which keys changed.

Invariants:

1. A page ends on a revision boundary, unless the revision deletes more keys than fit,
   in which case it ends between two deletions. A revision's puts are always read
   together, because their rows are sorted by key rather than by sub revision.
2. A key is put at most once in a revision, so the revision and key identify a put.
   Compaction uses this to delete a superseded change without searching for it.
"""

from __future__ import annotations

import msgspec

from revstore.interfaces.backend import Snapshot
from revstore.proto.varint import varint
from revstore.state.mvcc.records import read_varint
from revstore.state.mvcc.tables import CHANGES, deletion_key, revision_prefix

INDEX_EVERY = 16
"""VERSIONS indexes every deletion, and every put whose version is a multiple of this
number, which bounds the steps needed to find an old row."""

Position = tuple[int, int]
"""The (main, sub) revision of the next change."""


class Change(msgspec.Struct, frozen=True, order=True, gc=False):
    """One change, without the row that it wrote."""

    main: int
    sub: int
    deleted: bool
    key: bytes
    replaced: int
    """Main revision of the live row that the change replaced; 0 if there was none."""
    indexed: bool
    """True if VERSIONS has a row for the change."""


def put_value(replaced: bytes, sub: int, indexed: bool) -> bytes:
    """Encode the CHANGES value for a put; ``replaced`` is a varint."""
    return replaced + varint(sub << 1 | indexed)


def deletion_value(replaced: bytes, key: bytes) -> bytes:
    """Encode the CHANGES value for a deletion; ``replaced`` is a varint."""
    return replaced + key


FIRST_PUT = b""
"""The value for a put that creates a key and comes first in its revision."""


def decode_change(row_key: bytes, value: bytes) -> Change:
    """Decode a CHANGES row."""
    size = row_key[0] + 1
    number = int.from_bytes(row_key[1:size], "big")
    main = number >> 1
    if not value:
        return Change(main, 0, False, row_key[size:], 0, False)
    replaced, offset = read_varint(value, 0)
    if number & 1:
        sub = int.from_bytes(row_key[size:], "big")
        return Change(main, sub, True, value[offset:], replaced, True)
    packed, _ = read_varint(value, offset)
    return Change(main, packed >> 1, False, row_key[size:], replaced, bool(packed & 1))


def read_changes(
    snapshot: Snapshot, start: Position, end: int, rows: int
) -> tuple[list[Change], Position | None]:
    """Return about ``rows`` changes in order, from ``start`` up to revision ``end``.

    ``end`` is exclusive. Also returns the position to resume from, or None when done.

    Raises:
        StorageError: the backend failed.
    """
    main, sub = start
    if main >= end:
        return [], None
    if sub:
        return _read_revision(snapshot, start, end, rows)
    lo, hi = revision_prefix(main, False), revision_prefix(end, False)
    changes = _scan(snapshot, lo, hi, rows)
    if len(changes) < rows:
        changes.sort()
        return changes, None
    # The last revision may be incomplete.
    last = changes[-1].main
    complete = [change for change in changes if change.main != last]
    if not complete:
        return _read_revision(snapshot, (last, 0), end, rows)
    complete.sort()
    return complete, (last, 0)


def _read_revision(
    snapshot: Snapshot, start: Position, end: int, rows: int
) -> tuple[list[Change], Position | None]:
    """Return one revision's changes: all its puts and about ``rows`` deletions."""
    main, sub = start
    deletions_start = revision_prefix(main, True)
    changes = _scan(snapshot, revision_prefix(main, False), deletions_start, 0)
    hi = revision_prefix(main + 1, False)
    deletions = _scan(snapshot, deletion_key(main, sub), hi, rows)
    changes = [change for change in changes if change.sub >= sub]
    resume: Position | None = (main + 1, 0) if main + 1 < end else None
    if len(deletions) == rows:
        last = deletions[-1].sub
        changes = [change for change in changes if change.sub < last]
        resume = main, last + 1
    changes += deletions
    changes.sort()
    return changes, resume


def _scan(snapshot: Snapshot, lo: bytes, hi: bytes, limit: int) -> list[Change]:
    chunk = min(limit or 1000, 1000)
    return [
        decode_change(row_key, value)
        for pairs in snapshot.scan(CHANGES, lo, hi, limit=limit, chunk=chunk)
        for row_key, value in pairs
    ]
