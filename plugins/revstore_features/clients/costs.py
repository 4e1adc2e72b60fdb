"""What a call counts against a limit on requests."""

from __future__ import annotations

from google.protobuf.message import DecodeError

from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore_features.clients.registry import KEEP_ALIVE
from revstore_member.state.apply.requests import parse_txn

TXN = "/etcdserverpb.KV/Txn"

UNLIMITED = (
    KEEP_ALIVE,
    "/grpc.health.v1.Health/",
    "/etcdserverpb.Maintenance/Status",
    # Otherwise anyone could use up a user's limit, with a wrong password.
    "/etcdserverpb.Auth/Authenticate",
)
"""Prefixes of the paths that no limit applies to."""
UNLIMITED_FOR_ROOT = (
    "/etcdserverpb.Auth/",
    "/etcdserverpb.Cluster/MemberList",
    "/revstore.",
)
"""Prefixes of the paths that root needs to find a client, and to lift a limit."""
PROBES = {
    "/etcdserverpb.KV/Range": tuple(
        rpc_pb2.RangeRequest(key=b"health", serializable=choice).SerializeToString()
        for choice in (False, True)
    ),
    "/etcdserverpb.Maintenance/Alarm": (b"",),
}
"""The requests of ``endpoint health``, by path."""

COST_MAX = 4096
"""Counting a larger tree of transactions would itself hold up the member."""


def txn_cost(message: bytes) -> int:
    """Count a transaction as the most comparisons or operations that it can run."""
    try:
        pending = [parse_txn(message)]
    except (DecodeError, ApiError):
        return 1
    cost = 0
    while pending:
        txn = pending.pop()
        cost += max(len(txn.compare), len(txn.success), len(txn.failure))
        if cost >= COST_MAX:
            return COST_MAX
        ops = (*txn.success, *txn.failure)
        pending += [op.request_txn for op in ops if op.HasField("request_txn")]
    return max(cost, 1)
