"""Builders for transactions and their operations."""

from __future__ import annotations

from typing import Any

from revstore.common.steps import finish
from revstore.proto.rpc_pb2 import RequestOp, TxnRequest
from revstore_member.state.apply import validate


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


def check_txn_request(request: TxnRequest, max_ops: int) -> None:
    """Validate a transaction, with all its steps."""
    if steps := validate.check_txn_request(request, max_ops):
        finish(steps)
