"""The operations used in a differential run.

Each operation holds its complete request, so a recorded list can be replayed without
the generator. Server-assigned lease IDs never appear in it.
"""

from __future__ import annotations

from typing import Any

import msgspec
from google.protobuf.message import Message

from revstore.proto import rpc_pb2 as rpc

UNARY: dict[str, tuple[str, Any, Any]] = {
    method.name: (
        f"/{service.full_name}/{method.name}",
        getattr(rpc, method.input_type.name),
        getattr(rpc, method.output_type.name),
    )
    for service in rpc.DESCRIPTOR.services_by_name.values()
    for method in service.methods
    if not method.server_streaming
}
"""Unary methods by name: path, request type, response type."""

TXN_OPS_MAX = 12
"""The --max-txn-ops value for both servers."""

READS = frozenset({"Range", "LeaseTimeToLive", "LeaseLeases", "HashKV"})
"""Read-only methods, which may run concurrently."""

PROGRESS = rpc.WatchRequest(progress_request=rpc.WatchProgressRequest())


class Op(msgspec.Struct, frozen=True):
    """An operation to run on both servers."""

    def __str__(self) -> str:
        values = map(one_line, msgspec.structs.astuple(self))
        return " ".join([type(self).__name__, *values])


class Unary(Op, frozen=True):
    """A unary call."""

    name: str
    request: Message


class RangeStream(Op, frozen=True):
    """A RangeStream call, compared with etcd's Range."""

    request: rpc.RangeRequest


class KeepAlive(Op, frozen=True):
    """Renew these leases in order on one keep-alive stream."""

    leases: tuple[int, ...]


class AutoIdLease(Op, frozen=True):
    """Grant, query and revoke a lease with a server-assigned ID."""

    ttl: int


class Watch(Op, frozen=True):
    """One request on one of the watch streams."""

    stream: int
    request: rpc.WatchRequest


class NegativeWatch(Op, frozen=True):
    """A watch from a negative revision, on a separate stream."""

    request: rpc.WatchRequest


class CloseWatches(Op, frozen=True):
    """Close one watch stream from the client side."""

    stream: int


class Restart(Op, frozen=True):
    """Restart both servers with SIGTERM or SIGKILL."""

    kill: bool


class CompareHistory(Op, frozen=True):
    """Compare HashKV at every revision that has not been compacted."""


def create_watch(**fields: Any) -> rpc.WatchRequest:
    return rpc.WatchRequest(create_request=rpc.WatchCreateRequest(**fields))


def one_line(value: object, length_max: int = 600) -> str:
    """Format a value on one line, truncating it if necessary."""
    text = " ".join(str(value).split())
    return text if len(text) <= length_max else text[:length_max] + "..."
