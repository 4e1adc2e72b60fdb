"""Queues of keys, which locks and elections are based on.

Each client has a key below a common prefix, attached to its lease. The key with the
lowest create revision is first; the others wait until the keys before them are deleted.
etcd's Go package ``concurrency`` uses the same scheme, so its clients can share a queue
with these services.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from revstore.api.procedures import Caller, ClientGoneError
from revstore.errors import ApiError
from revstore.proto import kv_pb2, rpc_pb2

SESSION_TTL_S = 60
"""TTL of the lease for clients without one; it is not renewed."""


def prefix_of(name: bytes) -> bytes:
    """Return the key prefix of a lock or an election."""
    return name + b"/"


def end_of(prefix: bytes) -> bytes:
    """Return the end of the key range of a prefix."""
    return prefix[:-1] + b"0"


async def lease_or_new(caller: Caller, lease: int) -> int:
    """Return the client's lease or grant a new one. Raises: ApiError."""
    if lease:
        return lease
    request = rpc_pb2.LeaseGrantRequest(TTL=SESSION_TTL_S)
    granted = await caller.call("Lease/LeaseGrant", request, rpc_pb2.LeaseGrantResponse)
    return granted.ID


async def read(caller: Caller, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
    """Read keys. Raises: ApiError."""
    response: rpc_pb2.RangeResponse = await caller.call(
        "KV/Range", request, rpc_pb2.RangeResponse
    )
    return response


async def first(caller: Caller, prefix: bytes) -> rpc_pb2.RangeResponse:
    """Read the first key of the queue; no key if it is empty. Raises: ApiError."""
    return await read(
        caller,
        rpc_pb2.RangeRequest(
            key=prefix,
            range_end=end_of(prefix),
            limit=1,
            sort_target=rpc_pb2.RangeRequest.CREATE,
            sort_order=rpc_pb2.RangeRequest.ASCEND,
        ),
    )


async def line_up(
    caller: Caller, key: bytes, value: bytes, lease: int
) -> tuple[rpc_pb2.TxnResponse, kv_pb2.KeyValue]:
    """Create the client's key if it does not exist, and return it.

    Raises: ApiError.
    """
    request = rpc_pb2.TxnRequest(compare=[created_at(key, 0)])
    request.success.add().request_put.CopyFrom(
        rpc_pb2.PutRequest(key=key, value=value, lease=lease)
    )
    request.failure.add().request_range.key = key
    done = await commit(caller, request)
    if done.succeeded:
        revision = done.header.revision
        return done, kv_pb2.KeyValue(key=key, value=value, create_revision=revision)
    return done, done.responses[0].response_range.kvs[0]


@asynccontextmanager
async def in_line(caller: Caller, own: kv_pb2.KeyValue) -> AsyncIterator[None]:
    """Delete the client's key if the block fails.

    A key that is left would get to the head, with no client to release it.
    """
    try:
        yield
    except (ApiError, ClientGoneError):
        await leave(caller, own)
        raise


async def wait_for_head(
    caller: Caller, prefix: bytes, own: kv_pb2.KeyValue, lost: ApiError
) -> rpc_pb2.RangeResponse:
    """Wait until no older key is left; returns the client's key.

    Raises:
        ApiError: ``lost`` if the key is gone: its lease has expired in the meantime.
        ClientGoneError: the client has gone away.
    """
    request = rpc_pb2.RangeRequest(
        key=prefix,
        range_end=end_of(prefix),
        limit=1,
        sort_target=rpc_pb2.RangeRequest.CREATE,
        sort_order=rpc_pb2.RangeRequest.DESCEND,
        max_create_revision=own.create_revision - 1,
    )
    while own.create_revision > 1:
        response = await read(caller, request)
        if not response.kvs:
            break
        # Only the next in line, so that a release wakes one client and not all.
        await _wait_for_deletion(
            caller, response.kvs[0].key, response.header.revision + 1
        )
    response = await read(caller, rpc_pb2.RangeRequest(key=own.key))
    if [kv.create_revision for kv in response.kvs] != [own.create_revision]:
        raise lost.fresh()
    if caller.is_gone:
        raise ClientGoneError
    return response


async def _wait_for_deletion(caller: Caller, key: bytes, revision: int) -> None:
    with caller.watch(key, revision) as watch:
        while (changes := await watch.next()) is not None:
            if any(event.type == kv_pb2.Event.DELETE for event in changes.events):
                return


async def leave(caller: Caller, own: kv_pb2.KeyValue) -> rpc_pb2.TxnResponse:
    """Delete the client's key, unless it was recreated. Raises: ApiError."""
    request = rpc_pb2.TxnRequest(compare=[created_at(own.key, own.create_revision)])
    request.success.add().request_delete_range.key = own.key
    return await commit(caller, request)


async def commit(caller: Caller, request: rpc_pb2.TxnRequest) -> rpc_pb2.TxnResponse:
    """Commit a transaction. Raises: ApiError."""
    done: rpc_pb2.TxnResponse = await caller.call(
        "KV/Txn", request, rpc_pb2.TxnResponse
    )
    return done


def created_at(key: bytes, revision: int) -> rpc_pb2.Compare:
    """Compare the create revision of a key; 0 means that it does not exist."""
    return rpc_pb2.Compare(
        key=key, target=rpc_pb2.Compare.CREATE, create_revision=revision
    )
