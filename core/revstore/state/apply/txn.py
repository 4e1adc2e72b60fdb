"""Applies transactions to the store.

Invariants:

1. First all comparisons of the whole tree are evaluated on the state before the
   transaction. Then the operations that will run are checked, puts before ranges. Then
   they run. So an error leaves no changes, and all members get the same result.
2. Ranges see the earlier writes of the transaction, unless they request a revision.
3. Inner headers have only a revision: the previous one until the transaction has
   changed something. The header of a nested transaction is present but empty.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from itertools import repeat
from operator import attrgetter, eq, gt, lt, ne
from typing import Any

from revstore.common.steps import Steps
from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.proto.varint import varint
from revstore.state.apply.kv import (
    check_txn_put,
    delete_range,
    is_single,
    put,
    query_of,
    single_body,
)
from revstore.state.apply.responses import (
    Applied,
    Parts,
    deferred_field,
    field,
    result_of,
)
from revstore.state.apply.validate import changes_keys_once
from revstore.state.mvcc.query import bounds, totals_body
from revstore.state.mvcc.ranges import read_range
from revstore.state.mvcc.records import decode_kv, messages_field
from revstore.state.mvcc.store import Store
from revstore.state.mvcc.view import ReadTxn, View
from revstore.state.mvcc.write import Put, WriteTxn
from revstore.types import ApplyResult

Txn = ReadTxn | WriteTxn

ROWS_MANY = 64
"""Number of rows after which a range ends a step; there may be a hundred ranges."""
STEP_OPS, STEP_TXNS = 130, 8
"""Number of operations, or of nested transactions, after which a step ends."""

_SUCCEEDED = b"\x10\x01"
_EMPTY_HEADER = b"\x0a\x00"

_Compare = rpc_pb2.Compare
_TARGETS = {
    _Compare.VERSION: "version",
    _Compare.CREATE: "create_revision",
    _Compare.MOD: "mod_revision",
    _Compare.VALUE: "value",
    _Compare.LEASE: "lease",
}
"""Name of the compared field, which is the same in KeyValue and in Compare."""
_RESULTS: dict[int, Callable[[Any, Any], bool]] = {
    _Compare.EQUAL: eq,
    _Compare.GREATER: gt,
    _Compare.LESS: lt,
    _Compare.NOT_EQUAL: ne,
}


def apply_txn(
    store: Store, request: rpc_pb2.TxnRequest
) -> ApplyResult | Steps[Applied]:
    """Execute a transaction: at once if it only puts keys, otherwise in steps.

    Raises:
        ApiError: LEASE_NOT_FOUND, KEY_NOT_FOUND, COMPACTED or FUTURE_REV, before the
            first change; DUPLICATE_KEY if the request was not validated, with all
            changes undone.
        StorageError: the engine failed.
    """
    txn = store.begin()
    if not request.compare:
        result = _put_all(txn, request)
        if result is not None:
            return result
    return _apply(store, txn, request)


def _apply(store: Store, txn: WriteTxn, request: rpc_pb2.TxnRequest) -> Steps[Applied]:
    path: list[bool] = []
    puts: list[rpc_pb2.PutRequest] = []
    ranges: list[rpc_pb2.RangeRequest] = []
    yield from _plan(txn, request, path, puts, ranges)
    for count, put_request in enumerate(puts, 1):
        check_txn_put(store, txn, put_request)
        if not count % STEP_OPS:
            yield
    for range_request in ranges:
        txn.check_revision(range_request.revision)
    try:
        parts = yield from _Execution(txn, request, iter(path)).run(request)
    except ApiError:
        txn.abort()
        raise
    return result_of(store, txn.commit(), parts)


def read_txn(txn: ReadTxn, request: rpc_pb2.TxnRequest) -> Steps[list[bytes]]:
    """Execute a read-only transaction; return the response in parts.

    Raises:
        ApiError: COMPACTED or FUTURE_REV.
        StorageError: the engine failed.
    """
    taken = yield from _all_hold(txn, request.compare)
    ops = request.success if taken else request.failure
    for op in ops:
        txn.check_revision(op.request_range.revision)
    parts = [_SUCCEEDED] if taken else []
    for op in ops:
        parts += field(3, (yield from _range(txn.view, txn.head, op.request_range)))
    return parts


def reads_single_keys(request: rpc_pb2.TxnRequest) -> bool:
    """Return whether a read-only transaction always takes a single step."""
    return not any(compare.range_end for compare in request.compare) and not any(
        op.request_range.range_end for op in _ops(request)
    )


def is_read_only(request: rpc_pb2.TxnRequest) -> bool:
    """Return whether all operations are ranges; a nested transaction is a write."""
    return all(op.HasField("request_range") for op in _ops(request))


def is_serializable(request: rpc_pb2.TxnRequest) -> bool:
    """Return whether a read-only transaction may be served without a quorum."""
    return all(op.request_range.serializable for op in _ops(request))


def _ops(request: rpc_pb2.TxnRequest) -> Iterator[rpc_pb2.RequestOp]:
    yield from request.success
    yield from request.failure


def _put_all(txn: WriteTxn, request: rpc_pb2.TxnRequest) -> ApplyResult | None:
    """Execute a transaction of plain puts; return None if it has anything else."""
    items: list[Put] = []
    for op in request.success:
        if not op.HasField("request_put"):
            return None
        plain = op.request_put
        if plain.lease or plain.prev_kv or plain.ignore_value or plain.ignore_lease:
            return None
        items.append((plain.key, plain.value, 0))
    return _put_items(txn, items) if items else None


def apply_puts(store: Store, items: list[Put]) -> ApplyResult:
    """Execute a transaction that only puts keys, with the result of ``apply_txn``.

    Raises:
        ApiError: DUPLICATE_KEY if the request was not validated, with all changes
            undone.
        StorageError: the engine failed.
    """
    txn = store.begin()
    if items:
        return _put_items(txn, items)
    return ApplyResult(txn.commit(), _SUCCEEDED)


def _put_items(txn: WriteTxn, items: list[Put]) -> ApplyResult:
    try:
        txn.put_all(items)
    except ApiError:
        txn.abort()
        raise
    response = _response(2, _header(txn.revision))
    each = messages_field(3, [response])
    return ApplyResult(txn.commit(), _SUCCEEDED + each * len(items))


def _plan(
    txn: Txn,
    request: rpc_pb2.TxnRequest,
    path: list[bool],
    puts: list[rpc_pb2.PutRequest],
    ranges: list[rpc_pb2.RangeRequest],
) -> Steps[None]:
    """Collect the branch that each transaction takes, depth first, and the puts and
    ranges that will run."""
    taken = yield from _all_hold(txn, request.compare)
    path.append(taken)
    if not len(path) % STEP_TXNS:
        yield
    for op in request.success if taken else request.failure:
        kind = op.WhichOneof("request")
        if kind == "request_put":
            puts.append(op.request_put)
        elif kind == "request_range":
            ranges.append(op.request_range)
        elif kind == "request_txn":
            yield from _plan(txn, op.request_txn, path, puts, ranges)


def _all_hold(txn: Txn, compares: Iterable[rpc_pb2.Compare]) -> Steps[bool]:
    for compare in compares:
        if not compare.range_end:
            row = txn.get(compare.key)
            holds = _is_so(compare, [row]) if row else _is_so_if_absent(compare)
        else:
            holds = yield from _holds_in_range(txn, compare)
        if not holds:
            return False
    return True


def _holds_in_range(txn: Txn, compare: rpc_pb2.Compare) -> Steps[bool]:
    """Return whether the comparison holds for all keys in a range.

    If the range is empty, it is evaluated for an absent key.
    """
    span = bounds(compare.key, compare.range_end)
    position, hi = span or (None, None)
    empty = True
    while position is not None:
        rows, position = txn.view.page(position, hi)
        if not _is_so(compare, rows):
            return False
        empty = empty and not rows
        if position is not None or len(rows) >= ROWS_MANY:
            yield
    return not empty or _is_so_if_absent(compare)


def _is_so(compare: rpc_pb2.Compare, rows: Iterable[bytes]) -> bool:
    """Return whether the comparison holds for these rows.

    As in etcd, an unknown operator always holds.
    """
    result = _RESULTS.get(compare.result)
    if result is None:
        return True
    name = _TARGETS.get(compare.target)
    if name is None:
        return result(0, 0)
    found = map(attrgetter(name), map(decode_kv, rows))
    return all(map(result, found, repeat(getattr(compare, name))))


def _is_so_if_absent(compare: rpc_pb2.Compare) -> bool:
    """Return whether it holds for an absent key: no value, and all numbers are 0."""
    if compare.target == _Compare.VALUE:
        return False
    return _is_so(compare, [b""])


class _Execution:
    """Executes the operations of a write transaction."""

    def __init__(
        self, txn: WriteTxn, request: rpc_pb2.TxnRequest, path: Iterator[bool]
    ) -> None:
        self._txn, self._request, self._path = txn, request, path
        self._ops = 0
        self._defers = False
        """True after the first long range."""

    @cached_property
    def _may_hide(self) -> bool:
        return changes_keys_once(self._request)

    def run(self, request: rpc_pb2.TxnRequest) -> Steps[Parts]:
        """Execute one branch; return the response without its header."""
        txn, taken = self._txn, next(self._path)
        parts: Parts = [_SUCCEEDED] if taken else []
        for op in request.success if taken else request.failure:
            kind = op.WhichOneof("request")
            if kind == "request_range":
                parts += deferred_field(3, (yield from self._range(op.request_range)))
            elif kind == "request_txn":
                inner = yield from self.run(op.request_txn)
                parts += deferred_field(3, deferred_field(4, [_EMPTY_HEADER, *inner]))
            elif kind == "request_delete_range":
                delete = op.request_delete_range
                may_hide = bool(delete.range_end) and self._may_hide
                body = yield from delete_range(txn, delete, may_hide=may_hide)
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
        if not self._defers or not request.range_end:
            try:
                next(_range(txn.view, txn.head, request))
            except StopIteration as end:
                return [*end.value]
        self._defers = True
        if view := txn.maybe_freeze():
            return [_range(view, txn.head, request)]
        return [*(yield from _range(txn.view, txn.head, request))]


def _range(view: View, head: int, request: rpc_pb2.RangeRequest) -> Steps[list[bytes]]:
    """Execute a range whose revision was checked; return its ResponseOp in parts."""
    if request.revision > 0:
        view = view.back_to(request.revision)
    parts = [_header(head)]
    if is_single(request):
        return field(1, [*parts, single_body(view.get(request.key))])
    totals = yield from read_range(
        view, query_of(request), lambda rows: parts.append(messages_field(2, rows))
    )
    parts.append(totals_body(*totals))
    if totals.keys >= ROWS_MANY:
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
