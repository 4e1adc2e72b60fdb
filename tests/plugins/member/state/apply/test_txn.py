"""Transactions are validated, atomic, and deterministic across members."""

from __future__ import annotations

from random import Random

import pytest

from revstore import errors
from revstore.common.steps import finish
from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore_member.state.apply import kv
from revstore_member.state.apply.txn import (
    apply_txn,
    is_serializable,
    read_txn,
)
from revstore_member.state.mvcc.store import Store
from revstore_member.state.plans import plan_txn
from tests.support.requests.ops import check_txn_request, delete, get, nested, put, txn
from tests.support.requests.random_kv import Generator
from tests.support.store import (
    add_lease,
    finish_compaction,
    get_kv,
    hash_all,
    memory_store,
    outcome,
)


def make_store() -> Store:
    store = memory_store()
    for key in (b"a", b"b"):
        kv.apply_put(store, rpc_pb2.PutRequest(key=key, value=b"1"))
    return store


store = pytest.fixture(make_store, name="store")


def apply(store: Store, request: rpc_pb2.TxnRequest) -> ApplyResult:
    steps = apply_txn(store, request)
    applied = steps if isinstance(steps, ApplyResult) else finish(steps)
    return applied if isinstance(applied, ApplyResult) else finish(applied.steps)


def state(store: Store) -> tuple[int, int, int]:
    return store.revision, store.hash_kv().hash, hash_all(store)


@pytest.mark.parametrize(
    ("bad", "error"),
    [
        (put(b"c", lease=99), errors.LEASE_NOT_FOUND),
        (put(b"c", ignore_value=True), errors.KEY_NOT_FOUND),
        (put(b"c", ignore_lease=True), errors.KEY_NOT_FOUND),
        (put(b"c", ignore_value=True, lease=99), errors.LEASE_NOT_FOUND),
        (get(b"a", revision=4), errors.FUTURE_REV),
        (get(b"a", revision=1), errors.COMPACTED),
        (put(b"w"), errors.DUPLICATE_KEY),
    ],
)
@pytest.mark.parametrize("deep", [False, True])
def test_error_rolls_back_transaction(
    store: Store, bad: rpc_pb2.RequestOp, error: ApiError, deep: bool
) -> None:
    """A failure at any depth leaves the store unchanged and usable.

    etcd panicked or applied half the transaction when an operation failed after the
    first write (issues 14110, 14211, 18799, 20059), and did not check nested puts (pull
    requests 21681 and 21685).
    """
    store.compact(2)
    before = state(store)
    op = nested(nested(bad)) if deep else bad
    assert outcome(apply, store, txn(put(b"w"), delete(b"a"), op)) == error
    assert state(store) == before
    assert store.drain_events()[2:] == []
    kv.apply_put(store, rpc_pb2.PutRequest(key=b"w"))
    assert store.revision == 4


def test_standalone_put_checks_lease_first(store: Store) -> None:
    """As in etcd, a standalone put checks its lease before checking its key."""
    request = rpc_pb2.PutRequest(key=b"c", ignore_value=True, lease=99)
    assert outcome(kv.apply_put, store, request) == errors.LEASE_NOT_FOUND


def test_members_agree_on_compacted_revisions(store: Store) -> None:
    """The outcome does not depend on whether the rows were physically deleted.

    In etcd up to 3.6, such a transaction fails on the proposer but is applied by the
    other members (issue 18667).
    """
    kv.apply_put(store, rpc_pb2.PutRequest(key=b"a"))
    store.compact(4)
    request = txn(put(b"w"), get(b"a", revision=2))
    for _ in range(2):
        assert outcome(apply, store, request) == errors.COMPACTED
        assert (store.revision, store.get(b"w")) == (4, None)
        finish_compaction(store)


@pytest.mark.parametrize(
    ("compacted", "valid", "invalid"), [(False, -1, -2), (True, 3, -1), (True, 3, 2)]
)
def test_negative_revisions(
    store: Store, compacted: bool, valid: int, invalid: int
) -> None:
    """A range in a transaction treats -1 as "now" until the first compaction.

    This is undocumented etcd behavior (issue 13871): it compares against the compact
    revision, which starts at -1. A standalone range accepts any negative revision.
    """
    if compacted:
        store.compact(3)
    apply(store, txn(get(b"a", revision=valid)))
    assert outcome(apply, store, txn(get(b"a", revision=invalid))) == errors.COMPACTED
    standalone = rpc_pb2.RangeRequest(key=b"a", revision=min(invalid, -1))
    assert kv.apply_range(store, standalone).body


def test_read_only_means_top_level_ranges(store: Store) -> None:
    """A transaction is not read-only if either branch has a write or a nested txn."""
    reads = txn(get(b"a"), failure=[get(b"b")])
    assert plan_txn(reads).is_read_only
    assert plan_txn(txn()).is_read_only
    for op in (put(b"a"), delete(b"a"), nested(get(b"a")), rpc_pb2.RequestOp()):
        assert not plan_txn(txn(failure=[op])).is_read_only
    assert not is_serializable(plan_txn(reads))
    serializable = get(b"a", serializable=True)
    assert is_serializable(plan_txn(txn(serializable, failure=[serializable])))
    parts = finish(store.read(lambda reader: read_txn(reader, reads)))
    assert b"".join(parts) == apply(store, reads).body


def test_range_comparison(store: Store) -> None:
    """Every key in the range must match; an empty range counts as one missing key."""

    def holds(end: bytes, target: str, result: str, revision: int = 0) -> bool:
        compare = rpc_pb2.Compare(key=b"a", range_end=end, target=target, result=result)
        compare.create_revision = revision
        body = apply(store, txn(compare=[compare])).body
        return rpc_pb2.TxnResponse.FromString(body).succeeded

    assert holds(b"\x00", "CREATE", "GREATER", 1)
    assert not holds(b"\x00", "CREATE", "GREATER", 2)
    assert holds(b"aa", "CREATE", "GREATER", 1)
    assert holds(b"A", "CREATE", "EQUAL", 0)
    assert not holds(b"A", "VALUE", "NOT_EQUAL")


def test_ignore_value_and_lease(store: Store) -> None:
    """ignore_value and ignore_lease keep the previous value and lease."""
    add_lease(store, 7)
    kv.apply_put(store, rpc_pb2.PutRequest(key=b"a", value=b"kept", lease=7))
    kv.apply_put(store, rpc_pb2.PutRequest(key=b"a", value=b"new", ignore_lease=True))
    assert (get_kv(store, b"a").value, get_kv(store, b"a").lease) == (b"new", 7)
    kv.apply_put(store, rpc_pb2.PutRequest(key=b"a", ignore_value=True))
    assert (get_kv(store, b"a").value, get_kv(store, b"a").lease) == (b"new", 0)


@pytest.mark.parametrize("seed", range(5))
def test_unvalidated_requests_are_safe(seed: int) -> None:
    """Unvalidated requests either succeed or raise ApiError.

    Unknown enum values and missing fields crashed etcd 3.4 (Range with sort_target 9).
    """
    random, store = Random(seed), memory_store()
    requests = Generator(random, [b"", b"a", b"b", b"c"])
    for _ in range(150):
        request = requests.any_txn(store.revision)
        for op in request.success:
            op.request_range.sort_target = random.choice([0, 9])  # type: ignore[assignment]  # out of range on purpose
        for compare in request.compare:
            compare.target = random.choice([0, 9, -1])  # type: ignore[assignment]  # as above
            compare.result = random.choice([0, 9])  # type: ignore[assignment]  # as above
        if random.random() < 0.2:
            request.success.add()
        before = state(store)
        if isinstance(outcome(apply, store, request), ApiError):
            assert state(store) == before, (seed, request)
        if random.random() < 0.2:
            store.flushes.flush()


def validate(request: rpc_pb2.TxnRequest, max_ops: int = 128) -> ApiError | None:
    return outcome(check_txn_request, request, max_ops)


@pytest.mark.parametrize(
    ("candidate", "rejected"),
    [
        (txn(put(b"a"), put(b"a")), True),
        (txn(put(b"a"), failure=[put(b"a")]), False),
        (txn(put(b"a"), delete(b"a")), True),
        (txn(delete(b"a"), put(b"a")), True),
        (txn(put(b"b"), delete(b"a", b"b")), False),
        (txn(put(b"b"), delete(b"a", b"c")), True),
        (txn(put(b"b"), delete(b"c", b"a")), False),
        (txn(delete(b"a", b"z"), delete(b"a")), False),
        (txn(put(b"a"), nested(put(b"a"))), True),
        (txn(nested(put(b"a")), put(b"a")), True),
        (txn(nested(put(b"a"), failure=[put(b"a")])), False),
        (txn(nested(put(b"a"), failure=[put(b"a")]), put(b"a")), True),
        (txn(delete(b"a", b"z"), nested(failure=[put(b"b")])), True),
        (txn(put(b"b"), nested(failure=[nested(delete(b"a", b"z"))])), True),
        (txn(nested(put(b"a")), nested(put(b"a"))), True),
        (txn(nested(delete(b"a"), failure=[put(b"a")])), False),
        (txn(put(b"b"), delete(b"a", b"\x00")), True),
        (txn(put(b"a"), delete(b"b", b"\x00")), False),
        (txn(nested(put(b"a")), nested(delete(b"a"))), True),
    ],
)
def test_duplicate_keys(candidate: rpc_pb2.TxnRequest, rejected: bool) -> None:
    """A single execution path must not put a key twice, or put and delete it."""
    assert validate(candidate) == (errors.DUPLICATE_KEY if rejected else None)


def test_operation_limit_spans_nesting() -> None:
    """Each level gets the budget left over from the levels above."""
    puts = [put(b"%d" % number) for number in range(5)]
    for request, cost in (
        (txn(*puts), 5),
        (txn(failure=puts), 5),
        (txn(nested(*puts)), 6),
        (txn(nested(nested(nested(put(b"a"))))), 4),
        (txn(compare=[rpc_pb2.Compare(key=b"a")] * 3), 3),
    ):
        assert validate(request, cost) is None
        assert validate(request, cost - 1) == errors.TOO_MANY_OPS


def test_operations_are_validated_at_every_depth() -> None:
    """A nested operation gets the same error as a standalone request."""
    assert validate(txn(compare=[rpc_pb2.Compare()])) == errors.EMPTY_KEY
    for op, error in (
        (put(b""), errors.EMPTY_KEY),
        (delete(b""), errors.EMPTY_KEY),
        (get(b""), errors.EMPTY_KEY),
        (nested(compare=[rpc_pb2.Compare()]), errors.EMPTY_KEY),
        (rpc_pb2.RequestOp(), errors.KEY_NOT_FOUND),
        (put(b"a", b"v", ignore_value=True), errors.VALUE_PROVIDED),
        (put(b"a", lease=1, ignore_lease=True), errors.LEASE_PROVIDED),
        (get(b"a", sort_target=9), errors.INVALID_SORT_OPTION),
    ):
        assert validate(txn(op)) == error
        assert validate(txn(failure=[op])) == error
        assert validate(txn(nested(nested(failure=[op])))) == error
