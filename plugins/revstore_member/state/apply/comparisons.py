"""Evaluates transaction comparisons.

A range comparison in a write transaction blocks later writes. To keep that short, the
proposing member scans the range in advance, as a read, and at apply time checks only
the keys that have changed since. Other members scan the whole range and reach the same
result.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import repeat
from operator import attrgetter, eq, gt, lt, ne
from typing import Any

from revstore.common.steps import Steps
from revstore.proto import rpc_pb2
from revstore_member.state.mvcc.reads.query import bounds, contains
from revstore_member.state.mvcc.reads.view import ReadTxn, View
from revstore_member.state.mvcc.rows.records import decode_key, decode_kv
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.writes.layers import PAGE_ROWS
from revstore_member.state.plans import COMPARED_FIELDS, ComparePlan, TxnPlan, levels

YIELD_AFTER_ROWS = 64
"""Yield after a range with this many rows, as a transaction may have 100 ranges."""
PRESCANS_MAX = 256
_COMPARE_BYTES_MAX = 4096
"""Scan results are only cached for comparisons up to this size."""
_RESCAN_THRESHOLDS = 20 * PAGE_ROWS, 1 << 20
"""Rescan the range if the changes since the prescan exceed (revisions, bytes)."""

_Compare = rpc_pb2.Compare
_RESULTS: dict[int, Callable[[Any, Any], bool]] = {
    _Compare.EQUAL: eq,
    _Compare.GREATER: gt,
    _Compare.LESS: lt,
    _Compare.NOT_EQUAL: ne,
}


class Prescans:
    """Caches recent scan results, each tagged with its revision."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._results: dict[ComparePlan, tuple[int, bytes, bool]] = {}
        """Maps a comparison to its revision and ``_scan`` result."""

    def scan(self, request: TxnPlan, txn: ReadTxn) -> Steps[None]:
        """Scan the ranges of a transaction that is about to be proposed."""
        for plan in levels(request):
            if plan is not request:
                yield
            for compare in plan.compares:
                if compare.range_end and _size(compare) <= _COMPARE_BYTES_MAX:
                    sample, holds = yield from _scan(txn.view, compare)
                    self._results[compare] = txn.head, sample, holds
                    if len(self._results) > PRESCANS_MAX:
                        del self._results[next(iter(self._results))]

    def decide(self, view: View, compare: ComparePlan) -> Steps[bool | None]:
        """Evaluate at the current revision; return None if a scan is needed."""
        store = self._store
        span = bounds(compare.key, compare.range_end)
        revision, sample, held = self._results.get(compare, (0, b"", False))
        row = view.get(sample) if sample else None
        if row is None or span is None:
            return None
        if not holds_for_key(compare, row):
            return False
        if not held or revision < store.compact_revision:
            return None
        events, end = yield from store.read_events(revision + 1, *_RESCAN_THRESHOLDS)
        if end <= store.revision:
            return None
        newest = {event.key: event for event in events if contains(*span, event.key)}
        return _holds_for(compare, (e.kv for e in newest.values() if not e.deleted))


def _size(compare: ComparePlan) -> int:
    value = compare.operand if isinstance(compare.operand, bytes) else b""
    return len(compare.key) + len(compare.range_end) + len(value)


def compares_ranges(request: TxnPlan) -> bool:
    """Return whether a transaction, or one nested in it, has a range comparison."""
    return any(c.range_end for plan in levels(request) for c in plan.compares)


def holds_for_key(compare: ComparePlan, row: bytes | None) -> bool:
    """Evaluate a comparison for one key. A missing key has no value, and all its other
    fields are 0. As in etcd, an unknown operator always holds.

    Kernel: ``apply_kernel.Writes.holds`` (tests/system/kernels/compare_writes.py).
    """
    name = COMPARED_FIELDS.get(compare.target)
    if row is None and name == "value":
        return False
    result = _RESULTS.get(compare.result)
    if result is None or name is None:
        return result is None or result(0, 0)
    return result(getattr(decode_kv(row), name) if row else 0, compare.operand)


def all_hold(
    view: View, compares: Iterable[ComparePlan], prescans: Prescans | None = None
) -> Steps[bool]:
    """Return whether all comparisons hold. Raises: StorageError."""
    for compare in compares:
        holds = None
        if not compare.range_end:
            holds = holds_for_key(compare, view.get(compare.key))
        elif prescans is not None:
            holds = yield from prescans.decide(view, compare)
        if holds is None:
            _, holds = yield from _scan(view, compare)
        if not holds:
            return False
    return True


def _scan(view: View, compare: ComparePlan) -> Steps[tuple[bytes, bool]]:
    """Return a sample key, and whether the comparison holds for all keys in its range.

    The sample is a key that fails the comparison or, if all pass, any key in the
    range. An empty range has no sample and is treated like a missing key.
    """
    position, hi = bounds(compare.key, compare.range_end) or (None, None)
    last = None
    while position is not None:
        rows, position = view.page(position, hi)
        if not _holds_for(compare, rows):
            failing = next(row for row in rows if not holds_for_key(compare, row))
            return decode_key(failing), False
        last = rows[-1] if rows else last
        if position is not None or len(rows) >= YIELD_AFTER_ROWS:
            yield
    return (decode_key(last), True) if last else (b"", holds_for_key(compare, None))


def _holds_for(compare: ComparePlan, rows: Iterable[bytes]) -> bool:
    """Like ``holds_for_key``, for many rows."""
    result = _RESULTS.get(compare.result)
    name = COMPARED_FIELDS.get(compare.target)
    if result is None or name is None:
        return all(holds_for_key(compare, row) for row in rows)
    values = map(attrgetter(name), map(decode_kv, rows))
    return all(map(result, values, repeat(compare.operand)))
