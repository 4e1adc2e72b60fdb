"""Normalize responses for comparison, ignoring IDs, terms and unspecified order."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from google.protobuf.message import Message

from revstore.errors import ApiError
from revstore.proto import rpc_pb2 as rpc
from tests.support.differential.ops import one_line

TTL_TOLERANCE_S = 120
"""The TTLs that the tests grant differ by far more than this."""

STABLE_SORT_MAX = 12
"""Go's sort is stable up to this many elements."""

SORT_KEYS: dict[int, Callable[[Any], Any]] = {
    rpc.RangeRequest.VERSION: lambda kv: kv.version,
    rpc.RangeRequest.CREATE: lambda kv: kv.create_revision,
    rpc.RangeRequest.MOD: lambda kv: kv.mod_revision,
    rpc.RangeRequest.VALUE: lambda kv: kv.value,
}


def normalize(response: Any) -> Any:
    """Strip member-specific fields from a response, and sort unordered lists."""
    if isinstance(response, ApiError):
        return response
    header = getattr(response, "header", None)
    if header is not None and response.HasField("header"):
        header.ClearField("cluster_id")
        header.ClearField("member_id")
        header.ClearField("raft_term")
    if isinstance(response, rpc.LeaseTimeToLiveResponse):
        response.keys.sort()
    if isinstance(response, rpc.LeaseLeasesResponse):
        response.leases.sort(key=lambda lease: lease.ID)
    return response


def difference(request: Message, expected: Any, actual: Any) -> str | None:
    """Describe how two normalized responses differ, or return None."""
    if isinstance(expected, ApiError) or isinstance(actual, ApiError):
        return None if expected == actual else describe(expected, actual)
    if isinstance(expected, rpc.LeaseTimeToLiveResponse):
        if abs(expected.TTL - actual.TTL) > TTL_TOLERANCE_S:
            return describe(expected, actual)
        expected.TTL = actual.TTL
    if isinstance(request, rpc.RangeRequest):
        normalize_ties(request, expected, actual)
    elif isinstance(request, rpc.TxnRequest):
        _normalize_txn(request, expected, actual)
    return None if expected == actual else describe(expected, actual)


def describe(expected: Any, actual: Any) -> str:
    return f"  etcd:     {_text(expected)}\n  revstore: {_text(actual)}"


def _text(response: Any) -> str:
    if isinstance(response, ApiError):
        return f"error {response.code} {response.message}"
    return one_line(response, 3000)


def normalize_ties(request: rpc.RangeRequest, expected: Any, actual: Any) -> None:
    """Put rows with equal sort keys in the same order on both sides.

    Go's sort is unstable for more than a few rows. With a limit, any subset of the last
    group of ties may be returned, so only the sort keys of those rows are compared.
    """
    sort_key = SORT_KEYS.get(request.sort_target)
    if sort_key is None or expected.count <= STABLE_SORT_MAX:
        return
    if request.keys_only and request.sort_target == rpc.RangeRequest.VALUE:
        _ignore_order(expected, actual)
        return
    keys = list(map(sort_key, expected.kvs))
    if keys != list(map(sort_key, actual.kvs)):
        return
    for response in (expected, actual):
        if expected.more and keys:
            del response.kvs[keys.index(keys[-1]) :]
        response.kvs.sort(key=lambda row: (sort_key(row), row.key))


def _ignore_order(expected: Any, actual: Any) -> None:
    """Ignore row order, for a keys-only response that is sorted by value."""
    if expected.more and len(expected.kvs) == len(actual.kvs):
        del expected.kvs[:], actual.kvs[:]
    for response in (expected, actual):
        response.kvs.sort(key=lambda row: row.key)


def _normalize_txn(request: rpc.TxnRequest, expected: Any, actual: Any) -> None:
    branch = request.success if expected.succeeded else request.failure
    if len(expected.responses) != len(branch) or len(actual.responses) != len(branch):
        return
    for op, left, right in zip(
        branch, expected.responses, actual.responses, strict=True
    ):
        if left.WhichOneof("response") != right.WhichOneof("response"):
            return
        if op.HasField("request_range"):
            normalize_ties(op.request_range, left.response_range, right.response_range)
        elif op.HasField("request_txn"):
            _normalize_txn(op.request_txn, left.response_txn, right.response_txn)
