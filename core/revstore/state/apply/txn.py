"""Applies transactions to the store.

Invariants:

1. There are three phases: evaluate all comparisons, including nested ones, against the
   state before the transaction; check the selected operations, puts before ranges; and
   run them. An error therefore leaves nothing changed, and all members get the same
   result.
2. Ranges see the transaction's earlier writes, unless they request a revision.
3. Inner headers contain only a revision, which advances with the transaction's first
   change. A nested transaction's header is present but empty.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from functools import cached_property

from revstore.common.steps import Steps
from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.proto.varint import varint
from revstore.state.apply.comparisons import YIELD_AFTER_ROWS, Prescans, all_hold
from revstore.state.apply.deferred_responses import (
    Applied,
    Parts,
    deferred_field,
    field,
    make_result,
)
from revstore.state.apply.kv import (
    check_txn_put,
    delete_range,
    is_single_key_read,
    make_query,
    put,
    single_key_body,
)
from revstore.state.apply.put_fast_path import put_response
from revstore.state.apply.validate import changes_keys_once
from revstore.state.mvcc.query import totals_body
from revstore.state.mvcc.ranges import read_range
from revstore.state.mvcc.records import messages_field
from revstore.state.mvcc.store import Store
from revstore.state.mvcc.view import ReadTxn, View
from revstore.state.mvcc.write import Put, WriteTxn
from revstore.types import ApplyResult

STEP_OPS, STEP_TXNS = 130, 8
"""Maximum number of operations and nested transactions per step."""

_SUCCEEDED = b"\x10\x01"
_EMPTY_HEADER = b"\x0a\x00"


def apply_txn(
    store: Store, request: rpc_pb2.TxnRequest, prescans: Prescans | None = None
) -> ApplyResult | Steps[Applied]:
    """Execute a transaction: immediately if it has only puts, otherwise in steps.

    Raises:
        ApiError: LEASE_NOT_FOUND, KEY_NOT_FOUND, COMPACTED or FUTURE_REV, before the
            first change; DUPLICATE_KEY if the request was not validated, with all
            changes undone.
        StorageError: the backend failed.
    """
    if not request.compare and (items := _plain_puts(request.success)):
        return apply_puts(store, items)
    return _Execution(store.begin(), request, prescans).apply(store)


def read_txn(txn: ReadTxn, request: rpc_pb2.TxnRequest) -> Steps[list[bytes]]:
    """Execute a read-only transaction; return the response in parts.

    Raises:
        ApiError: COMPACTED or FUTURE_REV.
        StorageError: the backend failed.
    """
    succeeded = yield from all_hold(txn.view, request.compare)
    ops = request.success if succeeded else request.failure
    for op in ops:
        txn.check_revision(op.request_range.revision)
    parts = [_SUCCEEDED] if succeeded else []
    for op in ops:
        parts += field(3, (yield from _range(txn.view, txn.head, op.request_range)))
    return parts


def reads_single_keys(request: rpc_pb2.TxnRequest) -> bool:
    """Return whether a read-only transaction always takes a single step."""
    return not any(compare.range_end for compare in request.compare) and not any(
        op.request_range.range_end for op in _ops(request)
    )


def is_nested(request: rpc_pb2.TxnRequest) -> bool:
    """Return whether a transaction contains another one."""
    return any(op.HasField("request_txn") for op in _ops(request))


def is_read_only(request: rpc_pb2.TxnRequest) -> bool:
    """Return whether all operations are ranges; nested transactions count as writes."""
    return all(op.HasField("request_range") for op in _ops(request))


def is_serializable(request: rpc_pb2.TxnRequest) -> bool:
    """Return whether a read-only transaction may be served without a quorum."""
    return all(op.request_range.serializable for op in _ops(request))


def _ops(request: rpc_pb2.TxnRequest) -> Iterator[rpc_pb2.RequestOp]:
    yield from request.success
    yield from request.failure


def _plain_puts(ops: Iterable[rpc_pb2.RequestOp]) -> list[Put]:
    """Return a branch's puts, or an empty list unless all operations are plain puts."""
    items: list[Put] = []
    for op in ops:
        if not op.HasField("request_put"):
            return []
        plain = op.request_put
        if plain.lease or plain.prev_kv or plain.ignore_value or plain.ignore_lease:
            return []
        items.append((plain.key, plain.value, 0))
    return items


def apply_puts(store: Store, items: list[Put]) -> ApplyResult:
    """Fast path of ``apply_txn`` for a transaction that has only puts.

    Raises:
        ApiError: DUPLICATE_KEY if the request was not validated, with all changes
            undone.
        StorageError: the backend failed.
    """
    txn = store.begin()
    try:
        responses = _put_all(txn, items)
    except ApiError:
        txn.abort()
        raise
    return ApplyResult(txn.commit(), _SUCCEEDED + responses)


def _put_all(txn: WriteTxn, items: list[Put]) -> bytes:
    """Execute plain puts; return the encoded ``responses`` field."""
    txn.put_all(items)
    return put_response(txn.revision) * len(items)


class _Execution:
    """The state of a write transaction while it is being applied."""

    def __init__(
        self, txn: WriteTxn, request: rpc_pb2.TxnRequest, prescans: Prescans | None
    ) -> None:
        self._txn, self._request, self._prescans = txn, request, prescans
        self._branches: deque[tuple[bool, list[Put]]] = deque()
        """Each transaction's branch and its ``_plain_puts``, depth first."""
        self._puts_to_check: list[rpc_pb2.PutRequest] = []
        self._revisions_to_check: list[int] = []
        self._ops = 0
        self._deferring = False
        """True once a range read has needed more than one step."""

    @cached_property
    def _can_use_tombstone(self) -> bool:
        return changes_keys_once(self._request)

    def apply(self, store: Store) -> Steps[Applied]:
        """Compare, check and execute (invariant 1)."""
        txn = self._txn
        yield from self._plan(self._request)
        for count, request in enumerate(self._puts_to_check, 1):
            check_txn_put(store, txn, request)
            if not count % STEP_OPS:
                yield
        for revision in self._revisions_to_check:
            txn.check_revision(revision)
        try:
            parts = yield from self._run(self._request)
        except ApiError:
            txn.abort()
            raise
        return make_result(store, txn.commit(), parts)

    def _plan(self, request: rpc_pb2.TxnRequest) -> Steps[None]:
        succeeded = yield from all_hold(self._txn.view, request.compare, self._prescans)
        ops = request.success if succeeded else request.failure
        items = _plain_puts(ops)
        self._branches.append((succeeded, items))
        if not len(self._branches) % STEP_TXNS:
            yield
        if items:
            return  # Plain puts cannot fail.
        for op in ops:
            kind = op.WhichOneof("request")
            if kind == "request_put":
                self._puts_to_check.append(op.request_put)
            elif kind == "request_range":
                self._revisions_to_check.append(op.request_range.revision)
            elif kind == "request_txn":
                yield from self._plan(op.request_txn)

    def _run(self, request: rpc_pb2.TxnRequest) -> Steps[Parts]:
        """Execute one branch; return the response without its header."""
        txn, (succeeded, items) = self._txn, self._branches.popleft()
        parts: Parts = [_SUCCEEDED] if succeeded else []
        if items:
            return [*parts, _put_all(txn, items)]
        for op in request.success if succeeded else request.failure:
            kind = op.WhichOneof("request")
            if kind == "request_range":
                parts += deferred_field(3, (yield from self._range(op.request_range)))
            elif kind == "request_txn":
                inner = yield from self._run(op.request_txn)
                parts += deferred_field(3, deferred_field(4, [_EMPTY_HEADER, *inner]))
            elif kind == "request_delete_range":
                delete = op.request_delete_range
                allow_tombstone = bool(delete.range_end) and self._can_use_tombstone
                body = yield from delete_range(
                    txn, delete, allow_tombstone=allow_tombstone
                )
                body.insert(0, _header(txn.head))
                parts += deferred_field(3, deferred_field(3, body))
            else:
                parts += field(3, [_put(txn, op.request_put) if kind else b""])
            self._ops += 1
            if txn.pause_due() or not self._ops % STEP_OPS:
                yield
        return parts

    def _range(self, request: rpc_pb2.RangeRequest) -> Steps[Parts]:
        """Read a range now if that takes a single step, otherwise after the commit."""
        txn = self._txn
        if not self._deferring or not request.range_end:
            try:
                next(_range(txn.view, txn.head, request))
            except StopIteration as end:
                return [*end.value]
        self._deferring = True
        if view := txn.maybe_freeze():
            return [_range(view, txn.head, request)]
        return [*(yield from _range(txn.view, txn.head, request))]


def _range(view: View, head: int, request: rpc_pb2.RangeRequest) -> Steps[list[bytes]]:
    """Execute a range at a validated revision; return its ResponseOp in parts."""
    if request.revision > 0:
        view = view.at_revision(request.revision)
    parts = [_header(head)]
    if is_single_key_read(request):
        return field(1, [*parts, single_key_body(view.get(request.key))])
    totals = yield from read_range(
        view, make_query(request), lambda rows: parts.append(messages_field(2, rows))
    )
    parts.append(totals_body(*totals))
    if totals.keys >= YIELD_AFTER_ROWS:
        yield
    return field(1, parts)


def _put(txn: WriteTxn, request: rpc_pb2.PutRequest) -> bytes:
    """Execute a put; return its ResponseOp."""
    prev = put(txn, request)
    body = _header(txn.revision)
    if prev is not None and request.prev_kv:
        body += messages_field(2, [prev])
    return _response(2, body)


def _header(revision: int) -> bytes:
    """Encode a header field that has only a revision."""
    number = b"\x18" + varint(revision)
    return b"\x0a" + varint(len(number)) + number


def _response(number: int, body: bytes) -> bytes:
    """Encode a ResponseOp."""
    return messages_field(number, [body])
