"""Applies transactions to the store.

Invariants:

1. There are three phases: evaluate all comparisons, including nested ones, against the
   state before the transaction; check the selected operations in order; and run them.
   An error therefore leaves nothing changed, and all members get the same result.
2. Ranges see the transaction's earlier writes, unless they request a revision.
3. Inner headers contain only a revision, which advances with the transaction's first
   change. A nested transaction's header is present but empty.
4. A small transaction (``plans.is_small``) runs at once, and any other in steps. Both
   use the same functions to check and run an operation on a single key.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from functools import cache

from revstore.common.steps import Steps
from revstore.errors import ApiError
from revstore.proto import tags
from revstore.proto.rpc_pb2 import (
    DeleteRangeRequest,
    TxnRequest,
    TxnResponse,
)
from revstore.proto.tags import TXN_RESPONSES, wrap
from revstore.proto.varint import varint
from revstore.types import ApplyResult
from revstore_member.state.apply.comparisons import (
    YIELD_AFTER_ROWS,
    Prescans,
    all_hold,
    holds_for_key,
)
from revstore_member.state.apply.deferred_responses import (
    Applied,
    Parts,
    deferred_field,
    field,
    make_result,
)
from revstore_member.state.apply.kv import (
    check_put,
    delete_key,
    delete_range,
    key_body,
    put,
)
from revstore_member.state.apply.validate import changes_keys_once
from revstore_member.state.mvcc.reads.query import RangeQuery, totals_body
from revstore_member.state.mvcc.reads.ranges import RowCallback, read_range
from revstore_member.state.mvcc.reads.view import ReadTxn, View
from revstore_member.state.mvcc.rows.records import messages_field
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.writes.write import WriteTxn
from revstore_member.state.plans import (
    STEP_OPS,
    AnyTxn,
    Op,
    PutPlan,
    TxnPlan,
    is_small,
    plan_txn,
)

STEP_TXNS = 8
"""Maximum number of nested transactions per step."""

_SUCCEEDED = TxnResponse(succeeded=True).SerializeToString()
_EMPTY_HEADER = TxnResponse(header={}).SerializeToString()


def apply_txn(
    store: Store, request: AnyTxn, prescans: Prescans | None = None
) -> ApplyResult | Steps[Applied]:
    """Execute a transaction.

    Kernel: ``apply_kernel.Writes.apply_txn`` (tests/system/kernels/compare_writes.py).

    Raises:
        ApiError: LEASE_NOT_FOUND, KEY_NOT_FOUND, COMPACTED or FUTURE_REV, before the
            first change; DUPLICATE_KEY if the request was not validated, with all
            changes undone.
        StorageError: the backend failed.
    """
    plan = plan_txn(request)
    txn = store.begin()
    if not is_small(plan):
        return _Execution(txn, plan, prescans).apply(store)
    ops = plan.success
    body = [_SUCCEEDED]
    for compare in plan.compares:
        if not holds_for_key(compare, txn.get(compare.key)):
            ops = plan.failure
            body = []
            break
    _check_ops(txn, ops)
    try:
        for op in ops:
            body.append(_run_on_key(txn, op))
    except ApiError:
        txn.abort()
        raise
    return ApplyResult(txn.commit(), b"".join(body))


def read_txn(
    txn: ReadTxn, request: AnyTxn, on_rows: RowCallback | None = None
) -> Steps[list[bytes]]:
    """Execute a read-only transaction; return the response in parts.

    ``on_rows`` sees the rows of its ranges as they are read.

    Raises:
        ApiError: COMPACTED or FUTURE_REV.
        StorageError: the backend failed.
    """
    plan = plan_txn(request)
    succeeded = yield from all_hold(txn.view, plan.compares)
    ops = plan.success if succeeded else plan.failure
    _check_revisions(txn, ops)
    parts = [_SUCCEEDED] if succeeded else []
    for op in ops:
        assert type(op) is RangeQuery
        if op.end:
            response = yield from _range(txn.view, txn.head, op, on_rows)
            parts += field(TXN_RESPONSES, response)
        else:
            parts.append(_get(txn.view, txn.head, op))
    return parts


def is_serializable(plan: TxnPlan) -> bool:
    """Return whether a read-only transaction may be served without a quorum."""
    ops = (*plan.success, *plan.failure)
    return all(type(op) is RangeQuery and op.serializable for op in ops)


class _Execution:
    """The state of a large transaction while it is being applied."""

    def __init__(self, txn: WriteTxn, plan: TxnPlan, prescans: Prescans | None) -> None:
        self._txn = txn
        self._plan = plan
        self._prescans = prescans
        self._branches: deque[tuple[bool, Sequence[Op]]] = deque()
        """Each transaction's outcome and selected branch, depth first."""
        self._selected: list[Op] = []
        """The operations in those branches, in order of execution."""
        self._ops = 0
        self._deferring = False
        """True once a range read has needed more than one step."""
        self._changes_keys_once: bool | None = None

    @property
    def _can_use_tombstone(self) -> bool:
        # Python 3.11's cached_property has a lock, which a forked child may find held.
        if self._changes_keys_once is None:
            self._changes_keys_once = changes_keys_once(self._plan)
        return self._changes_keys_once

    def apply(self, store: Store) -> Steps[Applied]:
        """Compare, check and execute (invariant 1)."""
        txn = self._txn
        selected = self._selected
        yield from self._select(self._plan)
        for first in range(0, len(selected), STEP_OPS):
            if first:
                yield
            _check_ops(txn, selected[first : first + STEP_OPS])
        try:
            parts = yield from self._run()
        except ApiError:
            txn.abort()
            raise
        return make_result(store, txn.commit(), parts)

    def _select(self, plan: TxnPlan) -> Steps[None]:
        succeeded = yield from all_hold(self._txn.view, plan.compares, self._prescans)
        ops = plan.success if succeeded else plan.failure
        self._branches.append((succeeded, ops))
        if not len(self._branches) % STEP_TXNS:
            yield
        for op in ops:
            if type(op) is TxnRequest:
                yield from self._select(plan_txn(op))
            else:
                self._selected.append(op)

    def _run(self) -> Steps[Parts]:
        """Execute the next branch; return the response without its header."""
        txn = self._txn
        succeeded, ops = self._branches.popleft()
        parts: Parts = [_SUCCEEDED] if succeeded else []
        for op in ops:
            if type(op) is RangeQuery and op.end:
                parts += deferred_field(TXN_RESPONSES, (yield from self._range(op)))
            elif type(op) is TxnRequest:
                body = [_EMPTY_HEADER, *(yield from self._run())]
                parts += deferred_field(
                    TXN_RESPONSES, deferred_field(tags.OP_TXN, body)
                )
            elif type(op) is DeleteRangeRequest and op.range_end:
                allowed = self._can_use_tombstone
                body = yield from delete_range(txn, op, allow_tombstone=allowed)
                body.insert(0, _header(txn.head))
                parts += deferred_field(
                    TXN_RESPONSES, deferred_field(tags.OP_DELETE, body)
                )
            else:
                parts.append(_run_on_key(txn, op))
            self._ops += 1
            if txn.pause_due() or not self._ops % STEP_OPS:
                yield
        return parts

    def _range(self, query: RangeQuery) -> Steps[Parts]:
        """Read a range now if that takes a single step, otherwise after the commit."""
        txn = self._txn
        if not self._deferring:
            try:
                next(_range(txn.view, txn.head, query))
            except StopIteration as end:
                return [*end.value]
        self._deferring = True
        if view := txn.maybe_freeze():
            return [_range(view, txn.head, query)]
        return [*(yield from _range(txn.view, txn.head, query))]


def _range(
    view: View, head: int, query: RangeQuery, on_rows: RowCallback | None = None
) -> Steps[list[bytes]]:
    """Execute a range at a validated revision; return its ResponseOp in parts."""
    if query.revision > 0:
        view = view.at_revision(query.revision)
    parts = [_header(head)]

    def emit(rows: list[bytes]) -> None:
        parts.append(messages_field(2, rows))
        if on_rows is not None:
            on_rows(rows)

    totals = yield from read_range(view, query, emit)
    parts.append(totals_body(*totals))
    if totals.keys >= YIELD_AFTER_ROWS:
        yield
    return field(tags.OP_RANGE, parts)


def _check_ops(txn: WriteTxn, ops: Sequence[Op]) -> None:
    """Raise what these operations would, before any of them runs (invariant 1).

    Kernel: ``apply_kernel.Writes.check`` (tests/system/kernels/compare_writes.py).
    """
    for op in ops:
        if type(op) is PutPlan:
            check_put(txn, op)
        elif type(op) is RangeQuery:
            txn.check_revision(op.revision)


def _check_revisions(txn: ReadTxn, ops: Sequence[Op]) -> None:
    for op in ops:
        if type(op) is RangeQuery and op.revision:
            txn.check_revision(op.revision)


def _run_on_key(txn: WriteTxn, op: Op) -> bytes:
    """Execute an operation on a single key; return its element of ``responses``.

    Kernel: ``apply_kernel.Writes.run`` (tests/system/kernels/compare_writes.py).
    """
    if type(op) is PutPlan:
        prev = put(txn, op)
        if prev is None or not op.prev_kv:
            return _put_prefix(len(txn.main)) + txn.main
        body = _header(txn.revision) + wrap(tags.PUT_PREV_KV, prev)
        return wrap(TXN_RESPONSES, wrap(tags.OP_PUT, body))
    if type(op) is RangeQuery:
        return _get(txn.view, txn.head, op)
    if type(op) is DeleteRangeRequest:
        body = delete_key(txn, op)
        return wrap(TXN_RESPONSES, wrap(tags.OP_DELETE, _header(txn.head) + body))
    return wrap(TXN_RESPONSES, b"")


def _get(view: View, head: int, query: RangeQuery) -> bytes:
    """Read one key at a validated revision; return its element of ``responses``."""
    if query.revision > 0:
        view = view.at_revision(query.revision)
    body = _header(head) + key_body(query, view.get(query.key))
    return wrap(TXN_RESPONSES, wrap(tags.OP_RANGE, body))


@cache
def _put_prefix(size: int) -> bytes:
    """Encode a put's element of ``responses``, up to a revision of ``size`` bytes."""
    header = wrap(tags.HEADER, tags.HEADER_REVISION + bytes(size))
    return wrap(TXN_RESPONSES, wrap(tags.OP_PUT, header))[:-size]


def _header(revision: int) -> bytes:
    """Encode a header field that has only a revision."""
    return wrap(tags.HEADER, tags.HEADER_REVISION + varint(revision))
