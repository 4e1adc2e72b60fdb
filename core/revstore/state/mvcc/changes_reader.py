"""Reads the change log in order, from the backend and the overlays.

Invariants:

1. Revisions up to ``layers.base`` are in the backend (``log_pages``).
2. A step is bounded by row count and size. ``read_events`` may exceed its own limits,
   to complete a revision.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator

from revstore.common.gil import pause_if_due
from revstore.common.steps import Steps
from revstore.state.mvcc.batches import BATCH_BYTES, BATCH_ROWS, RowBatch
from revstore.state.mvcc.changes import Position
from revstore.state.mvcc.checked_view import CheckedView, damaged
from revstore.state.mvcc.findings import Finding
from revstore.state.mvcc.layers import Layers
from revstore.state.mvcc.log_pages import (
    ALL_KEYS,
    EVERYTHING,
    LogReader,
    Selection,
    add_superseded,
    decode_event,
)
from revstore.state.mvcc.meta_row import read_state
from revstore.state.mvcc.system import system_changes
from revstore.state.mvcc.tables import CHANGES, SUPERSEDED, log_key
from revstore.types import Event

FIRST_CHANGE = 2
"""A new store is at revision 1, so the first change has revision 2."""

_STEP_ROWS = 128
_STEP_BYTES = 256 << 10
_UNFLUSHED_STEP_ROWS = 512


def log_batches(
    view: CheckedView, rows: int = BATCH_ROWS, bytes_max: int = BATCH_BYTES
) -> Iterator[RowBatch]:
    """Yield all changes, oldest first, as rows of etcd's ``key`` bucket.

    Raises:
        CorruptionError: a row is damaged or, after the last batch, missing.
        StorageError: the backend failed.
    """
    revision = read_state(view).revision
    reader = LogReader()
    position = (0, 0)
    count = 0
    while position[0] <= revision:
        page, position = reader.read(view, position, revision, rows, bytes_max)
        count += len(page.rows)
        if page.rows:
            yield page.rows
        else:
            pause_if_due()
    ledger = view.ledger
    written = ledger.tally(CHANGES).rows + ledger.tally(SUPERSEDED).rows
    if count != written and not ledger.unconverted:
        problem = f"found {count} changes, but {written} were written"
        raise damaged(view, Finding(CHANGES, problem))


def read_events(
    layers: Layers,
    first: int,
    head: int,
    limit_revisions: int,
    limit_bytes: int,
    selection: Selection = EVERYTHING,
) -> Steps[tuple[list[Event], int]]:
    """Incrementally read events starting at ``first``, never splitting a revision."""
    first = max(first, FIRST_CHANGE)
    upto = min(head, first + max(limit_revisions, 1) - 1)
    events: list[Event] = []
    size = 0
    position = (first, 0)
    reader = LogReader(selection)
    while position[0] <= upto:
        if position[0] > layers.base:
            more, position = unflushed_events(
                layers, position, upto, _UNFLUSHED_STEP_ROWS
            )
            if selection.span != ALL_KEYS:
                more = [event for event in more if selection.has_key(event.key)]
        else:
            flushed = min(upto, layers.base)
            page, position = reader.read(
                layers.checked_view(), position, flushed, _STEP_ROWS, _STEP_BYTES
            )
            more = page.events()
        for event in more:
            if event.revision > upto:
                break
            events.append(event)
            size += len(event.kv)
            if event.revision > selection.previous_after:
                size += len(event.prev or b"")
            if size >= limit_bytes:
                upto = event.revision
        # Going on from the backend to the overlays is not worth another step.
        if position[0] <= upto and position != (layers.base + 1, 0):
            yield
    return events, max(first, upto + 1)


def unflushed_events(
    layers: Layers, start: Position, upto: int, rows: int
) -> tuple[list[Event], Position]:
    """Return the overlays' next changes through ``upto``, and the position after them."""
    events: list[Event] = []
    stop = (upto + 1, 0)
    for layer in filter(None, (layers.flushing, layers.active)):
        first = bisect_left(layer.events, start, key=_position_of)
        end = bisect_left(layer.events, stop, key=_position_of)
        events += layer.events[first : min(end, first + rows + 1)]
    if len(events) > rows:
        stop = _position_of(events[rows])
        del events[rows:]
    bounds = log_key(start[0], 0, False), log_key(*stop, False)
    stored = system_changes(layers, SUPERSEDED, *bounds)
    if superseded := [decode_event(key, row) for key, row in stored.items() if row]:
        merged = add_superseded([(event, 0) for event in events], superseded, start)
        events = [event for event, _ in merged]
    return events, stop


def _position_of(event: Event) -> Position:
    return event.revision, event.sub
