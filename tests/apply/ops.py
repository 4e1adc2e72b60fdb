"""Builders for transactions and their operations."""

from __future__ import annotations

from typing import Any

from revstore.proto.rpc_pb2 import PutRequest, RequestOp, TxnRequest
from revstore.requests import Tag
from revstore.state.mvcc.write import Put


def put(key: bytes, value: bytes = b"", **fields: Any) -> RequestOp:
    return RequestOp(request_put={"key": key, "value": value, **fields})


def get(key: bytes, end: bytes = b"", **fields: Any) -> RequestOp:
    return RequestOp(request_range={"key": key, "range_end": end, **fields})


def delete(key: bytes, end: bytes = b"", **fields: Any) -> RequestOp:
    return RequestOp(request_delete_range={"key": key, "range_end": end, **fields})


def txn(*success: RequestOp, **fields: Any) -> TxnRequest:
    return TxnRequest(success=success, **fields)


def nested(*success: RequestOp, **fields: Any) -> RequestOp:
    return RequestOp(request_txn=txn(*success, **fields))


def plain_request(tag: int, put: Put) -> PutRequest | TxnRequest:
    """Return the request that a plain put stands for."""
    request = PutRequest(key=put[0], value=put[1], lease=put[2])
    return request if tag == Tag.PUT else txn(RequestOp(request_put=request))
