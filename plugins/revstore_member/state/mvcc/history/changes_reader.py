"""Reads the change log in order, from the backend and the overlays.

Invariants:

1. Revisions up to ``layers.base`` are in the backend (``log_pages``).
2. A step is bounded by row count and size. ``read_events`` may exceed its own limits,
   to complete a revision.
3. A job has a read view of its own and never uses the layers, so the store may change
   meanwhile. The caller protects the rows with a pin.
4. A read for a few single keys skips the revisions in which none of them changed, so its
   cost depends on their history and not on the store's.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

from revstore.common.gil import pause_if_due
from revstore.common.steps import Steps, off_loop
from revstore.interfaces.ports import Clock
from revstore.types import Event
from revstore_member.state.mvcc.bulk.batches import (
    BATCH_BYTES,
    BATCH_ROWS,
    JOB_S,
    RowBatch,
    read_batch,
)
from revstore_member.state.mvcc.checks.checked_view import CheckedView, damaged
from revstore_member.state.mvcc.checks.findings import Finding
from revstore_member.state.mvcc.history.history import next_change
from revstore_member.state.mvcc.history.log_pages import (
    JoinHints,
    LogReader,
    add_superseded,
    decode_event,
    page_events,
)
from revstore_member.state.mvcc.history.page_values import EVERYTHING, Selection
from revstore_member.state.mvcc.rows.changes import Position, decode_change
from revstore_member.state.mvcc.rows.meta_row import read_state
from revstore_member.state.mvcc.rows.system import SystemTables
from revstore_member.state.mvcc.tables import (
    CHANGES,
    SUPERSEDED,
    log_key,
    revision_prefix,
)
from revstore_member.state.mvcc.writes.layers import Layers

FIRST_CHANGE = 2
"""A new store is at revision 1, so the first change has revision 2."""

_STEP_ROWS = 128
_STEP_BYTES = 256 << 10
_UNFLUSHED_STEP_ROWS = 512
_JOB_PAGE_ROWS_MAX = 1024
_SKIP_KEYS_MAX = 8
"""Searching for the next change of this many keys costs about as much as a page."""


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
    if count != written:
        problem = f"found {count} changes, but {written} were written"
        raise damaged(view, Finding(CHANGES, problem))


class Offloading(NamedTuple):
    """The means to read the backend in jobs."""

    open_view: Callable[[], CheckedView]
    clock: Clock


def read_events(
    layers: Layers,
    first: int,
    head: int,
    limit_revisions: int,
    limit_bytes: int,
    selection: Selection = EVERYTHING,
    offloading: Offloading | None = None,
    hints: JoinHints | None = None,
) -> Steps[tuple[list[Event], int]]:
    """Incrementally read events starting at ``first``, never splitting a revision."""
    first = max(first, FIRST_CHANGE)
    upto = min(head, first + max(limit_revisions, 1) - 1)
    read = _EventRead(first, upto, head, limit_bytes, selection, hints)
    while read.needs(upto):
        if not read.needs(layers.base):
            read.add_unflushed(layers)
        elif offloading is None:
            read.add_page(layers.checked_view(), layers.base)
        else:
            layers.checked_view()  # It fails once a snapshot replaces the contents.
            with offloading.open_view() as view:
                work = partial(read.add_pages, view, layers.base, offloading.clock)
                yield from off_loop(work)
        # Going on from the backend to the overlays is not worth another step.
        if read.needs(upto) and read.position != (layers.base + 1, 0):
            yield
    next_revision = max(first, read.upto + 1)
    if not read.events and next_revision <= head:
        # A restore skips far more revisions than could be searched piece by piece.
        next_revision = min(_next_changed(layers, next_revision), head)
    return read.events, next_revision


def _next_changed(layers: Layers, first: int) -> int:
    """Return the first revision from ``first`` on that has a change; ``first`` if none."""
    if first <= layers.base:
        lo = revision_prefix(first, False)
        changes, _ = read_batch(layers.checked_view(), CHANGES, lo, None, 1)
        if changes:
            return decode_change(changes.keys[0], changes.values[0]).main
    for layer in filter(None, (layers.flushing, layers.active)):
        position = bisect_left(layer.events, (first, 0), key=_position_of)
        if position < len(layer.events):
            return layer.events[position].revision
    return first


class _EventRead:
    """Collects events through revision ``upto``, which a limit lowers and a skip raises."""

    def __init__(
        self,
        first: int,
        upto: int,
        head: int,
        limit_bytes: int,
        selection: Selection,
        hints: JoinHints | None,
    ) -> None:
        self.events: list[Event] = []
        self.position: Position = (first, 0)
        self.upto = upto
        self._first = first
        self._head = head
        self._few_keys = selection.keys.few_keys(_SKIP_KEYS_MAX)
        self._bytes_left = limit_bytes
        self._selection = selection
        self._reader = LogReader(selection, hints)

    def needs(self, revision: int) -> bool:
        """Return whether changes up to a revision remain to be read."""
        return self.position[0] <= min(self.upto, revision)

    def add_unflushed(self, layers: Layers) -> None:
        events, self.position = unflushed_events(
            layers, self.position, self.upto, _UNFLUSHED_STEP_ROWS
        )
        keys = self._selection.keys
        if not keys.has_all_keys:
            events = [event for event in events if event.key in keys]
        self._add(events)

    def add_page(self, view: CheckedView, base: int, rows: int = _STEP_ROWS) -> None:
        page, self.position = self._reader.read(
            view, self.position, min(self.upto, base), rows, _STEP_BYTES
        )
        self._add(page_events(page))
        # Keys that change on every page are cheaper to read than to search for.
        if self._few_keys and not page.rows:
            self._skip(view, base, self._few_keys)

    def _skip(self, view: CheckedView, base: int, keys: list[bytes]) -> None:
        """Move on to the next revision that changed one of the keys."""
        revision = self.position[0]
        # The revision before the first may be compacted, and so cannot be searched.
        if revision == self._first:
            return
        changes = (next_change(view, key, revision - 1) for key in keys)
        target = min(base + 1, self._head + 1, *filter(None, changes))
        if target > revision:
            self.position = (target, 0)
            self.upto = max(self.upto, target - 1)

    def add_pages(self, view: CheckedView, base: int, clock: Clock) -> None:
        """Add pages for about ``JOB_S``. A read that takes longer ends early."""
        deadline = clock.now() + JOB_S
        rows = _STEP_ROWS
        self.add_page(view, base, rows)
        while self.needs(base):
            if clock.now() > deadline:
                # Other watchers are waiting for their turn.
                self.upto = self.position[0]
                return
            # Each page has a fixed cost. This one takes about as long as all before it.
            rows = min(2 * rows, _JOB_PAGE_ROWS_MAX)
            self.add_page(view, base, rows)

    def _add(self, events: list[Event]) -> None:
        previous_after = self._selection.previous_after
        for event in events:
            if event.revision > self.upto:
                break
            self.events.append(event)
            self._bytes_left -= len(event.kv)
            if event.revision > previous_after:
                self._bytes_left -= len(event.prev or b"")
            if self._bytes_left <= 0:
                self.upto = event.revision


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
    stored = SystemTables(layers).unflushed(SUPERSEDED, *bounds)
    if superseded := [decode_event(key, row) for key, row in stored.items() if row]:
        merged = add_superseded([(event, 0) for event in events], superseded, start)
        events = [event for event, _ in merged]
    return events, stop


def _position_of(event: Event) -> Position:
    return event.revision, event.sub
