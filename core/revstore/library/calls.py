"""The calls of the ``Store`` API, as etcd requests with a decoder for the response.

A connection sends them to a server or to the thread of an embedded store.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Generic, SupportsIndex, TypeVar

import msgspec
from google.protobuf.message import Message

from revstore.errors import UsageError
from revstore.library import methods
from revstore.library.conversion import Converter
from revstore.library.methods import Method
from revstore.library.numbers import to_number
from revstore.library.spans import Span
from revstore.library.txn import (
    Compare,
    Get,
    Operation,
    Txn,
    delete_result,
    make_txn,
    put_result,
    txn_result,
)
from revstore.library.values import (
    DeleteResult,
    HashResult,
    Key,
    KeyValue,
    LeaseInfo,
    Position,
    PutResult,
    TxnResult,
    to_key,
)
from revstore.proto import rpc_pb2

T = TypeVar("T")


class Call(msgspec.Struct, Generic[T], frozen=True):
    """A request, and the function that decodes its response."""

    method: Method[Any]
    request: Message
    decode: Callable[[Any], T]


def get(key: Key, revision: int, converter: Converter[T]) -> Call[KeyValue[T] | None]:
    """Read a key at a revision; 0 is the current one."""
    return Call(
        methods.RANGE,
        rpc_pb2.RangeRequest(key=to_key(key), revision=to_number(revision, "revision")),
        lambda response: converter.pair(response.kvs[0]) if response.kvs else None,
    )


def count(span: Span, revision: int) -> Call[int]:
    """Count the keys in a span."""
    request = rpc_pb2.RangeRequest(
        key=span[0],
        range_end=span[1],
        revision=to_number(revision, "revision"),
        count_only=True,
    )
    return Call(methods.RANGE, request, lambda response: int(response.count))


def newest_revision(span: Span) -> Call[int]:
    """Read the current revision; requires only permission to read the span."""
    request = rpc_pb2.RangeRequest(key=span[0], range_end=span[1], count_only=True)
    return Call(methods.RANGE, request, lambda response: int(response.header.revision))


def put(
    key: Key, value: Any, lease: SupportsIndex, prev_kv: bool, converter: Converter[T]
) -> Call[PutResult[T]]:
    """Set the value of a key."""
    request = rpc_pb2.PutRequest(
        key=to_key(key),
        value=converter.dump(value),
        lease=to_number(lease, "lease"),
        prev_kv=prev_kv,
    )
    return Call(
        methods.PUT,
        request,
        lambda response: put_result(response, response.header.revision, converter),
    )


def delete(span: Span, prev_kv: bool, converter: Converter[T]) -> Call[DeleteResult[T]]:
    """Delete the keys of a span."""
    request = rpc_pb2.DeleteRangeRequest(
        key=span[0], range_end=span[1], prev_kv=prev_kv
    )
    return Call(
        methods.DELETE,
        request,
        lambda response: delete_result(response, response.header.revision, converter),
    )


def txn(
    compare: Sequence[Compare[Any]],
    success: Sequence[Operation[Any]],
    failure: Sequence[Operation[Any]],
    converter: Converter[T],
) -> Call[TxnResult[T]]:
    """Run a transaction. One that only reads may be retried like any other read."""
    success, failure = tuple(success), tuple(failure)
    request = make_txn(Txn(compare, success, failure), converter)
    is_read = {*map(type, success), *map(type, failure)} <= {Get}
    return Call(
        methods.READ_TXN if is_read else methods.TXN,
        request,
        lambda response: txn_result(response, response.header.revision, converter),
    )


def compact(revision: int, physical: bool) -> Call[None]:
    """Discard the history before a revision."""
    request = rpc_pb2.CompactionRequest(
        revision=to_number(revision, "revision", 1), physical=physical
    )
    return Call(methods.COMPACT, request, lambda _: None)


def grant(ttl_s: int, lease_id: int) -> Call[tuple[int, int]]:
    """Grant a lease; returns its id and time to live."""
    request = rpc_pb2.LeaseGrantRequest(
        TTL=to_number(ttl_s, "ttl_s", 1), ID=to_number(lease_id, "lease_id")
    )
    return Call(
        methods.GRANT_ID if lease_id else methods.GRANT,
        request,
        lambda response: (response.ID, response.TTL),
    )


def revoke(lease: SupportsIndex) -> Call[None]:
    """Revoke a lease and delete its keys."""
    request = rpc_pb2.LeaseRevokeRequest(ID=to_number(lease, "lease"))
    return Call(methods.REVOKE, request, lambda _: None)


def time_to_live(lease: SupportsIndex, keys: bool) -> Call[LeaseInfo]:
    """Read the remaining time to live of a lease, and its keys."""
    return Call(
        methods.TIME_TO_LIVE,
        rpc_pb2.LeaseTimeToLiveRequest(ID=to_number(lease, "lease"), keys=keys),
        lambda response: LeaseInfo(
            response.ID, response.TTL, response.grantedTTL, tuple(response.keys)
        ),
    )


def leases() -> Call[list[int]]:
    """List the ids of all leases."""
    return Call(
        methods.LEASES,
        rpc_pb2.LeaseLeasesRequest(),
        lambda response: [lease.ID for lease in response.leases],
    )


def hash_kv(revision: int) -> Call[HashResult]:
    """Compute etcd's HashKV."""

    def decode(response: rpc_pb2.HashKVResponse) -> HashResult:
        at = response.hash_revision or revision or response.header.revision
        return HashResult(response.hash, at, response.compact_revision)

    request = rpc_pb2.HashKVRequest(revision=to_number(revision, "revision"))
    return Call(methods.HASH_KV, request, decode)


def watch(
    span: Span,
    start_revision: int = 0,
    after: Position | None = None,
    *,
    prev_kv: bool = False,
    puts: bool = True,
    deletes: bool = True,
    progress: bool = False,
) -> rpc_pb2.WatchCreateRequest:
    """Create a watch request.

    Raises:
        UsageError: the start is invalid, or the range is empty.
    """
    if after is not None:
        if not isinstance(after, Position):
            raise UsageError(
                f"after={after!r} is not a position; save str(event.position), and "
                "pass after=Position.parse(saved)"
            )
        if start_revision:
            raise UsageError("a watch begins at start_revision= or after=, not both")
        start_revision = to_number(after.revision, "revision") + (not after.key)
    if span[1] > b"\x00" and span[1] <= span[0]:
        raise UsageError("the range to watch is empty: its end is not after its start")
    filters = [] if puts else [rpc_pb2.WatchCreateRequest.NOPUT]
    filters += [] if deletes else [rpc_pb2.WatchCreateRequest.NODELETE]
    return rpc_pb2.WatchCreateRequest(
        key=span[0],
        range_end=span[1],
        start_revision=to_number(start_revision, "start_revision"),
        prev_kv=prev_kv,
        filters=filters,
        progress_notify=progress,
    )
