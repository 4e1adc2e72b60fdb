"""Executes range queries: etcd's filters, sort order and limit.

Invariants:

1. Steps run in the same order as in etcd: read, filter, sort, limit, remove values. How
   much is read depends on the requested order: with a limit, sort_order NONE and a
   target other than KEY, only the first limit + 1 keys are sorted, as in etcd.
2. ``count`` is computed before the filters and limit are applied.
3. Rows with equal sort keys stay in key order (etcd does not define their order).
4. A step processes about one page of rows, including sorting. Rows are returned page by
   page. Only a sort keeps them in memory, and with a small limit it keeps at most
   ``limit`` rows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from heapq import merge
from itertools import chain, islice
from operator import itemgetter
from typing import Any, NamedTuple

from revstore.common.steps import Steps
from revstore.proto.kv_pb2 import KeyValue
from revstore_member.state.mvcc.reads.query import (
    SORT_DESCEND,
    SORT_NONE,
    TARGET_CREATE,
    TARGET_KEY,
    TARGET_MOD,
    TARGET_VALUE,
    TARGET_VERSION,
    RangeQuery,
    bounds,
)
from revstore_member.state.mvcc.reads.view import View
from revstore_member.state.mvcc.rows.records import decode_key, decode_kv, strip_values

STEP_BYTES = 256 << 10
"""The size that the pages of a long range adapt to. Requests wait for a whole page."""
FIRST_ROWS = 128
"""Values in a range's first page, when their size is still unknown."""

RowCallback = Callable[[list[bytes]], object]
"""Callback that receives each batch of result rows."""
KvsCallback = Callable[[list[bytes]], object]
"""Callback that receives a batch of rows as pieces of an encoded ``RangeResponse.kvs``."""


class Totals(NamedTuple):
    """Range result metadata."""

    more: bool
    """True if there are keys beyond the limit."""
    keys: int
    """Number of keys in the range, before applying the filters and limit."""


_Keyed = tuple[int | bytes, bytes]
_SORT_KEYS: dict[int, Callable[[KeyValue], int | bytes]] = {
    TARGET_VERSION: lambda kv: kv.version,
    TARGET_CREATE: lambda kv: kv.create_revision,
    TARGET_MOD: lambda kv: kv.mod_revision,
    TARGET_VALUE: lambda kv: kv.value,
}
_sort_key = itemgetter(0)


def read_range(view: View, query: RangeQuery, emit: RowCallback) -> Steps[Totals]:
    """Execute a query on a view. The view determines the revision, not the query.

    Raises:
        StorageError: the backend failed.
    """
    span = bounds(query.key, query.end)
    if span is None:
        return _empty_result()
    lo, hi = span
    if is_plain(query):
        return read_plain(view, query, lo, hi, emit)
    if query.keys_only:
        emit = _without_values(emit)
    if not query.end:
        return _read_key(view, query, emit)
    if query.count_only:
        return _count(view, lo, hi)
    if query.order == SORT_NONE and not is_filtered(query):
        return _truncate_then_sort(view, query, lo, hi, emit)
    if query.order != SORT_DESCEND and query.target == TARGET_KEY:
        return _read_filtered(view, query, lo, hi, emit)
    return _read_sorted(view, query, lo, hi, emit)


def is_plain(query: RangeQuery) -> bool:
    """Return whether the result is simply the rows of a range in key order."""
    if not query.end or query.count_only:
        return False
    is_in_key_order = query.target == TARGET_KEY and query.order != SORT_DESCEND
    return is_in_key_order and not is_filtered(query)


def is_filtered(query: RangeQuery) -> bool:
    """Return whether rows are filtered by revision."""
    return bool(query.min_mod or query.max_mod or query.min_create or query.max_create)


def _without_values(emit: RowCallback) -> RowCallback:
    return lambda rows: emit(strip_values(rows))


def _empty_result() -> Steps[Totals]:
    yield from ()
    return Totals(False, 0)


def _read_key(view: View, query: RangeQuery, emit: RowCallback) -> Steps[Totals]:
    yield from ()
    row = view.get(query.key)
    if row is None:
        return Totals(False, 0)
    if not query.count_only and matches_filters(query, row):
        emit([row])
    return Totals(False, 1)


def _count(view: View, lo: bytes | None, hi: bytes | None) -> Steps[Totals]:
    count = 0
    while lo is not None:
        page_count, lo = view.count_some(lo, hi)
        count += page_count
        if lo is not None:
            yield
    return Totals(False, count)


def read_plain(
    view: View,
    query: RangeQuery,
    position: bytes | None,
    hi: bytes | None,
    emit: RowCallback,
    emit_kvs: KvsCallback | None = None,
    emitted: int = 0,
    last_key: bytes = b"",
) -> Steps[Totals]:
    """Emit rows in key order, page by page, after the ``emitted`` up to ``last_key``.

    Each page goes to one of the two callbacks.
    """
    limit = query.limit
    is_long = not query.keys_only and not 0 < limit <= view.page_rows
    step_rows = FIRST_ROWS if is_long else view.page_rows
    while position is not None and not 0 < limit <= emitted:
        wanted = min(step_rows, limit - emitted) if limit > 0 else step_rows
        if emit_kvs and (framed := view.maybe_frame_page(position, hi, wanted)):
            pieces, found, last_found, position = framed
            emit_kvs(pieces)
        else:
            pieces, position = view.page(position, hi, wanted, query.keys_only)
            found = len(pieces)
            last_found = decode_key(pieces[-1]) if pieces else b""
            emit(pieces)
        emitted += found
        last_key = last_found or last_key
        if is_long and found:
            step_rows = 1 + STEP_BYTES * found // sum(map(len, pieces))
        # The count begins with the last page, before writes make its revision old.
        if position is not None and emitted != limit:
            yield
    if position is None:
        return Totals(False, emitted)
    # A request that names its revision probably continues a list, so a gap is short.
    count = view.recall_count(query.key, hi, counts_gap=query.revision > 0)
    if count is None:
        counted, position = view.count_some(position, hi)
        if position is None:
            # What one step can count is not worth remembering.
            return Totals(counted > 0, emitted + counted)
        yield
        count = emitted + counted + (yield from _count(view, position, hi)).keys
    view.note_page_end(last_key, hi, count - emitted)
    return Totals(count > emitted, count)


def read_chunks(
    view: View, query: RangeQuery, count: bool
) -> Iterator[tuple[list[bytes], Totals]]:
    """Yield the rows of each step that has any; see ``Store.range_chunks``."""
    rows: list[bytes] = []
    emitted = 0
    steps = read_range(view, query, rows.extend)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            yield rows, end.value
            return
        emitted += len(rows)
        if not count and emitted == query.limit:
            yield rows, Totals(True, emitted)
            return
        if rows:
            yield rows.copy(), Totals(True, 0)
            rows.clear()


def _read_filtered(
    view: View, query: RangeQuery, lo: bytes | None, hi: bytes | None, emit: RowCallback
) -> Steps[Totals]:
    limit = max(query.limit, 0)
    count = matches = 0
    while lo is not None:
        rows, lo = view.page(lo, hi)
        count += len(rows)
        rows = [row for row in rows if matches_filters(query, row)]
        emit(rows[: max(limit - matches, 0)] if limit else rows)
        matches += len(rows)
        if lo is not None:
            yield
    return Totals(0 < limit < matches, count)


def _read_sorted(
    view: View, query: RangeQuery, lo: bytes | None, hi: bytes | None, emit: RowCallback
) -> Steps[Totals]:
    """Sort each page, and merge the pages at the end."""
    sorter = _Sorter(query, view.page_rows)
    count = 0
    while lo is not None:
        rows, lo = view.page(lo, hi)
        count += len(rows)
        if is_filtered(query):
            rows = [row for row in rows if matches_filters(query, row)]
        sorter.add(rows)
        if lo is not None:
            yield
    yield from sorter.emit_sorted(emit)
    return Totals(sorter.more, count)


def _truncate_then_sort(
    view: View, query: RangeQuery, lo: bytes | None, hi: bytes | None, emit: RowCallback
) -> Steps[Totals]:
    """Sort only the first limit + 1 keys (invariant 1)."""
    sorter = _Sorter(query, view.page_rows)
    rows_needed = query.limit + 1 if query.limit > 0 else 0
    emitted = 0
    while lo is not None and not (rows_needed and emitted == rows_needed):
        rows, lo = view.page(lo, hi, rows_needed - emitted if rows_needed else 0)
        emitted += len(rows)
        sorter.add(rows)
        if lo is not None:
            yield
    yield from sorter.emit_sorted(emit)
    remaining = yield from _count(view, lo, hi)
    return Totals(sorter.more, emitted + remaining.keys)


class _Sorter:
    """Sorts rows that arrive in key order."""

    def __init__(self, query: RangeQuery, page_rows: int) -> None:
        self._page_rows = page_rows
        self._limit = max(query.limit, 0)
        self._key = _SORT_KEYS.get(query.target)
        self._descending = query.order == SORT_DESCEND
        self._runs: list[list[Any]] = []
        """Sorted runs; rows in earlier runs have smaller keys. Sort keys alternate with
        rows, because keeping 100,000 tuples would cause a long GC pause."""
        self._count = 0

    @property
    def more(self) -> bool:
        """True if there are rows beyond the limit."""
        return 0 < self._limit < self._count

    def add(self, rows: list[bytes]) -> None:
        """Add the next page."""
        self._count += len(rows)
        key = self._key
        run: list[_Keyed]
        if key is not None:
            run = [(key(decode_kv(row)), row) for row in rows]
        else:
            # When sorting by key or an unknown target, arrival order is the sort key.
            first = self._count - len(rows)
            run = list(enumerate(rows, first))
        if 0 < self._limit <= self._page_rows:
            # Keep only the rows within the limit.
            run = [*_drain(self._runs.pop()), *run] if self._runs else run
            run.sort(key=_sort_key, reverse=self._descending)
            del run[self._limit :]
        else:
            run.sort(key=_sort_key, reverse=self._descending)
        self._runs.append(list(chain.from_iterable(run)))

    def emit_sorted(self, emit: RowCallback) -> Steps[None]:
        runs = map(_drain, self._runs)
        merged: Iterator[_Keyed] = merge(*runs, key=_sort_key, reverse=self._descending)
        if self._limit:
            merged = islice(merged, self._limit)
        while rows := [row for _, row in islice(merged, self._page_rows)]:
            emit(rows)
            if len(rows) < self._page_rows:
                break
            yield


def _drain(run: list[Any]) -> Iterator[_Keyed]:
    """Yield and remove the items of a run: freeing them all at once is slow."""
    run.reverse()
    while run:
        yield run.pop(), run.pop()


def matches_filters(query: RangeQuery, row: bytes) -> bool:
    """Return whether a row passes the query's revision filters."""
    if not is_filtered(query):
        return True
    kv = decode_kv(row)
    return not (
        (query.min_mod and kv.mod_revision < query.min_mod)
        or (query.max_mod and kv.mod_revision > query.max_mod)
        or (query.min_create and kv.create_revision < query.min_create)
        or (query.max_create and kv.create_revision > query.max_create)
    )
