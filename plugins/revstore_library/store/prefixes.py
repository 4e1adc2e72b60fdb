"""Translates the keys of a namespace to those of its store, and back.

The prefix itself is no key of the namespace, because a key must not be empty.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from copy import deepcopy
from typing import Any, TypeVar

from google.protobuf.message import Message
from msgspec.structs import replace

from revstore.proto import kv_pb2, rpc_pb2
from revstore_library.store.arguments import prefix_span
from revstore_library.store.calls import Call
from revstore_library.store.txn import Txn
from revstore_library.store.values import KeyValue, WatchBatch, WatchEvent
from revstore_library.store.watch_cursor import WatchItem

T = TypeVar("T")
M = TypeVar("M", bound=Message)

_SELECTIONS = (
    rpc_pb2.RangeRequest,
    rpc_pb2.DeleteRangeRequest,
    rpc_pb2.WatchCreateRequest,
    rpc_pb2.Compare,
)


def prefix_request(prefix: bytes, request: M, txn: Txn[Any] | None = None) -> M:
    """Return a copy with the store's keys; the caller may send its own again."""
    request = deepcopy(request)
    _add(prefix, request, txn)
    return request


def prefix_call(prefix: bytes, call: Call[T]) -> Call[T]:
    """Return the call for the store. Its result has the namespace's keys."""

    def decode(response: Message) -> T:
        response = deepcopy(response)  # A recording reads the original afterwards.
        _strip(prefix, response)
        return call.decode(response)

    return Call(call.method, prefix_request(prefix, call.request, call.txn), decode)


def _add(prefix: bytes, request: Message, txn: Txn[Any] | None = None) -> None:
    if isinstance(request, _SELECTIONS):
        span = request.key, request.range_end
        request.key, request.range_end = prefix_span(prefix, span)
    elif isinstance(request, rpc_pb2.PutRequest):
        request.key = prefix + request.key
    elif isinstance(request, rpc_pb2.TxnRequest):
        _add_to_txn(prefix, request, txn)


def _add_to_txn(
    prefix: bytes, request: rpc_pb2.TxnRequest, txn: Txn[Any] | None
) -> None:
    """``txn`` is the request's source, which knows the conditions to leave alone."""
    for index, compare in enumerate(request.compare):
        if txn is None or txn.compare[index].namespace is None:
            _add(prefix, compare)
    sources = [] if txn is None else [*txn.success, *txn.failure]
    for index, op in enumerate([*request.success, *request.failure]):
        source = sources[index] if sources else None
        nested = source if isinstance(source, Txn) else None
        _add(prefix, _content(op), nested)


def _strip(prefix: bytes, response: Message) -> None:
    pairs: Iterable[kv_pb2.KeyValue] = ()
    if isinstance(response, rpc_pb2.RangeResponse):
        pairs = response.kvs
    elif isinstance(response, rpc_pb2.DeleteRangeResponse):
        pairs = response.prev_kvs
    elif isinstance(response, rpc_pb2.PutResponse) and response.HasField("prev_kv"):
        pairs = [response.prev_kv]
    elif isinstance(response, rpc_pb2.TxnResponse):
        for op in response.responses:
            _strip(prefix, _content(op))
    elif isinstance(response, rpc_pb2.LeaseTimeToLiveResponse):
        # A lease belongs to the whole store, and may have keys elsewhere.
        ours = [key for key in response.keys if key.startswith(prefix)]
        response.keys[:] = [key[len(prefix) :] for key in ours if key != prefix]
    for pair in pairs:
        pair.key = pair.key[len(prefix) :]


def _content(op: rpc_pb2.RequestOp | rpc_pb2.ResponseOp) -> Message:
    """Return the one request or response that an operation holds."""
    content: Message = op.ListFields()[0][1]
    return content


def strip_pair(prefix: bytes, pair: KeyValue) -> KeyValue:
    return replace(pair, key=pair.key[len(prefix) :])


def strip_items(prefix: bytes, items: Sequence[WatchItem]) -> list[WatchItem]:
    """Return a watch's items with the namespace's keys."""

    def strip(event: WatchEvent) -> WatchEvent:
        prev = event.prev and strip_pair(prefix, event.prev)
        return WatchEvent(event.type, strip_pair(prefix, event.kv), prev)

    return [
        WatchBatch(item.revision, tuple(map(strip, item.events)))
        if isinstance(item, WatchBatch)
        else item
        for item in items
    ]
