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

from revstore.interfaces.backend import Snapshot
from revstore.proto.varint import varint
from revstore.state.mvcc.records import read_varint
from revstore.state.mvcc.tables import CHANGES, deletion_key, put_key, revision_prefix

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


class ChangeReader:
    """Reads changes page by page. The read view may be replaced between pages."""

    def __init__(self) -> None:
        self._main = -1
        """The large revision that is being read."""
        self._put_keys: dict[int, bytes] = {}
        """The keys of its puts, by sub revision."""
        self._puts_end = 0
        """The sub revision after its last put."""
        self._index_from: bytes | None = None
        """The row key at which indexing continues, or None once it is complete."""
        self.fetch_rows = 4
        """Number of changes whose rows to fetch at once; it adapts to their size."""

    def read(
        self, snapshot: Snapshot, start: Position, end: int, rows: int
    ) -> tuple[list[Change], Position | None]:
        """Return up to ``rows`` changes in order, from ``start`` to revision ``end``.

        ``end`` is exclusive. Also returns the position to resume from, or None at the
        end.

        Raises:
            StorageError: the backend failed.
        """
        main, sub = start
        if main >= end:
            return [], None
        if not sub and main != self._main:
            lo, hi = revision_prefix(main, False), revision_prefix(end, False)
            changes = scan_changes(snapshot, lo, hi, rows)
            if len(changes) < rows:
                return sorted(changes), None
            # The last revision may be incomplete.
            main = changes[-1].main
            if complete := [change for change in changes if change.main != main]:
                return sorted(complete), (main, 0)
        if not self._index_puts(snapshot, main, rows):
            return [], (main, sub)
        changes, resume = self._read_revision(snapshot, sub, rows)
        return changes, resume if resume[0] < end else None

    def _index_puts(self, snapshot: Snapshot, main: int, rows: int) -> bool:
        """Index another page of a revision's puts; return True if none remain."""
        if main != self._main:
            self._main, self._put_keys, self._puts_end = main, {}, 0
            self._index_from = revision_prefix(main, False)
        if self._index_from is not None:
            hi, limit = revision_prefix(main, True), 2 * rows
            puts = scan_changes(snapshot, self._index_from, hi, limit)
            keys = {put.sub: put.key for put in puts}
            self._put_keys |= keys
            self._puts_end = max(self._puts_end, max(keys, default=-1) + 1)
            self._index_from = None
            if len(puts) == limit:
                self._index_from = put_key(main, puts[-1].key + b"\x00")
        return self._index_from is None

    def _read_revision(
        self, snapshot: Snapshot, sub: int, rows: int
    ) -> tuple[list[Change], Position]:
        """Return the next page of the indexed revision."""
        main, stop = self._main, sub + rows
        lo = deletion_key(main, sub)
        if sub >= self._puts_end:
            changes = scan_changes(snapshot, lo, revision_prefix(main + 1, False), rows)
            is_last = len(changes) < rows
            return changes, (main + 1, 0) if is_last else (main, changes[-1].sub + 1)
        changes = scan_changes(snapshot, lo, deletion_key(main, stop), rows)
        prefix, keys = put_key(main, b""), self._put_keys
        row_keys = [prefix + keys[n] for n in range(sub, stop) if n in keys]
        # Read the rows again, because compaction may have deleted some of them.
        for key, value in zip(
            row_keys, snapshot.get_many(CHANGES, row_keys), strict=True
        ):
            if value is not None:
                changes.append(decode_change(key, value))
        return sorted(changes), (main, stop)


def scan_changes(snapshot: Snapshot, lo: bytes, hi: bytes, limit: int) -> list[Change]:
    """Return the first ``limit`` changes in a range of row keys."""
    chunk = min(limit, 1000)
    return [
        decode_change(row_key, value)
        for pairs in snapshot.scan(CHANGES, lo, hi, limit=limit, chunk=chunk)
        for row_key, value in pairs
    ]
