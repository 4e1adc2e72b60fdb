"""The service v3lockpb.Lock.

A lock does not stop a client that has lost it: see ``docs/locks.md``.
"""

from __future__ import annotations

from revstore.api.procedures import Caller, method
from revstore.api.queueing import (
    in_line,
    lease_or_new,
    line_up,
    prefix_of,
    wait_for_head,
)
from revstore.errors import ApiError, Code
from revstore.interfaces.transport import Method, ServiceTable
from revstore.proto import rpc_pb2, v3lock_pb2

SESSION_EXPIRED = ApiError(Code.UNKNOWN, "mutex: session is expired")


def methods(table: ServiceTable) -> list[Method]:
    """Return the methods of the service, which call those in ``table``."""
    return [
        method(table, "/v3lockpb.Lock/Lock", v3lock_pb2.LockRequest, lock),
        method(table, "/v3lockpb.Lock/Unlock", v3lock_pb2.UnlockRequest, unlock),
    ]


async def lock(
    caller: Caller, request: v3lock_pb2.LockRequest
) -> v3lock_pb2.LockResponse:
    """Acquire a lock."""
    lease = await lease_or_new(caller, request.lease)
    prefix = prefix_of(request.name)
    _, own = await line_up(caller, prefix + b"%x" % lease, b"", lease)
    async with in_line(caller, own):
        response = await wait_for_head(caller, prefix, own, SESSION_EXPIRED)
    return v3lock_pb2.LockResponse(header=response.header, key=own.key)


async def unlock(
    caller: Caller, request: v3lock_pb2.UnlockRequest
) -> v3lock_pb2.UnlockResponse:
    """Release a lock by its key."""
    done = await caller.call(
        "KV/DeleteRange",
        rpc_pb2.DeleteRangeRequest(key=request.key),
        rpc_pb2.DeleteRangeResponse,
    )
    return v3lock_pb2.UnlockResponse(header=done.header)
