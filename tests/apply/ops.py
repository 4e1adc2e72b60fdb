"""Builders for transactions and their operations."""

from __future__ import annotations

from typing import Any

from revstore.proto.rpc_pb2 import RequestOp, TxnRequest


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
