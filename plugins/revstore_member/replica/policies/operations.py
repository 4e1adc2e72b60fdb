"""Turns the plan of a write into the operations that policies see."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from revstore import errors
from revstore.common.steps import Steps
from revstore.interfaces.policy import DeleteOperation, PutOperation
from revstore.proto.rpc_pb2 import DeleteRangeRequest, TxnRequest
from revstore_member.replica.policies.prefix_set import PrefixSet
from revstore_member.state.mvcc.reads.view import View
from revstore_member.state.mvcc.rows.records import decode_kv, decode_lease
from revstore_member.state.plans import STEP_OPS, PutPlan, TxnPlan, is_small, levels

KEPT_BYTES_MAX = 64 << 20
"""A short request can name any number of large values, with ``ignore_value``."""

Branch = dict[bytes, int]
"""For each key, the most bytes that it takes after the branch; 0 if it is deleted."""


class Operations(msgspec.Struct):
    """Everything that a write may do."""

    puts: list[PutOperation] = []
    deletes: list[DeleteOperation] = []
    branches: list[Branch] = []
    """One for a plain write, and two for a transaction."""
    put_bytes: int = 0
    is_release: bool = False
    """True if it only deletes single keys, and those that exist have a lease."""
    has_target: bool = False
    """False if none of a release's keys exists."""

    def add_put(self, branch: Branch, put: PutOperation) -> None:
        size = len(put.key) + len(put.value)
        self.puts.append(put)
        self.put_bytes += size
        if size > branch.get(put.key, -1):
            branch[put.key] = size

    def add_deletion(
        self, branch: Branch, request: DeleteRangeRequest, *, is_certain: bool
    ) -> None:
        """``is_certain`` says that the deletion runs whenever the branch does."""
        self.deletes.append(DeleteOperation(request.key, request.range_end))
        if is_certain and not request.range_end:
            branch.setdefault(request.key, 0)

    def touches(self, prefixes: PrefixSet) -> bool:
        for put in self.puts:
            if prefixes.covers(put.key):
                return True
        return any(map(prefixes.is_touched_by, self.deletes))


def may_touch(plan: object, prefixes: PrefixSet) -> bool:
    """Return False if a plan surely changes no key with one of the prefixes."""
    if type(plan) is PutPlan:
        return prefixes.covers(plan.key)
    if type(plan) is DeleteRangeRequest:
        return prefixes.is_touched_by(DeleteOperation(plan.key, plan.range_end))
    if type(plan) is TxnPlan:
        return any(may_touch(op, prefixes) for op in (*plan.success, *plan.failure))
    # Decoding a nested transaction needs steps.
    return type(plan) is TxnRequest and bool(prefixes.prefixes)


def plain_operations(plan: object) -> Operations | None:
    """Like ``read_operations``, but return None if that needs the store or steps."""
    if not is_small(plan):
        return None
    operations = Operations()
    for top in _branches(plan):
        branch: Branch = {}
        operations.branches.append(branch)
        for op in top:
            if type(op) is PutPlan:
                if op.ignore_value or op.ignore_lease:
                    return None
                operations.add_put(branch, PutOperation(op.key, op.value, op.lease))
            elif type(op) is DeleteRangeRequest:
                operations.add_deletion(branch, op, is_certain=True)
    return operations if operations.puts else None  # Any other may be a release.


def read_operations(plan: object, view: View) -> Steps[Operations]:
    """Raises: ApiError, StorageError."""
    operations = Operations()
    for top in _branches(plan):
        branch: Branch = {}
        operations.branches.append(branch)
        for number, (op, is_certain) in enumerate(_flatten(top), 1):
            if type(op) is PutPlan:
                yield from _add_put(operations, branch, op, view)
            elif type(op) is DeleteRangeRequest:
                operations.add_deletion(branch, op, is_certain=is_certain)
            if not number % STEP_OPS:
                yield
    if not operations.puts:
        yield from _detect_release(operations, view)
    return operations


def _branches(plan: object) -> Sequence[Sequence[object]]:
    return (plan.success, plan.failure) if type(plan) is TxnPlan else ((plan,),)


def _flatten(branch: Sequence[object]) -> Iterator[tuple[object, bool]]:
    """Yield the operations at every depth, and whether each runs if the branch does."""
    for op in branch:
        yield op, True
        if type(op) is TxnRequest:
            for level in levels(op):
                yield from ((each, False) for each in (*level.success, *level.failure))


def _add_put(
    operations: Operations, branch: Branch, plan: PutPlan, view: View
) -> Steps[None]:
    value, lease = plan.value, plan.lease
    if plan.ignore_value or plan.ignore_lease:
        stored = decode_kv(view.get(plan.key) or b"")
        yield
        if plan.ignore_value and not stored.key:
            return  # There is no value to show, and the put fails if its branch runs.
        value = stored.value if plan.ignore_value else value
        lease = stored.lease if plan.ignore_lease else lease
    operations.add_put(branch, PutOperation(plan.key, value, lease))
    if plan.ignore_value and operations.put_bytes > KEPT_BYTES_MAX:
        raise errors.REQUEST_TOO_LARGE.fresh()


def _detect_release(operations: Operations, view: View) -> Steps[None]:
    for number, delete in enumerate(operations.deletes, 1):
        row = view.get(delete.key)
        if delete.end or (row is not None and not decode_lease(row)):
            return
        # Otherwise a key that is created meanwhile could be deleted without a check.
        if number > 1 and operations.has_target != (row is not None):
            return
        operations.has_target = row is not None
        if not number % STEP_OPS:
            yield
    operations.is_release = bool(operations.deletes)
