"""Reads the change log in order, from the backend and the overlays.

Invariants:

1. A page comes from one layer; revisions up to ``layers.base`` are in the backend.
2. Pages are bounded by row count and size. Only ``read_events`` may exceed its limits,
   to complete a revision.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator

import msgspec

from revstore.common.gil import pause_if_due
from revstore.common.steps import Steps
from revstore.interfaces.backend import Pair, Snapshot
from revstore.state.mvcc.changes import Change, ChangeReader, Position
from revstore.state.mvcc.history import find_written_rows
from revstore.state.mvcc.layers import Layers
from revstore.state.mvcc.records import decode_key, encode_tombstone
from revstore.state.mvcc.system import system_scan
from revstore.state.mvcc.tables import SUPERSEDED, log_key, split_log_key
from revstore.types import Event

FIRST_CHANGE = 2
"""A new store is at revision 1, so the first change has revision 2."""

_READ_BATCH_ROWS = 256
_PAGE_BYTES_MAX = 2 << 20
_FETCH_GROWTH = 8


class LogPage(msgspec.Struct, frozen=True):
    """A page of consecutive changes; may be empty."""

    events: list[Event]
    ends: list[int]
    """Revision at which each event's row was replaced, or 0 if not in this layer."""
    resume: Position | None
    """The position to resume from, or None at the end."""


def read_page(
    layers: Layers, reader: ChangeReader, start: Position, upto: int, rows: int
) -> LogPage:
    """Return changes from ``start`` through ``upto``, including superseded ones.

    Pass the same ``reader`` for all pages.

    Raises:
        CorruptionError: a row is missing.
        StorageError: the backend failed.
    """
    page = _page(layers, reader, start, upto, rows)
    end = (upto + 1, 0) if page.resume is None else page.resume
    pairs = system_scan(
        layers, SUPERSEDED, log_key(*start, False), log_key(*end, False)
    )
    if not pairs:
        return page
    merged: list[tuple[Event, int]] = []
    for row_key, kv in pairs:
        main, sub, deleted = split_log_key(row_key)
        merged.append((Event(main, sub, decode_key(kv), kv, deleted), main))
    superseded = {(event.revision, event.key) for event, _ in merged}
    for event, replaced_at in zip(page.events, page.ends, strict=True):
        if (event.revision, event.key) in superseded:
            # This ``prev`` predates the whole revision and is only meant for the flush.
            event = msgspec.structs.replace(event, prev=None)
        merged.append((event, replaced_at))
    merged.sort(key=lambda item: (item[0].revision, item[0].sub))
    return LogPage(
        [event for event, _ in merged], [end for _, end in merged], page.resume
    )


def _page(
    layers: Layers, reader: ChangeReader, start: Position, upto: int, rows: int
) -> LogPage:
    if start[0] > upto:
        return LogPage([], [], None)
    if start[0] > layers.base:
        return _overlay_page(layers, start, upto, rows)
    end = min(upto, layers.base) + 1
    page = _snapshot_page(
        layers.snapshot, reader, *reader.read(layers.snapshot, start, end, rows)
    )
    if page.resume is None and end <= upto:
        return LogPage(page.events, page.ends, (end, 0))
    return page


def _snapshot_page(
    snapshot: Snapshot,
    reader: ChangeReader,
    changes: list[Change],
    resume: Position | None,
) -> LogPage:
    events: list[Event] = []
    ends: list[int] = []
    size = 0
    while part := changes[len(events) : len(events) + reader.fetch_rows]:
        if size >= _PAGE_BYTES_MAX:
            return LogPage(events, ends, (part[0].main, part[0].sub))
        for change, (row, _, end) in zip(
            part, find_written_rows(snapshot, part), strict=True
        ):
            kv = encode_tombstone(change.key) if row is None else row
            if not change.key:
                # A placeholder for a restore's revision bump; see ``export_import``.
                kv = b""
            events.append(
                Event(change.main, change.sub, change.key, kv, change.deleted)
            )
            ends.append(end)
            size += len(kv)
        # Fetch as many rows as fill a page, judging by this page's rows so far.
        fitting = max(_PAGE_BYTES_MAX * len(events) // (size + 1), 1)
        grown = _FETCH_GROWTH * reader.fetch_rows
        reader.fetch_rows = min(fitting, grown, _READ_BATCH_ROWS)
    return LogPage(events, ends, resume)


def _overlay_page(layers: Layers, start: Position, upto: int, rows: int) -> LogPage:
    flushing = layers.flushing
    layer = layers.active
    resume: Position | None = None
    if flushing is not None and flushing.events:
        last = flushing.events[-1].revision
        if start[0] <= last:
            layer = flushing
            resume = (last + 1, 0) if last < upto else None
    first = bisect_left(layer.events, start, key=lambda ev: (ev.revision, ev.sub))
    end = bisect_left(layer.events, upto + 1, key=lambda ev: ev.revision)
    stop = min(end, first + rows)
    if stop < end:
        event = layer.events[stop]
        resume = (event.revision, event.sub)
    events = layer.events[first:stop]
    return LogPage(events, [0] * len(events), resume)


def read_events(
    layers: Layers, first: int, head: int, limit_revisions: int, limit_bytes: int
) -> Steps[tuple[list[Event], int]]:
    """Incrementally read events starting at ``first``, never splitting a revision."""
    first = max(first, FIRST_CHANGE)
    upto = min(head, first + max(limit_revisions, 1) - 1)
    if first > upto:
        return [], max(first, 1)
    events: list[Event] = []
    size = 0
    position: Position | None = (first, 0)
    reader = ChangeReader()
    while position is not None:
        page = read_page(layers, reader, position, upto, _READ_BATCH_ROWS)
        position = page.resume
        for event in page.events:
            if size >= limit_bytes and event.revision != events[-1].revision:
                return events, event.revision
            events.append(event)
            size += len(event.kv)
        if position is not None and (len(events) > _READ_BATCH_ROWS or not page.events):
            yield
    return events, upto + 1


def log_rows(layers: Layers, rows: int) -> Iterator[list[Pair]]:
    """Yield all changes in chunks, oldest first, as rows of etcd's ``key`` bucket.

    Raises:
        CorruptionError: a row is missing.
        StorageError: the backend failed.
    """
    position: Position | None = (0, 0)
    reader = ChangeReader()
    while position is not None:
        page = read_page(layers, reader, position, layers.base, rows)
        position = page.resume
        if not page.events:
            pause_if_due()
        else:
            yield [
                (log_key(event.revision, event.sub, event.deleted), event.kv)
                for event in page.events
            ]
