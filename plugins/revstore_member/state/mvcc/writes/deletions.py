"""Finds the rows of a flush's deletions, without holding them all in memory."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from revstore.common.gil import paced
from revstore.interfaces.backend import Pair
from revstore.types import Event
from revstore_member.state.mvcc.bulk.batches import read_rows
from revstore_member.state.mvcc.checks.checked_view import CheckedView
from revstore_member.state.mvcc.tables import CURRENT, put_key
from revstore_member.state.mvcc.writes.overlay import Overlay

CHUNK_BYTES = 1 << 20


def parkable_keys(overlay: Overlay) -> dict[bytes, int]:
    """Return the keys whose stored rows can stay, each with the deleting revision.

    A key that is live again needs its place in CURRENT. A key that one transaction has
    created and deleted has no row.
    """
    first_changes = {event.key: event for event in paced(overlay.events[::-1])}
    return {
        event.key: event.revision
        for event in paced(overlay.events)
        if event.deleted
        and first_changes[event.key] is event
        and overlay.records[event.key] is None
        and event.key not in overlay.fresh
    }


def omitted_rows(
    overlay: Overlay, view: CheckedView, parked: Mapping[bytes, int]
) -> Iterator[list[Pair]]:
    """Yield, in chunks, the rows of REPLACED that the events omit, unless parked.

    Raises: StorageError.
    """
    pairs: list[Pair] = []
    size = 0
    for event, row in _deleted_rows(overlay, view, parked):
        pairs.append((put_key(event.revision, event.key), row))
        size += len(row)
        if size >= CHUNK_BYTES:
            yield pairs
            pairs = []
            size = 0
    if pairs:
        yield pairs


def _deleted_rows(
    overlay: Overlay, view: CheckedView, parked: Mapping[bytes, int]
) -> Iterator[tuple[Event, bytes]]:
    # Rows put since the last flush are in the overlay, all others in the backend.
    without_prev = set(paced(overlay.without_prev))
    newest: dict[bytes, bytes] = {}
    deletions: list[tuple[Event, bytes | None]] = []
    for position, event in enumerate(paced(overlay.events)):
        if not event.deleted:
            newest[event.key] = event.kv
        elif position in without_prev and parked.get(event.key) != event.revision:
            deletions.append((event, newest.get(event.key)))
    keys = [event.key for event, row in paced(deletions) if row is None]
    stored = (row for pairs in read_rows(view, CURRENT, keys) for _, row in pairs)
    for event, row in paced(deletions):
        yield event, row or next(stored)
