"""The service v3electionpb.Election."""

from __future__ import annotations

from revstore.api.procedures import Caller, method
from revstore.api.queueing import (
    commit,
    created_at,
    end_of,
    first,
    in_line,
    lease_or_new,
    leave,
    line_up,
    prefix_of,
    wait_for_head,
)
from revstore.errors import ApiError, Code
from revstore.interfaces.transport import Method, ServiceTable
from revstore.proto import kv_pb2, rpc_pb2, v3election_pb2

NOT_LEADER = ApiError(Code.UNKNOWN, "election: not leader")
NO_LEADER = ApiError(Code.UNKNOWN, "election: no leader")
LEADER_MISSING = ApiError(Code.UNKNOWN, '"leader" field must be provided')


def methods(table: ServiceTable) -> list[Method]:
    """Return the methods of the service, which call those in ``table``."""
    prefix, pb = "/v3electionpb.Election/", v3election_pb2
    return [
        method(table, prefix + "Campaign", pb.CampaignRequest, campaign),
        method(table, prefix + "Proclaim", pb.ProclaimRequest, proclaim),
        method(table, prefix + "Leader", pb.LeaderRequest, leader),
        method(table, prefix + "Observe", pb.LeaderRequest, observe),
        method(table, prefix + "Resign", pb.ResignRequest, resign),
    ]


async def campaign(
    caller: Caller, request: v3election_pb2.CampaignRequest
) -> v3election_pb2.CampaignResponse:
    """Wait until the client is the leader."""
    lease = await lease_or_new(caller, request.lease)
    prefix = prefix_of(request.name)
    done, own = await line_up(caller, prefix + b"%x" % lease, request.value, lease)
    async with in_line(caller, own):
        if own.value != request.value:
            await _put_value(caller, own, request.value, lease)
        await wait_for_head(caller, prefix, own, NOT_LEADER)
    return v3election_pb2.CampaignResponse(
        header=done.header,
        leader=v3election_pb2.LeaderKey(
            name=request.name, key=own.key, rev=own.create_revision, lease=lease
        ),
    )


async def proclaim(
    caller: Caller, request: v3election_pb2.ProclaimRequest
) -> v3election_pb2.ProclaimResponse:
    """Change the value of the leader."""
    if not request.HasField("leader"):
        raise LEADER_MISSING.fresh()
    lease = await lease_or_new(caller, request.leader.lease)
    own = _key_of(request.leader)
    done = await _put_value(caller, own, request.value, lease)
    return v3election_pb2.ProclaimResponse(header=done.header)


async def resign(
    caller: Caller, request: v3election_pb2.ResignRequest
) -> v3election_pb2.ResignResponse:
    """Give up leadership, if the client still has it."""
    if not request.HasField("leader"):
        raise LEADER_MISSING.fresh()
    done = await leave(caller, _key_of(request.leader))
    return v3election_pb2.ResignResponse(header=done.header)


async def leader(
    caller: Caller, request: v3election_pb2.LeaderRequest
) -> v3election_pb2.LeaderResponse:
    """Return key and value of the leader."""
    response = await first(caller, prefix_of(request.name))
    if not response.kvs:
        raise NO_LEADER.fresh()
    return v3election_pb2.LeaderResponse(header=response.header, kv=response.kvs[0])


async def observe(caller: Caller, request: v3election_pb2.LeaderRequest) -> None:
    """Send each new leader and each value that it proclaims."""
    prefix = prefix_of(request.name)
    while True:
        response = await first(caller, prefix)
        now: v3election_pb2.LeaderResponse | None
        if response.kvs:
            now = v3election_pb2.LeaderResponse(
                header=response.header, kv=response.kvs[0]
            )
        else:
            now = await _next_leader(caller, prefix, response.header.revision + 1)
        if now is not None:
            await caller.send(now)
            await _follow(caller, now.kv.key, now.header.revision + 1)


async def _next_leader(
    caller: Caller, prefix: bytes, revision: int
) -> v3election_pb2.LeaderResponse | None:
    """Wait for the first key below a prefix; None if it was compacted."""
    with caller.watch(prefix, revision, end_of(prefix)) as watch:
        while (changes := await watch.next()) is not None:
            for event in changes.events:
                if event.type == kv_pb2.Event.PUT:
                    # More may have happened by the revision of the watch's response.
                    changes.header.revision = event.kv.mod_revision
                    return v3election_pb2.LeaderResponse(
                        header=changes.header, kv=event.kv
                    )
    return None


async def _follow(caller: Caller, key: bytes, revision: int) -> None:
    """Send the changes of a leader's key until it is deleted."""
    with caller.watch(key, revision) as watch:
        while (changes := await watch.next()) is not None:
            for event in changes.events:
                if event.type == kv_pb2.Event.DELETE:
                    return
                await caller.send(
                    v3election_pb2.LeaderResponse(header=changes.header, kv=event.kv)
                )


async def _put_value(
    caller: Caller, own: kv_pb2.KeyValue, value: bytes, lease: int
) -> rpc_pb2.TxnResponse:
    request = rpc_pb2.TxnRequest(compare=[created_at(own.key, own.create_revision)])
    request.success.add().request_put.CopyFrom(
        rpc_pb2.PutRequest(key=own.key, value=value, lease=lease)
    )
    done = await commit(caller, request)
    if not done.succeeded:
        raise NOT_LEADER.fresh()
    return done


def _key_of(leader: v3election_pb2.LeaderKey) -> kv_pb2.KeyValue:
    return kv_pb2.KeyValue(key=leader.key, create_revision=leader.rev)
