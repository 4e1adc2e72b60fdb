"""Builds the etcd request and the response decoder for each ``Store`` call."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from copy import deepcopy
from typing import Any, Generic, SupportsIndex, TypeVar

import msgspec
from google.protobuf.message import Message

from revstore.errors import CodecError, UsageError
from revstore.proto import rpc_pb2
from revstore_library.store import methods
from revstore_library.store import txn as transactions
from revstore_library.store.arguments import INT64_MAX, Span, to_number
from revstore_library.store.conversion import BYTES, Converter
from revstore_library.store.methods import Method
from revstore_library.store.rows import Block
from revstore_library.store.txn import (
    Compare,
    Delete,
    ExpiringPuts,
    Get,
    Operation,
    Put,
    Txn,
)
from revstore_library.store.values import (
    DeleteResult,
    HashResult,
    Key,
    KeyValue,
    LeaseInfo,
    Position,
    PutResult,
    StoreSize,
    TxnResult,
    make_pair,
    to_key,
)

T = TypeVar("T")

FIRST_PAGE_ROWS = 64
PAGE_ROWS_MAX = 10_000
TARGET_PAGE_BYTES = 1 << 20
LONG_RANGE_ROWS = 50_000
"""From this size on, a server's counts of the remaining keys cost more than the pages."""


class Call(msgspec.Struct, Generic[T], frozen=True):
    """A request, and the function that decodes its response."""

    method: Method[Any]
    request: Message
    decode: Callable[[Any], T]
    txn: Txn[Any] | None = None
    """The source of a transaction's request."""


def get(key: Key, revision: int, converter: Converter[T]) -> Call[KeyValue[T] | None]:
    return Call(
        methods.RANGE,
        rpc_pb2.RangeRequest(key=to_key(key), revision=to_number(revision, "revision")),
        lambda response: converter.pair(response.kvs[0]) if response.kvs else None,
    )


def get_all(
    keys: Sequence[bytes], revision: int, converter: Converter[T]
) -> Call[tuple[int, list[KeyValue[T] | None]]]:
    """Read keys in one transaction; the result starts with the revision it has read."""
    request = rpc_pb2.TxnRequest()
    for key in keys:
        read = request.success.add().request_range
        read.key = key
        read.revision = revision

    def decode(response: rpc_pb2.TxnResponse) -> tuple[int, list[KeyValue[T] | None]]:
        found = (op.response_range.kvs for op in response.responses)
        pairs = [converter.pair(kvs[0]) if kvs else None for kvs in found]
        return revision or response.header.revision, pairs

    return Call(methods.READ_TXN, request, decode)


def count(span: Span, revision: int) -> Call[int]:
    request = rpc_pb2.RangeRequest(key=span[0], range_end=span[1], count_only=True)
    request.revision = to_number(revision, "revision")
    return Call(methods.RANGE, request, lambda response: int(response.count))


def paginate(request: rpc_pb2.RangeRequest) -> Iterator[Call[Block[KeyValue]]]:
    """Split a range read into pages, all at the first response's revision.

    Each call must complete before the next is requested. The page size adapts, so that
    small pairs need few round trips and large ones don't produce huge responses.
    """
    request = deepcopy(request)
    remaining, page_rows = request.limit or INT64_MAX, FIRST_PAGE_ROWS
    range_end = request.range_end
    windows = None
    responses: list[rpc_pb2.RangeResponse] = []

    def decode(response: rpc_pb2.RangeResponse) -> Block[KeyValue]:
        responses.append(response)
        revision = request.revision or response.header.revision
        return revision, [make_pair(pair) for pair in response.kvs]

    while remaining > 0:
        request.limit = min(page_rows, remaining)
        yield Call(methods.RANGE, request, decode)
        response = responses.pop()
        remaining -= len(response.kvs)
        request.revision = request.revision or response.header.revision
        if not response.more or not response.kvs:
            if windows is None or request.range_end == range_end:
                return
            request.key, request.range_end = request.range_end, windows.after_window()
            continue
        page_rows = _next_page_rows(page_rows, response.ByteSize())
        last = response.kvs[-1].key
        if request.sort_order == request.DESCEND:
            request.range_end = last
            continue
        request.key = last + b"\x00"
        if windows is None and min(response.count, remaining) > LONG_RANGE_ROWS:
            # Imported here, because most programs need none.
            from revstore_library.store.page_windows import PageWindows

            windows = PageWindows(range_end)
        if windows is not None:
            request.range_end = windows.after_page(response.kvs[0].key, last)


def _next_page_rows(page_rows: int, page_bytes: int) -> int:
    if page_bytes > 2 * TARGET_PAGE_BYTES:
        return max(page_rows // 2, 1)
    if page_bytes < TARGET_PAGE_BYTES:
        return min(page_rows * 2, PAGE_ROWS_MAX)
    return page_rows


def latest_revision(span: Span) -> Call[int]:
    """Read the current revision; requires only permission to read the span."""
    request = rpc_pb2.RangeRequest(key=span[0], range_end=span[1], count_only=True)
    return Call(methods.RANGE, request, lambda response: int(response.header.revision))


def put(
    key: Key, value: Any, lease: SupportsIndex, prev_kv: bool, converter: Converter[T]
) -> Call[PutResult[T]]:
    request = rpc_pb2.PutRequest(
        key=to_key(key),
        value=converter.dump(value),
        lease=to_number(lease, "lease"),
        prev_kv=prev_kv,
    )
    return Call(methods.PUT, request, _decoder(transactions.put_result, converter))


def put_all(items: Sequence[tuple[bytes, bytes, int]], lease_id: int) -> Call[int]:
    """Put (key, value, 0) tuples in one transaction; the result is its revision."""
    puts = [Put(key, value, lease_id) for key, value, _ in items]
    call = txn((), puts, (), BYTES, [])
    return Call(call.method, call.request, lambda response: response.header.revision)


def delete(span: Span, prev_kv: bool, converter: Converter[T]) -> Call[DeleteResult[T]]:
    key, end = span
    request = rpc_pb2.DeleteRangeRequest(key=key, range_end=end, prev_kv=prev_kv)
    return Call(
        methods.DELETE, request, _decoder(transactions.delete_result, converter)
    )


def delete_unchanged(
    span: Span, revision: int, prev_kv: bool, converter: Converter[T]
) -> Call[DeleteResult[T] | None]:
    """Delete one key if it has this ``mod_revision``; otherwise the result is None."""
    key, end = span
    if end:
        raise UsageError(
            "if_revision= needs a single key; for a range, use txn with a Compare's "
            "with_prefix() or with_end()"
        )
    unchanged = Compare.mod(key, "=", to_number(revision, "if_revision"))
    call = txn([unchanged], [Delete(key, prev_kv=prev_kv)], (), BYTES, [])

    def decode(converter: Converter[T], response: Any) -> DeleteResult[T] | None:
        if not response.succeeded:
            return None
        deleted = response.responses[0].response_delete_range
        return transactions.delete_result(converter, deleted, response.header.revision)

    return Call(call.method, call.request, _decoder(decode, converter))


def txn(
    compare: Sequence[Compare[Any]],
    success: Sequence[Operation[Any]],
    failure: Sequence[Operation[Any]],
    converter: Converter[T],
    expiring: ExpiringPuts,
) -> Call[TxnResult[T]]:
    """The caller must give a lease to each put that this adds to ``expiring``."""
    success, failure = tuple(success), tuple(failure)
    source = Txn(tuple(compare), success, failure)
    request = rpc_pb2.TxnRequest()
    transactions.fill_request(request, source, converter, expiring)
    # A read-only transaction can be retried like any other read.
    is_read = {*map(type, success), *map(type, failure)} <= {Get}
    method = methods.READ_TXN if is_read else methods.TXN
    return Call(method, request, _decoder(transactions.txn_result, converter), source)


def _decoder(
    decode: Callable[[Converter[Any], Any], T], converter: Converter[Any]
) -> Callable[[Any], T]:
    """Return the decoder for a write, whose CodecError must not hide that it has run."""

    def decode_result(response: Any) -> T:
        try:
            return decode(converter, response)
        except CodecError as error:
            error.args = (f"{error}; the call took effect, see this error's result",)
            error.result = decode(BYTES, response)
            raise

    return decode_result


def compact(revision: int, physical: bool) -> Call[None]:
    request = rpc_pb2.CompactionRequest(
        revision=to_number(revision, "revision", 1), physical=physical
    )
    return Call(methods.COMPACT, request, lambda _: None)


def grant(ttl_s: int, lease_id: int) -> Call[tuple[int, int]]:
    """Grant a lease; the result is its ID and TTL."""
    request = rpc_pb2.LeaseGrantRequest(
        TTL=to_number(ttl_s, "ttl_s", 1), ID=to_number(lease_id, "lease_id")
    )
    method = methods.GRANT_ID if lease_id else methods.GRANT
    return Call(method, request, lambda response: (response.ID, response.TTL))


def repeatable_grant(ttl_s: int, lease_id: int) -> Call[tuple[int, int]]:
    """Grant a lease for a caller that accepts LEASE_EXIST, so that retries are safe."""
    call = grant(ttl_s, lease_id)
    return Call(methods.GRANT, call.request, call.decode)


def revoke(lease: SupportsIndex) -> Call[None]:
    request = rpc_pb2.LeaseRevokeRequest(ID=to_number(lease, "lease"))
    return Call(methods.REVOKE, request, lambda _: None)


def time_to_live(lease: SupportsIndex, keys: bool) -> Call[LeaseInfo]:
    return Call(
        methods.TIME_TO_LIVE,
        rpc_pb2.LeaseTimeToLiveRequest(ID=to_number(lease, "lease"), keys=keys),
        lambda response: LeaseInfo(
            response.ID, response.TTL, response.grantedTTL, tuple(response.keys)
        ),
    )


def leases() -> Call[list[int]]:
    return Call(
        methods.LEASES,
        rpc_pb2.LeaseLeasesRequest(),
        lambda response: [lease.ID for lease in response.leases],
    )


def hash_kv(revision: int) -> Call[HashResult]:
    def decode(response: rpc_pb2.HashKVResponse) -> HashResult:
        hash_revision = response.hash_revision or revision or response.header.revision
        return HashResult(response.hash, hash_revision, response.compact_revision)

    request = rpc_pb2.HashKVRequest(revision=to_number(revision, "revision"))
    return Call(methods.HASH_KV, request, decode)


def size() -> Call[StoreSize]:
    def decode(response: rpc_pb2.StatusResponse) -> StoreSize:
        return StoreSize(response.dbSize, response.dbSizeInUse)

    return Call(methods.STATUS, rpc_pb2.StatusRequest(), decode)


def defragment() -> Call[None]:
    return Call(methods.DEFRAGMENT, rpc_pb2.DefragmentRequest(), lambda response: None)


def watch(
    span: Span, start_revision: int = 0, after: Position | None = None
) -> rpc_pb2.WatchCreateRequest:
    """Build a watch request. Raises UsageError if the start or the range is invalid."""
    if after is not None:
        if not isinstance(after, Position):
            raise UsageError(
                f"after={after!r} is not a position; save str(event.position), and "
                "pass after=Position.parse(saved)"
            )
        if start_revision:
            raise UsageError("pass either start_revision= or after=, not both")
        start_revision = to_number(after.revision, "revision") + (not after.key)
    key, end = span
    if b"\x00" < end <= key:
        raise UsageError("the range to watch is empty: end must be greater than start")
    start = to_number(start_revision, "start_revision")
    return rpc_pb2.WatchCreateRequest(key=key, range_end=end, start_revision=start)
