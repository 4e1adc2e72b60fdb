"""Normalize responses for comparison, ignoring ids, terms and unspecified order."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from google.protobuf.message import Message

from revstore.errors import ApiError
from revstore.proto import rpc_pb2 as rpc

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
        keys = sorted(response.keys)
        del response.keys[:]
        response.keys.extend(keys)
    if isinstance(response, rpc.LeaseLeasesResponse):
        leases = sorted(response.leases, key=lambda lease: lease.ID)
        del response.leases[:]
        response.leases.extend(leases)
    return response


def difference(request: Message, expected: Any, got: Any) -> str | None:
    """Describe how two normalized responses differ, or return None."""
    if isinstance(expected, ApiError) or isinstance(got, ApiError):
        same = (
            isinstance(expected, ApiError)
            and isinstance(got, ApiError)
            and (expected.code, expected.message) == (got.code, got.message)
        )
        return None if same else _describe(expected, got)
    if isinstance(expected, rpc.LeaseTimeToLiveResponse):
        if abs(expected.TTL - got.TTL) > TTL_TOLERANCE_S:
            return _describe(expected, got)
        expected.TTL = got.TTL
    if isinstance(request, rpc.RangeRequest):
        normalize_ties(request, expected, got)
    elif isinstance(request, rpc.TxnRequest):
        _normalize_txn(request, expected, got)
    return None if expected == got else _describe(expected, got)


def _describe(expected: Any, got: Any) -> str:
    return f"  etcd:     {_text(expected)}\n  revstore: {_text(got)}"


def _text(response: Any) -> str:
    if isinstance(response, ApiError):
        return f"error {response.code} {response.message}"
    text = " ".join(str(response).split())
    return text if len(text) < 3000 else f"{text[:3000]}..."


def normalize_ties(request: rpc.RangeRequest, expected: Any, got: Any) -> None:
    """Put rows with equal sort keys in the same order on both sides.

    Go's sort is unstable for more than a few rows. A limit may then keep any rows of
    the last group, so only their sort keys are compared.
    """
    sort_key = SORT_KEYS.get(request.sort_target)
    if sort_key is None or expected.count <= STABLE_SORT_MAX:
        return
    if request.keys_only and request.sort_target == rpc.RangeRequest.VALUE:
        _ignore_order(expected, got)
        return
    rows, others = list(expected.kvs), list(got.kvs)
    if list(map(sort_key, rows)) != list(map(sort_key, others)):
        return
    if expected.more and rows:
        last = sort_key(rows[-1])
        rows = [row for row in rows if sort_key(row) != last]
        others = [row for row in others if sort_key(row) != last]
    for response, kvs in ((expected, rows), (got, others)):
        order = {
            value: index
            for index, value in enumerate(dict.fromkeys(map(sort_key, kvs)))
        }
        kvs.sort(key=lambda row: (order[sort_key(row)], row.key))
        del response.kvs[:]
        response.kvs.extend(kvs)


def _ignore_order(expected: Any, got: Any) -> None:
    """Handle a sort by values that the response does not include."""
    if expected.more or len(expected.kvs) != len(got.kvs):
        if len(expected.kvs) == len(got.kvs):
            del expected.kvs[:], got.kvs[:]
        return
    for response in (expected, got):
        rows = sorted(response.kvs, key=lambda row: row.key)
        del response.kvs[:]
        response.kvs.extend(rows)


def _normalize_txn(request: rpc.TxnRequest, expected: Any, got: Any) -> None:
    branch = request.success if expected.succeeded else request.failure
    if len(expected.responses) != len(branch) or len(got.responses) != len(branch):
        return
    for op, left, right in zip(branch, expected.responses, got.responses, strict=True):
        if left.WhichOneof("response") != right.WhichOneof("response"):
            return
        if op.HasField("request_range"):
            normalize_ties(op.request_range, left.response_range, right.response_range)
        elif op.HasField("request_txn"):
            _normalize_txn(op.request_txn, left.response_txn, right.response_txn)
