"""Plans: writes that are decoded once, for validation, quota, permissions and apply.

Invariants:

1. A plan is made from a message that protobuf has parsed, or by a kernel that accepts
   less than protobuf does. All members and releases therefore accept the same requests.
2. A plan covers one level of a transaction. A nested transaction stays a message until
   it is visited, so that a large tree can be decoded in steps.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from sys import maxsize
from typing import Any

import msgspec

from revstore import errors
from revstore.proto.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    LeaseGrantRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from revstore_member.state.mvcc.reads.query import RangeQuery

STEP_OPS = 130
"""Maximum number of a transaction's operations per step."""
COMPARED_FIELDS: dict[int, str] = {
    Compare.VERSION: "version",
    Compare.CREATE: "create_revision",
    Compare.MOD: "mod_revision",
    Compare.VALUE: "value",
    Compare.LEASE: "lease",
}
"""The name of each target's field, which is the same in KeyValue and in Compare."""


class PutPlan(msgspec.Struct, gc=False):
    """The fields of a PutRequest. Reading one from the message would copy it."""

    key: bytes = b""
    value: bytes = b""
    lease: int = 0
    prev_kv: bool = False
    ignore_value: bool = False
    ignore_lease: bool = False


class ComparePlan(msgspec.Struct, frozen=True, gc=False):
    """The fields of a Compare that affect its outcome."""

    key: bytes
    range_end: bytes
    target: int
    result: int
    operand: int | bytes


Op = PutPlan | RangeQuery | DeleteRangeRequest | TxnRequest | None
"""An operation in a transaction; None if it is empty."""


class TxnPlan(msgspec.Struct, gc=False):
    """One level of a transaction."""

    compares: Sequence[ComparePlan]
    success: Sequence[Op]
    failure: Sequence[Op]
    width: int
    """Length of the longest of the three, which ``--max-txn-ops`` limits."""
    is_read_only: bool = False
    """True if all operations are ranges; a nested transaction counts as a write."""
    is_nested: bool = False
    has_ranges: bool = False
    """True if a comparison or an operation has a range end."""


AnyTxn = TxnPlan | TxnRequest


def plan_put(put: PutRequest) -> PutPlan:
    """Kernel: ``decode_kernel.decode_put`` (tests/system/kernels/compare_writes.py)."""
    return PutPlan(
        put.key, put.value, put.lease, put.prev_kv, put.ignore_value, put.ignore_lease
    )


def plan_compare(compare: Compare) -> ComparePlan:
    name = COMPARED_FIELDS.get(target := compare.target)
    operand = getattr(compare, name) if name else 0
    return ComparePlan(compare.key, compare.range_end, target, compare.result, operand)


def make_query(request: RangeRequest) -> RangeQuery:
    """Kernel: ``decode_kernel.decode_get`` (tests/system/kernels/compare_writes.py)."""
    return RangeQuery(
        request.key,
        request.range_end,
        request.limit,
        request.revision,
        request.sort_order,
        request.sort_target,
        request.keys_only,
        request.count_only,
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
        request.serializable,
    )


def plan_txn(txn: AnyTxn, width_max: int = maxsize) -> TxnPlan:
    """Return the plan for a transaction's top level; a plan is returned unchanged.

    Kernel: ``decode_kernel.decode_txn`` (tests/system/kernels/compare_writes.py).

    Raises:
        ApiError: TOO_MANY_OPS, before any operation is decoded.
    """
    if isinstance(txn, TxnPlan):
        if txn.width > width_max:
            raise errors.TOO_MANY_OPS.fresh()
        return txn
    compares, success, failure = txn.compare, txn.success, txn.failure
    width = max(len(compares), len(success), len(failure))
    if width > width_max:
        raise errors.TOO_MANY_OPS.fresh()
    plan = TxnPlan((), (), (), width, True)
    # Slicing a repeated field is faster than iterating over it.
    if compares:
        plan.compares = list(map(plan_compare, compares[:]))
    for compare in plan.compares:
        if compare.range_end:
            plan.has_ranges = True
    if success:
        plan.success = _plan_branch(plan, success[:])
    if failure:
        plan.failure = _plan_branch(plan, failure[:])
    return plan


def _plan_branch(plan: TxnPlan, branch: list[RequestOp]) -> list[Op]:
    """Unwrap a branch's operations, and set the plan's flags for them."""
    ops: list[Op] = []
    op: Any
    for wrapped in branch:
        kind = wrapped.WhichOneof("request")
        if kind == "request_put":
            op = plan_put(wrapped.request_put)
        elif kind == "request_range":
            op = make_query(wrapped.request_range)
            plan.has_ranges |= bool(op.end)
        elif kind == "request_txn":
            op, plan.is_nested = wrapped.request_txn, True
        elif (op := kind and getattr(wrapped, kind)) is not None and op.range_end:
            plan.has_ranges = True
        if kind != "request_range":
            plan.is_read_only = False
        ops.append(op)
    return ops


def is_small(request: object) -> bool:
    """Return whether a request has few operations, all on single keys.

    Such a request is executed at once. Any other may need several steps.
    """
    if type(request) is TxnPlan:
        is_flat = not request.is_nested and not request.has_ranges
        return is_flat and request.width <= STEP_OPS
    if type(request) is DeleteRangeRequest:
        return not request.range_end
    return type(request) is PutPlan or type(request) is LeaseGrantRequest


def levels(txn: AnyTxn) -> Iterator[TxnPlan]:
    """Yield the plans of a transaction and of all transactions nested in it."""
    stack = [txn]
    while stack:
        yield (plan := plan_txn(stack.pop()))
        if plan.is_nested:
            ops = (*plan.success, *plan.failure)
            stack += [op for op in ops if type(op) is TxnRequest]


def all_puts(txn: AnyTxn) -> Iterator[PutPlan]:
    """Yield the puts in both branches, at every depth."""
    for plan in levels(txn):
        yield from (op for op in (*plan.success, *plan.failure) if type(op) is PutPlan)


def all_ranges(txn: AnyTxn) -> Iterator[RangeQuery]:
    """Yield the reads in both branches, at every depth."""
    for plan in levels(txn):
        yield from (
            op for op in (*plan.success, *plan.failure) if type(op) is RangeQuery
        )


def keys_to_fetch(requests: Sequence[object]) -> list[bytes]:
    """Return keys whose rows the requests are sure to read when they are applied."""
    keys: list[bytes] = []
    for request in requests:
        if type(request) is PutPlan or type(request) is DeleteRangeRequest:
            keys.append(request.key)
        elif type(request) is TxnPlan and request.compares:
            keys.append(request.compares[0].key)
        elif type(request) is TxnPlan:
            keys += [op.key for op in request.success if type(op) is PutPlan]
    return keys
