"""Applies Range, Put, DeleteRange and Compact to the store.

Invariants:

1. Results depend only on the request and the store, and errors are raised before the
   first change.
2. Requests have already been validated (see ``validate``), so this module only performs
   the checks that need the store. An unvalidated request is still safe to apply.
3. Bodies are response messages without their header (see ``ApplyResult``).
"""

from __future__ import annotations

from revstore import errors
from revstore.common.steps import Steps
from revstore.proto import rpc_pb2, tags
from revstore.proto.varint import varint
from revstore.types import ApplyResult
from revstore_member.state.apply.deferred_responses import Applied, Parts, make_result
from revstore_member.state.mvcc.reads.query import RangeQuery, range_body, totals_body
from revstore_member.state.mvcc.reads.ranges import matches_filters, read_range
from revstore_member.state.mvcc.reads.view import View
from revstore_member.state.mvcc.rows.records import (
    decode_kv,
    decode_lease,
    messages_field,
    strip_value,
)
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.writes.write import WriteTxn
from revstore_member.state.plans import PutPlan, make_query

_COUNT_ONE = totals_body(False, 1)
_DELETED_ONE = rpc_pb2.DeleteRangeResponse(deleted=1).SerializeToString()


def apply_range(store: Store, request: rpc_pb2.RangeRequest) -> ApplyResult:
    """Execute a Range on the current state.

    Raises:
        ApiError: COMPACTED or FUTURE_REV.
        StorageError: the backend failed.
    """
    result = store.range(make_query(request))
    return ApplyResult(result.revision, range_body(result))


def key_body(query: RangeQuery, row: bytes | None) -> bytes:
    """Serialize the RangeResponse for one key; ``row`` is None if it is absent.

    Kernel: ``apply_kernel.get_body`` (tests/system/kernels/compare_writes.py).
    """
    if row is None:
        return b""
    is_filtered = query.min_mod or query.max_mod or query.min_create or query.max_create
    if query.count_only or (is_filtered and not matches_filters(query, row)):
        return _COUNT_ONE
    if query.keys_only:
        row = strip_value(row)
    return b"".join((tags.RANGE_KVS, varint(len(row)), row, _COUNT_ONE))


def apply_put(store: Store, request: PutPlan) -> ApplyResult:
    """Execute a Put.

    Kernel: ``apply_kernel.Writes.apply_one`` (tests/system/kernels/compare_writes.py).

    Raises:
        ApiError: LEASE_NOT_FOUND, or KEY_NOT_FOUND if ``ignore_value`` or
            ``ignore_lease`` is set and the key does not exist.
        StorageError: the backend failed.
    """
    txn = store.begin()
    check_put(txn, request)
    prev = put(txn, request)
    revision = txn.commit()
    if prev is not None and request.prev_kv:
        return ApplyResult(revision, tags.wrap(tags.PUT_PREV_KV, prev))
    return ApplyResult(revision)


def apply_delete_range(
    store: Store, request: rpc_pb2.DeleteRangeRequest
) -> ApplyResult | Steps[Applied]:
    """Delete a key at once, or a range of keys in steps.

    Kernel: ``apply_kernel.Writes.apply_one`` (tests/system/kernels/compare_writes.py).

    Raises:
        StorageError: the backend failed.
    """
    txn = store.begin()
    if not request.range_end:
        body = delete_key(txn, request)
        return ApplyResult(txn.commit(), body)

    def steps() -> Steps[Applied]:
        parts = yield from delete_range(txn, request, allow_tombstone=True)
        return make_result(store, txn.commit(), parts)

    return steps()


def apply_compaction(store: Store, request: rpc_pb2.CompactionRequest) -> ApplyResult:
    """Compact the history; its rows are deleted in the background.

    Raises:
        ApiError: COMPACTED or FUTURE_REV.
    """
    store.compact(request.revision)
    return ApplyResult(store.revision)


def check_put(txn: WriteTxn, request: PutPlan) -> None:
    """Check a put against the store.

    Kernel: ``apply_kernel.Writes.check`` (tests/system/kernels/compare_writes.py).

    Raises: ApiError (LEASE_NOT_FOUND, KEY_NOT_FOUND), StorageError.
    """
    if request.lease and not txn.has_lease(request.lease):
        raise errors.LEASE_NOT_FOUND.fresh()
    if (request.ignore_value or request.ignore_lease) and txn.get(request.key) is None:
        raise errors.KEY_NOT_FOUND.fresh()


def put(txn: WriteTxn, request: PutPlan) -> bytes | None:
    """Execute a put that has passed its checks; return the previous row.

    Kernel: ``apply_kernel.Writes.put`` (tests/system/kernels/compare_writes.py).

    Raises:
        ApiError: DUPLICATE_KEY; the transaction must be aborted.
        StorageError: the backend failed.
    """
    key = request.key
    value = request.value
    lease = request.lease
    if (request.ignore_value or request.ignore_lease) and (row := txn.get(key)):
        value = decode_kv(row).value if request.ignore_value else value
        lease = decode_lease(row) if request.ignore_lease else lease
    return txn.put(key, value, lease)


def delete_key(txn: WriteTxn, request: rpc_pb2.DeleteRangeRequest) -> bytes:
    """Like ``delete_range``, for a request without a range end.

    Kernel: ``apply_kernel.Writes.delete`` (tests/system/kernels/compare_writes.py).
    """
    row = txn.delete_key(request.key)
    if row is None:
        return b""
    previous = tags.wrap(tags.DELETE_PREV_KVS, row) if request.prev_kv else b""
    return _DELETED_ONE + previous


def delete_range(
    txn: WriteTxn, request: rpc_pb2.DeleteRangeRequest, *, allow_tombstone: bool
) -> Steps[Parts]:
    """Delete keys; return the serialized fields ``deleted`` and ``prev_kvs``.

    With ``allow_tombstone``, a large range is deleted with a range tombstone.

    Raises:
        StorageError: the backend failed.
    """
    key = request.key
    end = request.range_end
    previous: list[bytes] = []

    def emit(rows: list[bytes]) -> None:
        previous.append(messages_field(3, rows))

    def fields(count: int) -> list[bytes]:
        return [tags.DELETE_DELETED + varint(count), *previous] if count else []

    def read_fields(before: View) -> Steps[list[bytes]]:
        query = RangeQuery(key, end, count_only=not request.prev_kv)
        return fields((yield from read_range(before, query, emit)).keys)

    if allow_tombstone and (before := txn.maybe_add_tombstone(key, end)):
        return [read_fields(before)]
    count = yield from txn.delete(key, end, emit if request.prev_kv else None)
    return [*fields(count)]
