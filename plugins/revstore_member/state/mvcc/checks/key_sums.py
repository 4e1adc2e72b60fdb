"""Checksums of all keys at one revision, taken from the ledger instead of a scan.

The rows of CURRENT and REPLACED depend only on the applied entries: not on the backend,
on when flushes ran, or on whether the rows arrived in a snapshot. So do their tallies.
"""

from __future__ import annotations

from collections.abc import Sequence

from revstore.common.gil import chunks
from revstore.types import Event
from revstore_member.state.mvcc.checks.checked_view import CheckedView
from revstore_member.state.mvcc.checks.checksums import checksums
from revstore_member.state.mvcc.rows.meta_row import read_state
from revstore_member.state.mvcc.tables import CURRENT, REPLACED, put_key

_CHUNK_EVENTS = 128


class KeySums:
    """The sums for one state of the store. Each is None while it is unknown."""

    def __init__(self, revision: int, compact_revision: int) -> None:
        self.revision = revision
        self._compact_revision = compact_revision
        self.live: int | None = None
        """The sum of the live rows' checksums."""
        self.history: int | None = None
        """The same for the rows that were replaced after the compact revision."""
        self.is_read = False

    def read(self, view: CheckedView, later: Sequence[Event] = ()) -> None:
        """Read the sums from a view that also contains the ``later`` changes.

        Raises:
            StorageError: the backend failed.
        """
        live = view.ledger.tally(CURRENT).checksum_sum
        history = view.ledger.tally(REPLACED).checksum_sum
        for events in chunks(later, size=_CHUNK_EVENTS):
            live_change, history_change = _effect(view, events)
            live -= live_change
            history -= history_change
        self.live = live
        if self._has_exact_history(view):
            self.history = history
        self.is_read = True

    def _has_exact_history(self, view: CheckedView) -> bool:
        state = read_state(view)
        # Each member deletes compacted rows at its own pace.
        if state.pending or state.compact_revision != self._compact_revision:
            return False
        # A crash can leave rows that were written ahead of their flush.
        ahead = put_key(state.revision + 1, b"")
        return not view.scan_keys(REPLACED, ahead, None, 1)


def _effect(view: CheckedView, events: Sequence[Event]) -> tuple[int, int]:
    """Return the amounts that flushed changes added to the two sums."""
    written = [(event.key, event.kv) for event in events if not event.deleted]
    live = sum(checksums(CURRENT, written))
    history = 0
    for event in events:
        row_key, row = put_key(event.revision, event.key), event.prev
        if row is None and event.deleted:
            row = view.get(REPLACED, row_key)  # Large deletions omit their rows.
        if row is not None:
            live -= checksums(CURRENT, [(event.key, row)])[0]
            history += checksums(REPLACED, [(row_key, row)])[0]
    return live, history
