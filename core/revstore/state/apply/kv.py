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
from revstore.proto import rpc_pb2
from revstore.proto.varint import varint
from revstore.state.apply.deferred_responses import Applied, Parts, make_result
from revstore.state.mvcc.query import RangeQuery, range_body
from revstore.state.mvcc.ranges import read_range
from revstore.state.mvcc.records import decode_kv, decode_lease, messages_field
from revstore.state.mvcc.store import Store
from revstore.state.mvcc.view import View
from revstore.state.mvcc.write import WriteTxn
from revstore.types import ApplyResult


def apply_range(store: Store, request: rpc_pb2.RangeRequest) -> ApplyResult:
    """Execute a Range on the current state.

    Raises:
        ApiError: COMPACTED or FUTURE_REV.
        StorageError: the backend failed.
    """
    if request.revision <= 0 and is_single_key_read(request):
        return ApplyResult(store.revision, single_key_body(store.get(request.key)))
    result = store.range(make_query(request))
    return ApplyResult(result.revision, range_body(result))


def single_key_body(row: bytes | None) -> bytes:
    """Serialize a RangeResponse for one key; ``row`` is None if it is absent."""
    return b"" if row is None else b"\x12%b%b\x20\x01" % (varint(len(row)), row)


def is_single_key_read(request: rpc_pb2.RangeRequest) -> bool:
    """Return whether the request only reads the current row of one key."""
    return not (
        request.range_end
        or request.count_only
        or request.keys_only
        or request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def apply_put(store: Store, request: rpc_pb2.PutRequest) -> ApplyResult:
    """Execute a Put.

    Raises:
        ApiError: LEASE_NOT_FOUND, or KEY_NOT_FOUND if ``ignore_value`` or
            ``ignore_lease`` is set and the key does not exist.
        StorageError: the backend failed.
    """
    txn = store.begin()
    if request.lease or request.ignore_value or request.ignore_lease:
        check_put(store, txn, request)
        prev = put(txn, request)
    else:
        prev = txn.put(request.key, request.value)
    revision = txn.commit()
    if prev is not None and request.prev_kv:
        return ApplyResult(revision, b"\x12" + varint(len(prev)) + prev)
    return ApplyResult(revision)


def apply_delete_range(
    store: Store, request: rpc_pb2.DeleteRangeRequest
) -> Steps[Applied]:
    """Delete a key or a range of keys.

    Raises:
        StorageError: the backend failed.
    """
    txn = store.begin()
    parts = yield from delete_range(
        txn, request, allow_tombstone=bool(request.range_end)
    )
    return make_result(store, txn.commit(), parts)


def apply_compaction(store: Store, request: rpc_pb2.CompactionRequest) -> ApplyResult:
    """Compact the history; its rows are deleted in the background.

    Raises:
        ApiError: COMPACTED or FUTURE_REV.
    """
    store.compact(request.revision)
    return ApplyResult(store.revision)


def make_query(request: rpc_pb2.RangeRequest) -> RangeQuery:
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
    )


def check_put(store: Store, txn: WriteTxn, request: rpc_pb2.PutRequest) -> None:
    """Check a single put against the store: first its lease, then its key.

    Raises:
        ApiError: LEASE_NOT_FOUND or KEY_NOT_FOUND.
        StorageError: the backend failed.
    """
    _check_lease(store, request)
    _check_previous(txn, request)


def check_txn_put(store: Store, txn: WriteTxn, request: rpc_pb2.PutRequest) -> None:
    """Check a put within a transaction: first its key, then its lease, as in etcd.

    Raises:
        ApiError: KEY_NOT_FOUND or LEASE_NOT_FOUND.
        StorageError: the backend failed.
    """
    _check_previous(txn, request)
    _check_lease(store, request)


def _check_lease(store: Store, request: rpc_pb2.PutRequest) -> None:
    if request.lease and not store.lease_exists(request.lease):
        raise errors.LEASE_NOT_FOUND.fresh()


def _check_previous(txn: WriteTxn, request: rpc_pb2.PutRequest) -> None:
    if (request.ignore_value or request.ignore_lease) and txn.get(request.key) is None:
        raise errors.KEY_NOT_FOUND.fresh()


def put(txn: WriteTxn, request: rpc_pb2.PutRequest) -> bytes | None:
    """Execute a put that has passed its checks; return the previous row.

    Raises:
        ApiError: DUPLICATE_KEY; the transaction must be aborted.
        StorageError: the backend failed.
    """
    key, value, lease = request.key, request.value, request.lease
    if request.ignore_value or request.ignore_lease:
        row = txn.get(key)
        if row is not None:
            if request.ignore_value:
                value = decode_kv(row).value
            if request.ignore_lease:
                lease = decode_lease(row)
    return txn.put(key, value, lease)


def delete_range(
    txn: WriteTxn, request: rpc_pb2.DeleteRangeRequest, *, allow_tombstone: bool
) -> Steps[Parts]:
    """Delete keys; return the serialized fields ``deleted`` and ``prev_kvs``.

    With ``allow_tombstone``, a large range is deleted with a range tombstone.

    Raises:
        StorageError: the backend failed.
    """
    key, end = request.key, request.range_end
    previous: list[bytes] = []

    def emit(rows: list[bytes]) -> None:
        previous.append(messages_field(3, rows))

    def fields(count: int) -> list[bytes]:
        return [b"\x10" + varint(count), *previous] if count else []

    def read_fields(before: View) -> Steps[list[bytes]]:
        query = RangeQuery(key, end, count_only=not request.prev_kv)
        return fields((yield from read_range(before, query, emit)).keys)

    if allow_tombstone and (before := txn.maybe_add_tombstone(key, end)):
        return [read_fields(before)]
    count = yield from txn.delete(key, end, emit if request.prev_kv else None)
    return [*fields(count)]
