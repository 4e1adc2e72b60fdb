"""Describes writes as the lines of the audit log. No value is ever copied."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from typing import Any

import msgspec

from revstore.cli.output import bytes_fields
from revstore.proto import rpc_pb2
from revstore.proto.opaque import make_opaque
from revstore_member.state.apply.requests import parse_txn
from revstore_member.state.auth.info import AuthInfo

Fields = dict[str, Any]

PUT = "/etcdserverpb.KV/Put"
DELETE_RANGE = "/etcdserverpb.KV/DeleteRange"
TXN = "/etcdserverpb.KV/Txn"

_TxnResult: Any = make_opaque(
    [rpc_pb2.TxnResponse.DESCRIPTOR, rpc_pb2.ResponseOp.DESCRIPTOR],
    {"response_txn", "response_range"},
)
"""Is parsed level by level, because protobuf refuses the deepest transactions."""


class Origin(msgspec.Struct, frozen=True, gc=False):
    """Who made a change, and from where."""

    caller: AuthInfo | None = None
    address: str = ""
    certificate: str = ""

    def fields(self, time: datetime, revision: int | None) -> Fields:
        """Return what all lines of a write share; None stands for an unknown outcome."""
        user = self.caller.username if self.caller else ""
        fields: Fields = {"time": time, "user": user, "remote": self.address}
        if self.caller and self.caller.outside:
            fields["identity"] = self.caller.outside.identity
        if self.certificate:
            fields["certificate"] = self.certificate
        if revision is None:
            fields["outcome"] = "unknown"
        elif revision:
            fields["revision"] = revision
        return fields


def describe_write(
    path: str, request: bytes, response: bytes | None
) -> tuple[int | None, Iterator[Fields]]:
    """Return a write's revision and its changes.

    Without a response, the revision is None, and all possible changes are returned.
    """
    result: Any = None
    if path == PUT:
        if response is not None:
            result = rpc_pb2.PutResponse.FromString(response)
        changes = _put(rpc_pb2.PutRequest.FromString(request))
    elif path == DELETE_RANGE:
        if response is not None:
            result = rpc_pb2.DeleteRangeResponse.FromString(response)
        changes = _deletion(rpc_pb2.DeleteRangeRequest.FromString(request), result)
    else:
        if response is not None:
            result = _TxnResult.FromString(response)
        changes = _txn(parse_txn(request), result, "")
    return None if result is None else result.header.revision, changes


def lease_field(lease_id: int) -> Fields:
    """Return a lease's ID in hexadecimal, as the command-line tools take it."""
    return {"lease": f"{lease_id:x}"}


def key_deletion(key: bytes) -> Fields:
    return {"op": "delete", **bytes_fields("key", key)}


def _put(request: rpc_pb2.PutRequest) -> Iterator[Fields]:
    lease = lease_field(request.lease) if request.lease else {}
    yield {"op": "put", **bytes_fields("key", request.key), **lease}


def _deletion(request: rpc_pb2.DeleteRangeRequest, result: Any) -> Iterator[Fields]:
    if result is not None and not result.deleted:
        return
    if not request.range_end:
        yield key_deletion(request.key)
        return
    yield {
        "op": "delete-range",
        **bytes_fields("key", request.key),
        **bytes_fields("range_end", request.range_end),
        **({} if result is None else {"deleted": result.deleted}),
    }


def _txn(request: rpc_pb2.TxnRequest, result: Any, outer: str) -> Iterator[Fields]:
    branches = ("success", "failure")
    for name in branches if result is None else [branches[not result.succeeded]]:
        branch = outer + name
        for index, op in enumerate(getattr(request, name)):
            op_result = None if result is None else result.responses[index]
            yield from _txn_op(op, op_result, branch)


def _txn_op(op: rpc_pb2.RequestOp, result: Any, branch: str) -> Iterator[Fields]:
    kind = op.WhichOneof("request")
    if kind == "request_txn":
        inner = None if result is None else _TxnResult.FromString(result.response_txn)
        yield from _txn(op.request_txn, inner, f"{branch}.")
    elif kind == "request_put":
        yield from (change | {"branch": branch} for change in _put(op.request_put))
    elif kind == "request_delete_range":
        deleted = None if result is None else result.response_delete_range
        changes = _deletion(op.request_delete_range, deleted)
        yield from (change | {"branch": branch} for change in changes)
