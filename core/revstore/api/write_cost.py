"""Write size estimates for the quota check, matching etcd's.

This is only an early check; at apply time, the NOSPACE alarm has the final say.
"""

from __future__ import annotations

from collections.abc import Iterable

from revstore.proto import rpc_pb2

PUT_COST = 256
"""Per-put overhead in bytes, on top of the key and value."""

LEASE_COST = 64
"""Estimated size of a lease in bytes."""


def txn_cost(request: rpc_pb2.TxnRequest) -> int:
    """Return the size of the larger branch's puts, including nested ones."""
    return max(_branch_cost(request.success), _branch_cost(request.failure))


def _branch_cost(branch: Iterable[rpc_pb2.RequestOp]) -> int:
    cost = 0
    for operation in branch:
        kind = operation.WhichOneof("request")
        if kind == "request_put":
            put = operation.request_put
            cost += PUT_COST + len(put.key) + len(put.value)
        elif kind == "request_txn":
            cost += txn_cost(operation.request_txn)
    return cost
