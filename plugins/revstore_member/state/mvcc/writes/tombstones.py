"""Range tombstones: large deletions whose events are created in the background.

A deletion has one event per key, and creating 100,000 events takes a third of a second.
Later writes do not wait for that. A range tombstone hides the deleted rows immediately,
as in an LSM tree, and ``expand`` replaces it with events, page by page.

Invariants:

1. Range tombstones exist only in memory. No flush starts while one exists, so after a
   crash the deletion is replayed from the write-ahead log.
2. History is complete only before the revision of the oldest range tombstone.
3. They are expanded in order, and never while a transaction is open. Afterwards the
   overlay has the same changes as if each key had been deleted immediately.
4. A transaction that creates a range tombstone never changes a key twice.
"""

from __future__ import annotations

from collections.abc import Generator

from revstore.types import Event
from revstore_member.state.mvcc.reads.query import Bounds, contains
from revstore_member.state.mvcc.rows.records import (
    decode_key,
    decode_lease,
    decode_mod_revision,
    split_row,
)
from revstore_member.state.mvcc.tables import LEASE_KEY, lease_key_prefix
from revstore_member.state.mvcc.writes.overlay import Overlay

Pages = Generator[list[bytes], None, None]
"""The matching rows as of the revision before the deletion, in key order."""


class RangeTombstone:
    """A deletion in the active overlay; see the invariants above."""

    def __init__(
        self,
        overlay: Overlay,
        revision: int,
        span: Bounds,
        lease: int,
        pages: Pages,
    ) -> None:
        """Delete the keys in ``span``; if ``lease`` is not 0, only that lease's."""
        self.revision = revision
        self.position = len(overlay.events)
        """Position in the overlay at which the events belong."""
        self._overlay = overlay
        self._lo, self._hi = span
        self._lease = lease
        self._pages = pages
        self._events: list[Event] = []
        self._preds: list[bytes] = []

    def hides(self, row: bytes) -> bool:
        """Return whether this tombstone deletes ``row``."""
        key = decode_key(row)
        return (
            contains(self._lo, self._hi, key)
            and (not self._lease or decode_lease(row) == self._lease)
            and decode_mod_revision(row, key) < self.revision
        )

    def overlaps(self, lo: bytes, hi: bytes | None) -> bool:
        """Return whether this tombstone may delete a key in [lo, hi)."""
        return (hi is None or self._lo < hi) and (self._hi is None or lo < self._hi)

    def expand(self) -> int | None:
        """Process one page. After the last one, insert the events into the overlay and
        return the count. Raises: StorageError."""
        overlay, revision, events = self._overlay, self.revision, self._events
        rows = next(self._pages, None)
        if rows is None:
            overlay.insert_deletions(self.position, events, self._preds)
            return len(events)
        first_sub = self.position - overlay.find_position(revision)
        for row in rows:
            key, tombstone, pred, lease = split_row(row)
            event = Event(revision, first_sub + len(events), key, tombstone, True)
            # The transaction may have deleted overlapping ranges.
            if not overlay.maybe_index(event):
                continue
            events.append(event)
            self._preds.append(pred)
            overlay.size += len(tombstone)
            overlay.without_prev_size += len(tombstone)
            overlay.omitted += len(row)
            # A different row means the key was rewritten after the deletion.
            if overlay.records.get(key, row) == row:
                remove_row(overlay, key, lease)
        return None


def remove_row(overlay: Overlay, key: bytes, lease: int) -> None:
    """Remove a hidden row from the current state, and from its lease."""
    overlay.records[key] = None
    if lease:
        overlay.system.setdefault(LEASE_KEY, {})[lease_key_prefix(lease) + key] = None
