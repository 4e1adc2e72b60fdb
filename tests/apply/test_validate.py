"""Stateless request validation."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from revstore import errors
from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.state.apply import validate

Op = rpc_pb2.RequestOp


def put(key: bytes) -> Op:
    return Op(request_put=rpc_pb2.PutRequest(key=key))


def delete(key: bytes, end: bytes = b"") -> Op:
    return Op(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key, range_end=end))


def txn(success: Sequence[Op] = (), failure: Sequence[Op] = ()) -> Op:
    return Op(request_txn=rpc_pb2.TxnRequest(success=success, failure=failure))


def rejection(op: Op, max_ops: int = 128) -> ApiError | None:
    """Return the validation error for the transaction in an op."""
    try:
        validate.check_txn_request(op.request_txn, max_ops)
    except ApiError as exc:
        return exc
    return None


def nest(depth: int) -> Op:
    op = txn([put(b"a")])
    for _ in range(depth):
        op = txn([op])
    return op


@pytest.mark.parametrize(
    ("op", "rejected"),
    [
        (txn([put(b"a"), put(b"a")]), True),
        (txn([put(b"a")], [put(b"a")]), False),
        (txn([put(b"a"), delete(b"a")]), True),
        (txn([put(b"a"), delete(b"a")][::-1]), True),
        (txn([put(b"b"), delete(b"a", b"b")]), False),
        (txn([put(b"b"), delete(b"a", b"c")]), True),
        (txn([put(b"b"), delete(b"c", b"a")]), False),
        (txn([delete(b"a", b"z"), delete(b"a")]), False),
        (txn([put(b"a"), txn([put(b"a")])]), True),
        (txn([txn([put(b"a")]), put(b"a")]), True),
        (txn([txn([put(b"a")], [put(b"a")])]), False),
        (txn([txn([put(b"a")], [put(b"a")]), put(b"a")]), True),
        (txn([delete(b"a", b"z"), txn([], [put(b"b")])]), True),
        (txn([put(b"b"), txn([], [txn([delete(b"a", b"z")])])]), True),
        (txn([txn([put(b"a")]), txn([put(b"a")])]), True),
        (txn([txn([delete(b"a")], [put(b"a")])]), False),
        (txn([put(b"b"), delete(b"a", b"\x00")]), True),
        (txn([put(b"a"), delete(b"b", b"\x00")]), False),
        (txn([txn([put(b"a")]), txn([delete(b"a")])]), True),
    ],
)
def test_duplicate_keys(op: Op, rejected: bool) -> None:
    """One execution path may not put a key twice, or put and delete it."""
    assert rejection(op) == (errors.DUPLICATE_KEY if rejected else None)


def test_operation_limit_spans_nesting() -> None:
    """Each level gets the budget left over from the levels above."""
    many = [put(b"%d" % number) for number in range(5)]
    assert rejection(txn(many), 5) is None
    assert rejection(txn(many), 4) == errors.TOO_MANY_OPS
    assert rejection(txn([], many), 4) == errors.TOO_MANY_OPS
    assert rejection(txn([txn(many)]), 6) is None
    assert rejection(txn([txn(many)]), 5) == errors.TOO_MANY_OPS
    assert rejection(nest(3), 4) is None
    assert rejection(nest(3), 3) == errors.TOO_MANY_OPS
    compares = [rpc_pb2.Compare(key=b"a")] * 3
    crowded = Op(request_txn=rpc_pb2.TxnRequest(compare=compares))
    assert rejection(crowded, 2) == errors.TOO_MANY_OPS


@pytest.mark.parametrize(
    ("op", "error"),
    [
        (put(b""), errors.EMPTY_KEY),
        (delete(b""), errors.EMPTY_KEY),
        (Op(request_range=rpc_pb2.RangeRequest()), errors.EMPTY_KEY),
        (Op(), errors.KEY_NOT_FOUND),
        (
            Op(request_put=rpc_pb2.PutRequest(key=b"a", value=b"v", ignore_value=True)),
            errors.VALUE_PROVIDED,
        ),
        (
            Op(request_put=rpc_pb2.PutRequest(key=b"a", lease=1, ignore_lease=True)),
            errors.LEASE_PROVIDED,
        ),
        (
            Op(
                request_range=rpc_pb2.RangeRequest(
                    key=b"a",
                    sort_target=9,  # type: ignore[arg-type]  # out of range on purpose
                )
            ),
            errors.INVALID_SORT_OPTION,
        ),
    ],
)
def test_operations_are_checked_at_every_depth(op: Op, error: ApiError) -> None:
    """A nested operation gets the same error as a standalone request."""
    assert rejection(txn([op])) == error
    assert rejection(txn([], [op])) == error
    assert rejection(txn([txn([txn([], [op])])])) == error


def test_comparisons_need_a_key() -> None:
    """A comparison without a key is rejected, nested ones too."""
    bare = Op(request_txn=rpc_pb2.TxnRequest(compare=[rpc_pb2.Compare()]))
    assert rejection(bare) == errors.EMPTY_KEY
    assert rejection(txn([bare])) == errors.EMPTY_KEY
