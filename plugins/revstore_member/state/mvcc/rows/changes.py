"""The CHANGES keyspace, which records the order in which keys changed.

Invariants:

1. A page ends on a revision boundary, unless the revision has more changes than fit.
   Puts are sorted by key rather than by sub revision, so such a revision is indexed
   first. The pages are empty until then.
2. A key is put at most once in a revision, so the revision and key identify a put.
   Compaction uses this to delete a superseded change without searching for it.
"""

from __future__ import annotations

import msgspec

from revstore.proto.varint import read_varint, varint
from revstore_member.state.mvcc.bulk.batches import RowBatch, read_batch
from revstore_member.state.mvcc.checks.checked_view import CheckedView
from revstore_member.state.mvcc.tables import CHANGES, deletion_key, revision_prefix

INDEX_EVERY = 16
"""VERSIONS indexes every deletion, and every put whose version is a multiple of this
number, which bounds the steps needed to find an old row."""

REVISION_ROWS_MAX = 512
"""A revision with fewer changes is read at once, even for a smaller page."""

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


class ChangeReader:
    """Reads changes page by page. The read view may be replaced between pages."""

    def __init__(self) -> None:
        self._main = -1
        """The large revision that is being read."""
        self._put_keys: dict[int, bytes] = {}
        """The row keys of its puts, by sub revision."""
        self._puts_end = 0
        """The sub revision after its last put."""
        self._index_from: bytes | None = None
        """The row key at which indexing continues, or None once it is complete."""

    def read(
        self, view: CheckedView, start: Position, end: int, rows: int
    ) -> tuple[RowBatch, Position]:
        """Return about ``rows`` rows of CHANGES, and the position to resume from.

        They include all changes from ``start`` to that position, in any order, and may
        include others. The last position is the start of revision ``end``.

        Raises:
            StorageError: the backend failed.
        """
        main, sub = start
        if main != self._main:
            changes, incomplete = _read_revisions(view, main, end, rows)
            if incomplete == main and rows < REVISION_ROWS_MAX:
                changes, incomplete = _read_revisions(
                    view, main, main + 1, REVISION_ROWS_MAX
                )
            if incomplete > main:
                return changes, (incomplete, 0)
        if not self._index_puts(view, main, rows):
            return RowBatch.of([]), start
        return self._read_indexed(view, sub, rows)

    def _index_puts(self, view: CheckedView, main: int, rows: int) -> bool:
        """Index another page of a revision's puts; return True if none remain."""
        if main != self._main:
            self._main = main
            self._put_keys = {}
            self._puts_end = 0
            self._index_from = revision_prefix(main, False)
        if self._index_from is not None:
            bounds = self._index_from, revision_prefix(main, True)
            puts, self._index_from = read_batch(view, CHANGES, *bounds, 2 * rows)
            keys = {decode_change(*pair).sub: pair[0] for pair in puts.pairs()}
            self._put_keys |= keys
            self._puts_end = max(self._puts_end, max(keys, default=-1) + 1)
        return self._index_from is None

    def _read_indexed(
        self, view: CheckedView, sub: int, rows: int
    ) -> tuple[RowBatch, Position]:
        """Return the next page of the indexed revision."""
        main = self._main
        bounds = deletion_key(main, sub), revision_prefix(main + 1, False)
        deletions, resume = read_batch(view, CHANGES, *bounds, rows)
        stop = (main, _last_change(deletions).sub + 1) if resume else (main + 1, 0)
        if sub >= self._puts_end:
            return deletions, stop
        stop = min(stop, (main, sub + rows))
        keys = [self._put_keys[n] for n in range(sub, stop[1]) if n in self._put_keys]
        # Read the rows again, because compaction may have deleted some of them.
        stored = zip(keys, view.get_many(CHANGES, keys), strict=True)
        puts = [(key, value) for key, value in stored if value is not None]
        return RowBatch.of(puts + deletions.pairs()), stop


def _read_revisions(
    view: CheckedView, main: int, end: int, rows: int
) -> tuple[RowBatch, int]:
    """Return the first changes of some revisions, and the first that may have more."""
    bounds = revision_prefix(main, False), revision_prefix(end, False)
    changes, resume = read_batch(view, CHANGES, *bounds, rows)
    return changes, _last_change(changes).main if resume else end


def _last_change(changes: RowBatch) -> Change:
    return decode_change(changes.keys[-1], changes.values[-1])
