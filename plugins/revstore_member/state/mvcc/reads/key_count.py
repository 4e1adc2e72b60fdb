"""Counts a store's live keys without reading the backend."""

from __future__ import annotations

from operator import countOf

from revstore_member.state.mvcc.checks.checked_view import CheckedView
from revstore_member.state.mvcc.tables import CURRENT
from revstore_member.state.mvcc.writes.layers import Layers


def count_keys(layers: Layers) -> int | None:
    """Return the number of live keys, or None if only a scan could tell.

    That is the case while a snapshot is being installed. The keys under a range
    tombstone count until it has been expanded.
    """
    view = layers.snapshot
    if not isinstance(view, CheckedView):
        return None
    count = view.ledger.tally(CURRENT).rows
    for overlay in filter(None, (layers.active, layers.flushing)):
        count += len(overlay.fresh) - countOf(overlay.records.values(), None)
    # The empty key is the placeholder of a restore.
    return count - (layers.get(b"") is not None)
