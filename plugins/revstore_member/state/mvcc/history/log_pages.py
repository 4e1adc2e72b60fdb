"""Joins changes with their rows: the one bulk path through the flushed history.

Invariants:

1. A page has consecutive changes in log order, as rows of etcd's ``key`` bucket.
2. It ends with the row that reaches a limit. Only superseded changes come on top.
3. Rows are fetched in growing groups, so that large values overshoot a limit by little.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator
from functools import partial
from itertools import starmap
from typing import TYPE_CHECKING

import msgspec

from revstore.common.kernels import LazyKernel
from revstore.types import Event
from revstore_member.state.mvcc.bulk.batches import (
    BATCH_BYTES,
    BATCH_ROWS,
    Column,
    RowBatch,
    fitting_rows,
)
from revstore_member.state.mvcc.checks.checked_view import CheckedView
from revstore_member.state.mvcc.history.history import (
    find_replaced_rows,
    find_written_rows,
    next_indexed,
)
from revstore_member.state.mvcc.history.page_values import (
    EVERYTHING,
    Logged,
    LogPage,
    PageLimits,
    Selection,
)
from revstore_member.state.mvcc.rows.changes import (
    Change,
    ChangeReader,
    Position,
    decode_change,
)
from revstore_member.state.mvcc.rows.records import decode_key, encode_tombstone
from revstore_member.state.mvcc.tables import (
    CURRENT,
    REPLACED,
    SUPERSEDED,
    VERSIONS,
    log_key,
    split_log_key,
)

if TYPE_CHECKING:
    from revstore_member.state.mvcc.history import history_kernel, pages_kernel


HISTORY: LazyKernel[history_kernel.Code] = LazyKernel(
    "revstore_member.state.mvcc.history", "history"
)
PAGES: LazyKernel[pages_kernel.Code] = LazyKernel(
    "revstore_member.state.mvcc.history", "pages"
)
JOINED = (CURRENT, REPLACED, VERSIONS)

_FIRST_GROUP_ROWS = 4
_GROUP_GROWTH = 8
_GROUP_ROWS_MAX = 256


def page_events(page: LogPage) -> list[Event]:
    """Return an event for each change.

    Kernel: ``pages_kernel.events`` (tests/system/kernels/compare_history.py).
    """
    if PAGES.code is not None:
        return PAGES.code.events(page)
    pairs = zip(page.rows.pairs(), page.previous.items(), strict=True)
    return [decode_event(*pair, previous or None) for pair, previous in pairs]


def decode_event(row_key: bytes, row: bytes, previous: bytes | None = None) -> Event:
    """Decode a row of etcd's ``key`` bucket."""
    main, sub, deleted = split_log_key(row_key)
    return Event(main, sub, decode_key(row), row, deleted, previous)


class JoinHints:
    """What the kernel has learned about later rows (``history_kernel.Hints``).

    Readers of consecutive parts of one history can share it, but not at the same time.
    """

    def __init__(self) -> None:
        self._hints: history_kernel.Hints | None = None

    def for_kernel(self, code: history_kernel.Code) -> history_kernel.Hints:
        self._hints = self._hints or code.Hints()
        return self._hints


class LogReader:
    """Reads the history page by page. The read view may be replaced between pages."""

    def __init__(
        self, selection: Selection = EVERYTHING, hints: JoinHints | None = None
    ) -> None:
        self._selection = selection
        self._changes = ChangeReader()
        self._fitting_rows = BATCH_ROWS
        self._hints = hints or JoinHints()

    def read(
        self,
        view: CheckedView,
        start: Position,
        upto: int,
        rows: int,
        bytes_max: int = BATCH_BYTES,
    ) -> tuple[LogPage, Position]:
        """Return changes from ``start`` through revision ``upto``, and the next position.

        Raises:
            CorruptionError: a row is damaged or missing.
            StorageError: the backend failed.
        """
        rows = min(rows, self._fitting_rows)
        changes, stop = self._changes.read(view, start, upto + 1, rows)
        page, stop = self._join(view, changes, PageLimits(start, stop, rows, bytes_max))
        self._fitting_rows = fitting_rows(len(page.rows), page.size_bytes, bytes_max)
        if superseded := self._superseded(view, start, stop):
            logged = list(zip(page_events(page), array("Q", page.ends), strict=True))
            page = LogPage.of(add_superseded(logged, superseded, start))
        return page, stop

    def _join(
        self, view: CheckedView, changes: RowBatch, limits: PageLimits
    ) -> tuple[LogPage, Position]:
        if HISTORY.code is not None:
            hints = self._hints.for_kernel(HISTORY.code)
            setup = changes, self._selection, limits, hints
            join = partial(HISTORY.code.Join, *setup)
            joined = view.read_trees(JOINED, HISTORY, join().in_trees)
            if not joined:
                get_many = [partial(view.get_many, keyspace) for keyspace in JOINED]
                seek = partial(next_indexed, view)
                joined = HISTORY.accept(join().in_view(get_many, seek))
            if joined:
                columns, ends, stop = joined
                keys, rows, previous = starmap(Column, columns)
                return LogPage(RowBatch(keys, rows), previous, ends), stop
        return _join(view, changes, self._selection, limits)

    def _superseded(
        self, view: CheckedView, start: Position, stop: Position
    ) -> list[Event]:
        if not view.ledger.tally(SUPERSEDED).rows:
            return []
        bounds = log_key(start[0], 0, False), log_key(*stop, False)
        chunks = view.scan(SUPERSEDED, *bounds)
        events = [decode_event(*pair) for pairs in chunks for pair in pairs]
        return [event for event in events if event.key in self._selection.keys]


def add_superseded(
    logged: list[Logged], superseded: list[Event], start: Position
) -> list[Logged]:
    """Merge in the changes that a later one in the same revision has overwritten.

    ``superseded`` begins with the revision of ``start``, and so may precede ``start``.
    """
    merged = [(e, e.revision) for e in superseded if (e.revision, e.sub) >= start]
    repeated = {(event.revision, event.key) for event in superseded}
    for event, end in logged:
        if (event.revision, event.key) in repeated:
            # This ``prev`` predates the whole revision and is only meant for the flush.
            event = msgspec.structs.replace(event, prev=None)
        merged.append((event, end))
    return sorted(merged, key=lambda item: (item[0].revision, item[0].sub))


def _join(
    view: CheckedView, stored: RowBatch, selection: Selection, limits: PageLimits
) -> tuple[LogPage, Position]:
    """Return the page for some rows of CHANGES, and the position after it.

    Kernel: ``history_kernel.Join`` (tests/system/kernels/compare_history.py).
    """
    changes = [
        change
        for change in sorted(decode_change(*pair) for pair in stored.pairs())
        if limits.start <= (change.main, change.sub) < limits.stop
        and change.key in selection.keys
    ]
    wanted = changes[: limits.rows]
    logged = list(_fetch(view, wanted, selection.previous_after, limits.bytes_max))
    left = changes[len(logged) :]
    return LogPage.of(logged), (left[0].main, left[0].sub) if left else limits.stop


def _fetch(
    view: CheckedView, changes: list[Change], previous_after: int, bytes_max: int
) -> Iterator[Logged]:
    """Yield the changes with their rows, until those reach ``bytes_max``.

    Kernel: ``history_kernel.Join.run`` (tests/system/kernels/compare_history.py).
    """
    count = size = 0
    group_rows = _FIRST_GROUP_ROWS
    while group := changes[count : count + group_rows]:
        written = find_written_rows(view, group)
        replaced = find_replaced_rows(view, group, previous_after)
        for change, (row, _, end), prev in zip(group, written, replaced, strict=True):
            key = change.key
            # The empty key stands for the empty row of a restore's revision bump.
            kv = row if row and key else encode_tombstone(key)
            yield Event(change.main, change.sub, key, kv, change.deleted, prev), end
            size += len(kv) + len(prev or b"")
            if size >= bytes_max:
                return
        count += len(group)
        fitting = fitting_rows(count, size, bytes_max - size)
        group_rows = min(fitting, _GROUP_GROWTH * group_rows, _GROUP_ROWS_MAX)
