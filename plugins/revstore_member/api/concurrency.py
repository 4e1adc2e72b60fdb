"""The v3lockpb.Lock and v3electionpb.Election services.

Each client creates a key under a common prefix, attached to its lease. The key with the
lowest create revision wins, and the others wait for their predecessors to be deleted.
etcd's Go ``concurrency`` package uses the same scheme, so the two interoperate.

Nothing stops a client from acting on a lock it has lost; see ``docs/library.md``.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial

from google.protobuf.message import Message

from revstore.errors import ApiError, Code
from revstore.interfaces.transport import Method, ServiceTable
from revstore.proto import rpc_pb2
from revstore.proto import v3election_pb2 as election
from revstore.proto.kv_pb2 import Event, KeyValue
from revstore.proto.v3lock_pb2 import (
    LockRequest,
    LockResponse,
    UnlockRequest,
    UnlockResponse,
)
from revstore_member.api.procedures import (
    Caller,
    ClientGoneError,
    Identify,
    OnFailure,
    procedure_method,
)

SESSION_TTL_S = 60
"""Clients that supply no lease get one with this TTL. It is never renewed."""

SESSION_EXPIRED = ApiError(Code.UNKNOWN, "mutex: session is expired")
NOT_LEADER = ApiError(Code.UNKNOWN, "election: not leader")
NO_LEADER = ApiError(Code.UNKNOWN, "election: no leader")
LEADER_MISSING = ApiError(Code.UNKNOWN, '"leader" field must be provided')


def methods(
    table: ServiceTable, identify: Identify, on_failure: OnFailure
) -> list[Method]:
    """Build both services on top of the methods in ``table``."""
    method = partial(procedure_method, table, identify, on_failure)
    return [
        method("/v3lockpb.Lock/Lock", _lock),
        method("/v3lockpb.Lock/Unlock", _unlock),
        method("/v3electionpb.Election/Campaign", _campaign),
        method("/v3electionpb.Election/Proclaim", _proclaim),
        method("/v3electionpb.Election/Leader", _leader),
        method("/v3electionpb.Election/Observe", _observe),
        method("/v3electionpb.Election/Resign", _resign),
    ]


async def _lock(caller: Caller, request: LockRequest) -> LockResponse:
    lease = request.lease or await _grant_lease(caller)
    async with _enqueue(caller, request.name, b"", lease) as (_, our_kv):
        header = await _wait_until_first(caller, request.name, our_kv, SESSION_EXPIRED)
    return LockResponse(header=header, key=our_kv.key)


async def _unlock(caller: Caller, request: UnlockRequest) -> UnlockResponse:
    delete = rpc_pb2.DeleteRangeRequest(key=request.key)
    response = await caller.call("KV/DeleteRange", delete, rpc_pb2.DeleteRangeResponse)
    return UnlockResponse(header=response.header)


async def _campaign(caller: Caller, request: election.CampaignRequest) -> Message:
    lease = request.lease or await _grant_lease(caller)
    async with _enqueue(caller, request.name, request.value, lease) as (header, our_kv):
        if our_kv.value != request.value:
            await _update(caller, our_kv, request.value, lease)
        await _wait_until_first(caller, request.name, our_kv, NOT_LEADER)
    leader = election.LeaderKey(
        name=request.name, key=our_kv.key, rev=our_kv.create_revision, lease=lease
    )
    return election.CampaignResponse(header=header, leader=leader)


async def _proclaim(caller: Caller, request: election.ProclaimRequest) -> Message:
    our_kv = _leader_key(request)
    lease = request.leader.lease or await _grant_lease(caller)
    header = await _update(caller, our_kv, request.value, lease)
    return election.ProclaimResponse(header=header)


async def _resign(caller: Caller, request: election.ResignRequest) -> Message:
    return election.ResignResponse(header=await _delete(caller, _leader_key(request)))


async def _leader(caller: Caller, request: election.LeaderRequest) -> Message:
    response = await _peek(caller, request.name, "ASCEND")
    if not response.kvs:
        raise NO_LEADER.fresh()
    return election.LeaderResponse(header=response.header, kv=response.kvs[0])


async def _observe(caller: Caller, request: election.LeaderRequest) -> None:
    """Send each new leader and every value it proclaims."""
    while True:
        leader = await _wait_for_leader(caller, request.name)
        if leader is None:
            continue
        await caller.send(leader)
        with caller.watch(leader.kv.key, leader.header.revision + 1) as watch:
            async for header, event in watch:
                if event.type == Event.DELETE:
                    break
                await caller.send(election.LeaderResponse(header=header, kv=event.kv))


async def _wait_for_leader(
    caller: Caller, name: bytes
) -> election.LeaderResponse | None:
    """Return the current or next leader, or None if the watch was compacted."""
    response = await _peek(caller, name, "ASCEND")
    if response.kvs:
        return election.LeaderResponse(header=response.header, kv=response.kvs[0])
    with caller.watch(name + b"/", response.header.revision + 1, name + b"0") as watch:
        async for header, event in watch:
            if event.type == Event.PUT:
                # Rewind, so that the next watch does not skip later events.
                header.revision = event.kv.mod_revision
                return election.LeaderResponse(header=header, kv=event.kv)
    return None


@asynccontextmanager
async def _enqueue(
    caller: Caller, name: bytes, value: bytes, lease: int
) -> AsyncIterator[tuple[rpc_pb2.ResponseHeader, KeyValue]]:
    """Create the client's key if necessary, and delete it if the block fails."""
    our_kv = KeyValue(key=b"%s/%x" % (name, lease), value=value)
    put = rpc_pb2.PutRequest(key=our_kv.key, value=value, lease=lease)
    get = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=our_kv.key))
    response = await _txn(caller, our_kv, rpc_pb2.RequestOp(request_put=put), get)
    if response.succeeded:
        our_kv.create_revision = response.header.revision
    else:
        our_kv = response.responses[0].response_range.kvs[0]
    try:
        yield response.header, our_kv
    except (ApiError, ClientGoneError):
        # An abandoned key would eventually win, with no client to release it.
        # A client that has lost its access keeps the key until its lease ends.
        with suppress(ApiError):
            await _delete(caller, our_kv)
        raise


async def _wait_until_first(
    caller: Caller, name: bytes, our_kv: KeyValue, expired: ApiError
) -> rpc_pb2.ResponseHeader:
    """Wait until no older key remains. Raise ``expired`` if our key was deleted."""
    while our_kv.create_revision > 1:
        response = await _peek(caller, name, "DESCEND", our_kv.create_revision - 1)
        if not response.kvs:
            break
        # Watch only our predecessor, to avoid a thundering herd.
        with caller.watch(response.kvs[0].key, response.header.revision + 1) as watch:
            async for _, event in watch:
                if event.type == Event.DELETE:
                    break
    request = rpc_pb2.RangeRequest(key=our_kv.key)
    response = await caller.call("KV/Range", request, rpc_pb2.RangeResponse)
    if [kv.create_revision for kv in response.kvs] != [our_kv.create_revision]:
        raise expired.fresh()
    if caller.disconnected:
        raise ClientGoneError
    return response.header


async def _peek(
    caller: Caller, name: bytes, order: str, revision_max: int = 0
) -> rpc_pb2.RangeResponse:
    """Read the oldest or newest key in a queue."""
    request = rpc_pb2.RangeRequest(
        key=name + b"/",
        range_end=name + b"0",
        limit=1,
        sort_target="CREATE",
        sort_order=order,
        max_create_revision=revision_max,
    )
    return await caller.call("KV/Range", request, rpc_pb2.RangeResponse)


async def _update(
    caller: Caller, our_kv: KeyValue, value: bytes, lease: int
) -> rpc_pb2.ResponseHeader:
    put = rpc_pb2.PutRequest(key=our_kv.key, value=value, lease=lease)
    response = await _txn(caller, our_kv, rpc_pb2.RequestOp(request_put=put))
    if not response.succeeded:
        raise NOT_LEADER.fresh()
    return response.header


async def _delete(caller: Caller, our_kv: KeyValue) -> rpc_pb2.ResponseHeader:
    delete = rpc_pb2.RequestOp(request_delete_range={"key": our_kv.key})
    return (await _txn(caller, our_kv, delete)).header


async def _txn(
    caller: Caller,
    kv: KeyValue,
    success: rpc_pb2.RequestOp,
    *failure: rpc_pb2.RequestOp,
) -> rpc_pb2.TxnResponse:
    """Run ``success`` if the key's create revision matches (0 means absent)."""
    compare = rpc_pb2.Compare(
        key=kv.key, target="CREATE", create_revision=kv.create_revision
    )
    request = rpc_pb2.TxnRequest(compare=[compare], success=[success], failure=failure)
    return await caller.call("KV/Txn", request, rpc_pb2.TxnResponse)


async def _grant_lease(caller: Caller) -> int:
    request = rpc_pb2.LeaseGrantRequest(TTL=SESSION_TTL_S)
    lease = await caller.call("Lease/LeaseGrant", request, rpc_pb2.LeaseGrantResponse)
    return lease.ID


def _leader_key(request: election.ProclaimRequest | election.ResignRequest) -> KeyValue:
    if not request.HasField("leader"):
        raise LEADER_MISSING.fresh()
    return KeyValue(key=request.leader.key, create_revision=request.leader.rev)
