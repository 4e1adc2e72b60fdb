"""Stateless validation of key-value requests.

A write that ``decode_kernel`` accepts skips these checks, so the kernel must decline
whatever they reject.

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
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any

from revstore import errors
from revstore.common.steps import Steps, finish
from revstore.proto.rpc_pb2 import DeleteRangeRequest, RangeRequest, TxnRequest
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.plans import (
    AnyTxn,
    Op,
    PutPlan,
    TxnPlan,
    make_query,
    plan_txn,
)

_ORDERS = frozenset(RangeRequest.SortOrder.values())
_TARGETS = frozenset(RangeRequest.SortTarget.values())
_get_key = attrgetter("key")

Span = tuple[bytes, bytes]
"""A delete's key and range_end."""
Changes = tuple[set[bytes], list[Span]]
"""The keys that are put and the ranges that are deleted."""


def check_range_request(request: RangeRequest) -> None:
    """Check a Range.

    Raises:
        ApiError: EMPTY_KEY or INVALID_SORT_OPTION.
    """
    check_query(make_query(request))


def check_query(query: RangeQuery) -> None:
    """Like ``check_range_request``, for its plan.

    Kernel: ``decode_kernel.decode_get`` (tests/system/kernels/compare_writes.py).
    """
    if not query.key:
        raise errors.EMPTY_KEY.fresh()
    if query.order not in _ORDERS or query.target not in _TARGETS:
        raise errors.INVALID_SORT_OPTION.fresh()


def check_put_request(request: PutPlan) -> None:
    """Check a Put.

    Kernel: ``decode_kernel.decode_put`` (tests/system/kernels/compare_writes.py).

    Raises:
        ApiError: EMPTY_KEY, VALUE_PROVIDED or LEASE_PROVIDED.
    """
    if not request.key:
        raise errors.EMPTY_KEY.fresh()
    if request.ignore_value and request.value:
        raise errors.VALUE_PROVIDED.fresh()
    if request.ignore_lease and request.lease:
        raise errors.LEASE_PROVIDED.fresh()


def check_delete_request(request: DeleteRangeRequest) -> None:
    """Check a DeleteRange.

    Kernel: ``decode_kernel.decode_delete`` (tests/system/kernels/compare_writes.py).

    Raises:
        ApiError: EMPTY_KEY.
    """
    if not request.key:
        raise errors.EMPTY_KEY.fresh()


def check_txn_request(request: AnyTxn, max_ops: int) -> Steps[None] | None:
    """Check a transaction. If it is nested, return steps that check it instead.

    Kernel: ``decode_kernel.decode_txn`` (tests/system/kernels/compare_writes.py).

    Raises:
        ApiError: TOO_MANY_OPS, EMPTY_KEY, KEY_NOT_FOUND (an empty operation),
            DUPLICATE_KEY, or any error from validating its operations.
    """
    plan = plan_txn(request, max_ops)
    if plan.is_nested:
        return _check_tree(plan, max_ops)
    _check_compares(plan)
    for op in (*plan.success, *plan.failure):
        _CHECKS[type(op)](op)
    if plan.width > 1:
        for branch in (plan.success, plan.failure):
            # Operations on different single keys cannot conflict.
            keys = set(map(_get_key, branch))
            if plan.has_ranges or len(keys) < len(branch):
                _own_changes(branch)
    return None


def changes_keys_once(request: AnyTxn) -> bool:
    """Return whether invariant 3 holds; transactions logged by etcd may violate it."""
    try:
        finish(_txn_changes(request))
    except errors.ApiError:
        return False
    return True


def _reject_empty_op(op: None) -> None:
    raise errors.KEY_NOT_FOUND.fresh()


_CHECKS: dict[type, Callable[[Any], None]] = {
    PutPlan: check_put_request,
    RangeQuery: check_query,
    DeleteRangeRequest: check_delete_request,
    type(None): _reject_empty_op,
}


def _check_compares(plan: TxnPlan) -> None:
    """Check that each comparison has a key.

    Kernel: ``decode_kernel.decode_compare`` (tests/system/kernels/compare_writes.py).
    """
    for compare in plan.compares:
        if not compare.key:
            raise errors.EMPTY_KEY.fresh()


def _check_tree(plan: TxnPlan, max_ops: int) -> Steps[None]:
    yield from _check_shape(plan, max_ops)
    yield from _txn_changes(plan)


def _check_shape(request: AnyTxn, max_ops: int) -> Steps[None]:
    plan = plan_txn(request, max_ops)
    _check_compares(plan)
    for op in (*plan.success, *plan.failure):
        if type(op) is TxnRequest:
            yield
            yield from _check_shape(op, max_ops - plan.width)
        else:
            _CHECKS[type(op)](op)


def _own_changes(branch: Sequence[Op]) -> Changes:
    """Check a branch without its nested transactions.

    Kernel: ``decode_kernel.decode_branch`` (tests/system/kernels/compare_writes.py).
    """
    keys = [op.key for op in branch if type(op) is PutPlan]
    puts = set(keys)
    if len(puts) != len(keys):
        raise errors.DUPLICATE_KEY.fresh()
    deletes = [(o.key, o.range_end) for o in branch if type(o) is DeleteRangeRequest]
    _check_covered(puts, deletes)
    return puts, deletes


def _changes(branch: Sequence[Op]) -> Steps[Changes]:
    puts, deletes = _own_changes(branch)
    for txn in [op for op in branch if type(op) is TxnRequest]:
        yield
        inner_puts, inner_deletes = yield from _txn_changes(txn)
        if not puts.isdisjoint(inner_puts):
            raise errors.DUPLICATE_KEY.fresh()
        _check_covered(inner_puts, deletes)
        _check_covered(puts, inner_deletes)
        puts |= inner_puts
        deletes += inner_deletes
    return puts, deletes


def _txn_changes(txn: AnyTxn) -> Steps[Changes]:
    """Return the changes from both branches, even though only one will run."""
    plan = plan_txn(txn)
    puts, deletes = yield from _changes(plan.success)
    other_puts, other_deletes = yield from _changes(plan.failure)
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
