"""Tracks a reader's position in the events that its watcher has fetched.

No event is lost if the reader gets an exception such as KeyboardInterrupt: fetched
items are stored with a single assignment, and an event counts as read only once the
call returns it, or raises the CodecError that stands for it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Generic, NamedTuple

import msgspec

from revstore.errors import CodecError, RevstoreError
from revstore_library.store.conversion import Converter
from revstore_library.store.values import (
    Position,
    V,
    WatchBatch,
    WatchCanceled,
    WatchEvent,
)

WatchItem = WatchBatch | WatchCanceled | int
"""A feed item: events, a cancellation, or a revision that no event is left before."""


class _Offset(NamedTuple):
    """The read position within a fetch; always replaced atomically."""

    item: int
    """Index of the current item."""
    event: int
    """Index of the next event in that item."""
    revision: int
    """Earlier items contained all events up to this revision."""
    repeats: bool = False
    """The last event was reported only for its ``prev``, and follows without that."""


class _Fetch(msgspec.Struct):
    items: Sequence[WatchItem]
    received: int
    """Number of items in this fetch and all earlier ones."""
    offset: _Offset


class WatchCursor(Generic[V]):
    def __init__(
        self, start_revision: int, after: Position | None, converter: Converter[V]
    ) -> None:
        self._after = after
        self._converter = converter
        self._fetch = _Fetch((), 0, _Offset(0, 0, max(start_revision - 1, 0)))

    @property
    def received(self) -> int:
        """Number of items received so far; the feed can discard them."""
        return self._fetch.received

    @property
    def position(self) -> Position:
        """The position after the last event that was read."""
        index, event_index, revision, _ = self._fetch.offset
        if not event_index:
            if self._after is not None and revision < self._after.revision:
                return self._after  # The watch resumed partway through a revision.
            return Position(revision)
        batch = self._fetch.items[index]
        assert isinstance(batch, WatchBatch)
        last = batch.events[event_index - 1]
        if event_index == len(batch.events):
            return Position(batch.revision)
        if batch.events[event_index].revision > last.revision:
            return Position(last.revision)
        return last.position

    @property
    def revision(self) -> int:
        """The revision up to which all events have been read."""
        revision, key = self.position
        return revision - 1 if key else revision

    def add(self, items: Sequence[WatchItem]) -> None:
        """Add fetched items. All earlier items must have been read."""
        if self._after is not None:
            items = [_skip_until(item, self._after) for item in items]
        start = _Offset(0, 0, self.revision)
        self._fetch = _Fetch(items, self.received + len(items), start)

    def has_next(self) -> bool:
        """Return True if an event is ready without fetching. Raises: WatchCanceled."""
        while (batch := self._current_batch()) is not None:
            offset = self._fetch.offset
            if offset.event < len(batch.events) or offset.repeats:
                return True
            self._fetch.offset = self._offset_after(batch)
        return False

    def next(self) -> WatchEvent[V]:
        """Return the next event; call ``has_next`` first. Raises: CodecError."""
        fetch = self._fetch
        offset = fetch.offset
        batch = fetch.items[offset.item]
        assert isinstance(batch, WatchBatch)
        index = offset.event - offset.repeats
        raw = batch.events[index]
        try:
            event = self._converter.event(_without_prev(raw) if offset.repeats else raw)
        except CodecError as error:
            self._skip(batch, index, error)
            raise
        try:
            fetch.offset = _Offset(offset.item, index + 1, offset.revision)
            return event
        except BaseException:
            fetch.offset = offset
            raise

    def next_batch(self) -> WatchBatch[V] | None:
        """Return the rest of the current batch, if any, up to an undecodable event.

        Raises: CodecError, WatchCanceled.
        """
        fetch = self._fetch
        while (batch := self._current_batch()) is not None:
            offset = fetch.offset
            events = self._decode_rest(batch)
            end = offset.event - offset.repeats + len(events)
            try:
                if end < len(batch.events):
                    fetch.offset = _Offset(offset.item, end, offset.revision)
                    return WatchBatch(batch.events[end].revision - 1, events)
                fetch.offset = self._offset_after(batch)
                if events or not offset.event:
                    return WatchBatch(batch.revision, events)
            except BaseException:
                fetch.offset = offset
                raise
        return None

    def _decode_rest(self, batch: WatchBatch) -> tuple[WatchEvent[V], ...]:
        """Stop before an undecodable event; raise its CodecError if it is the first."""
        offset = self._fetch.offset
        start = offset.event - offset.repeats
        rest = batch.events[start:]
        if offset.repeats:
            rest = (_without_prev(rest[0]), *rest[1:])
        events: list[WatchEvent[V]] = []
        try:
            # ``extend`` keeps the items that it got before an exception.
            events.extend(map(self._converter.event, rest))
        except CodecError as error:
            if not events:
                self._skip(batch, start, error)
                raise
        return tuple(events)

    def _skip(self, batch: WatchBatch, index: int, error: CodecError) -> None:
        """Move past an event, so that one bad value cannot block the watch."""
        # The event that repairs or deletes a bad value must still be delivered.
        is_prev = error.revision < batch.events[index].revision
        offset = self._fetch.offset
        self._fetch.offset = _Offset(offset.item, index + 1, offset.revision, is_prev)

    def _current_batch(self) -> WatchBatch | None:
        fetch = self._fetch
        while fetch.offset.item < len(fetch.items):
            item = fetch.items[fetch.offset.item]
            if isinstance(item, WatchBatch):
                return item
            if isinstance(item, WatchCanceled):
                compacted = item.compact_revision
                next_revision = compacted or self.revision + 1
                raise WatchCanceled(f"{item}", compacted, next_revision)
            index, _, revision, _ = fetch.offset
            fetch.offset = _Offset(index + 1, 0, max(revision, item))
        return None

    def _offset_after(self, batch: WatchBatch) -> _Offset:
        index, _, revision, _ = self._fetch.offset
        return _Offset(index + 1, 0, max(revision, batch.revision))

    def cancellation(self, error: RevstoreError) -> WatchCanceled:
        """Return the error for a watch whose store was closed or failed."""
        reason, next_revision = f"{error}", 0
        if self.received or self.revision:
            next_revision = self.revision + 1
            reason += f"; watch from revision {next_revision} to continue without a gap"
        return WatchCanceled(reason, next_revision=next_revision)


def _without_prev(event: WatchEvent) -> WatchEvent:
    return WatchEvent(event.type, event.kv)


def _skip_until(item: WatchItem, after: Position) -> WatchItem:
    """Drop a batch's events up to and including the one at ``after``."""
    if not isinstance(item, WatchBatch) or not after.key:
        return item
    for index, event in enumerate(item.events):
        if event.position == after:
            return WatchBatch(item.revision, item.events[index + 1 :])
    return item
