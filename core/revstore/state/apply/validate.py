"""Stateless validation of key-value requests.

Invariants:

1. All functions are pure, and raise the same ApiError as etcd.
2. A transaction's operations are checked like standalone requests, at every depth.
3. A branch may put a key only once, and may not put a key in a range that it deletes,
   nested branches included. The two branches of one transaction may have keys in
   common. Both count toward the enclosing branch.
4. Deviation from etcd: an open-ended delete (range_end ``00``) conflicts with any put
   in its range. etcd's interval tree treats it as an empty range, which allows a key to
   be put and deleted in the same revision.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable

from revstore import errors
from revstore.common.steps import Steps, finish
from revstore.proto import rpc_pb2

_ORDERS = frozenset(rpc_pb2.RangeRequest.SortOrder.values())
_TARGETS = frozenset(rpc_pb2.RangeRequest.SortTarget.values())

Span = tuple[bytes, bytes]
"""A delete's key and range_end."""


def check_range_request(request: rpc_pb2.RangeRequest) -> None:
    """Check a Range.

    Raises:
        ApiError: EMPTY_KEY or INVALID_SORT_OPTION.
    """
    if not request.key:
        raise errors.EMPTY_KEY.fresh()
    if request.sort_order not in _ORDERS or request.sort_target not in _TARGETS:
        raise errors.INVALID_SORT_OPTION.fresh()


def check_put_request(request: rpc_pb2.PutRequest) -> None:
    """Check a Put.

    Raises:
        ApiError: EMPTY_KEY, VALUE_PROVIDED or LEASE_PROVIDED.
    """
    if not request.key:
        raise errors.EMPTY_KEY.fresh()
    if request.ignore_value and request.value:
        raise errors.VALUE_PROVIDED.fresh()
    if request.ignore_lease and request.lease:
        raise errors.LEASE_PROVIDED.fresh()


def check_delete_request(request: rpc_pb2.DeleteRangeRequest) -> None:
    """Check a DeleteRange.

    Raises:
        ApiError: EMPTY_KEY.
    """
    if not request.key:
        raise errors.EMPTY_KEY.fresh()


def check_txn_request(request: rpc_pb2.TxnRequest, max_ops: int) -> None:
    """Check a transaction and everything nested in it.

    Raises:
        ApiError: TOO_MANY_OPS, EMPTY_KEY, KEY_NOT_FOUND (an empty operation),
            DUPLICATE_KEY, or any error from validating its operations.
    """
    for _ in check_txn_in_steps(request, max_ops):
        pass


def check_txn_in_steps(request: rpc_pb2.TxnRequest, max_ops: int) -> Steps[None]:
    """Like ``check_txn_request``, with a step for each nested transaction."""
    yield from _check_shape(request, max_ops)
    for branch in (request.success, request.failure):
        # A single put or delete cannot conflict.
        if len(branch) > 1 or (branch and branch[0].HasField("request_txn")):
            yield from _changes(branch)


def changes_keys_once(request: rpc_pb2.TxnRequest) -> bool:
    """Return whether invariant 3 holds; transactions logged by etcd may violate it."""
    try:
        finish(_txn_changes(request))
    except errors.ApiError:
        return False
    return True


def _check_shape(request: rpc_pb2.TxnRequest, max_ops: int) -> Steps[None]:
    ops = max(len(request.compare), len(request.success), len(request.failure))
    if ops > max_ops:
        raise errors.TOO_MANY_OPS.fresh()
    for compare in request.compare:
        if not compare.key:
            raise errors.EMPTY_KEY.fresh()
    for branch in (request.success, request.failure):
        for op in branch:
            kind = op.WhichOneof("request")
            if kind == "request_put":
                check_put_request(op.request_put)
            elif kind == "request_range":
                check_range_request(op.request_range)
            elif kind == "request_delete_range":
                check_delete_request(op.request_delete_range)
            elif kind == "request_txn":
                yield
                yield from _check_shape(op.request_txn, max_ops - ops)
            else:
                raise errors.KEY_NOT_FOUND.fresh()


def _changes(
    branch: Iterable[rpc_pb2.RequestOp],
) -> Steps[tuple[set[bytes], list[Span]]]:
    """Check a branch; return the keys that it puts and the ranges that it deletes."""
    puts: set[bytes] = set()
    deletes: list[Span] = []
    nested: list[rpc_pb2.TxnRequest] = []
    for op in branch:
        kind = op.WhichOneof("request")
        if kind == "request_put":
            key = op.request_put.key
            if key in puts:
                raise errors.DUPLICATE_KEY.fresh()
            puts.add(key)
        elif kind == "request_delete_range":
            delete = op.request_delete_range
            deletes.append((delete.key, delete.range_end))
        elif kind == "request_txn":
            nested.append(op.request_txn)
    _check_covered(puts, deletes)
    for txn in nested:
        yield
        inner_puts, inner_deletes = yield from _txn_changes(txn)
        if not puts.isdisjoint(inner_puts):
            raise errors.DUPLICATE_KEY.fresh()
        _check_covered(inner_puts, deletes)
        _check_covered(puts, inner_deletes)
        puts |= inner_puts
        deletes += inner_deletes
    return puts, deletes


def _txn_changes(txn: rpc_pb2.TxnRequest) -> Steps[tuple[set[bytes], list[Span]]]:
    """Return the changes from both branches, even though only one will run."""
    puts, deletes = yield from _changes(txn.success)
    other_puts, other_deletes = yield from _changes(txn.failure)
    return puts | other_puts, deletes + other_deletes


def _check_covered(puts: set[bytes], deletes: list[Span]) -> None:
    if not puts or not deletes:
        return
    ordered = sorted(puts)
    for key, end in deletes:
        if not end:
            covered = key in puts
        else:
            first = bisect_left(ordered, key)
            covered = first < len(ordered) and (end == b"\x00" or ordered[first] < end)
        if covered:
            raise errors.DUPLICATE_KEY.fresh()
