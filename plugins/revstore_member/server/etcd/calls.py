"""Translates peer calls into etcd's HTTP requests.

    leases      POST /leases, /leases/internal            (lease/leasehttp/http.go)
    promotion   POST /members/promote/ID                  (etcdserver/cluster_util.go)
    hashes      GET  /members/hashkv                      (etcdserver/corrupt.go)
    digests     GET  /revstore/digest                     (etcd responds with 404)
    shrinking   GET  /revstore/shrink-turn                (etcd responds with 404)
    releases    GET  /revstore/program                    (etcd responds with 404)

Other membership changes need no request: as in etcd, they are proposed locally and
Raft forwards them to the leader.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

import msgspec
from google.protobuf.message import DecodeError

from revstore import errors
from revstore.common import logs
from revstore.errors import ApiError, TransportError
from revstore.interfaces.etcd_peers import EtcdPeers, HttpReply
from revstore.proto import lease_pb2, rpc_pb2
from revstore_member.replica.cluster import corruption
from revstore_member.replica.peers import calls
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving import forwarding
from revstore_member.replica.space import shrink_turns
from revstore_member.server import old_releases
from revstore_member.state.requests import MemberChange, MemberChangeKind, OnResponse

LOG = logs.get(__name__)

LEASES, LEASES_INTERNAL = "/leases", "/leases/internal"
PROMOTE = "/members/promote/"
HASH_KV = "/members/hashkv"
PROGRAM = "/revstore/program"
DEBUG_VARS = "/debug/vars"
DIGEST = "/revstore/digest"
SHRINK_TURN = "/revstore/shrink-turn"
DOWNGRADE_ENABLED = "/downgrade/enabled"
FUTURE_REVISION = "mvcc: required revision is a future revision"
NOT_READY = "can only promote a learner member which is in sync with leader"
NOT_LEARNER = "can only promote a learner member"


class EtcdHashRequest(msgspec.Struct):
    """etcdserverpb.HashKVRequest as encoded by Go's encoding/json."""

    revision: int = 0


class HashHeader(msgspec.Struct, omit_defaults=True):
    """The subset of etcdserverpb.ResponseHeader that we need."""

    revision: int = 0


class EtcdHashResponse(msgspec.Struct, omit_defaults=True):
    """etcdserverpb.HashKVResponse as encoded by Go's encoding/json."""

    header: HashHeader
    hash: int = 0
    compact_revision: int = 0
    hash_revision: int = 0


class EtcdCalls:
    """A member's outgoing peer requests."""

    def __init__(self, replica: Replica, peers: EtcdPeers) -> None:
        self._replica = replica
        self._peers = peers
        self._tasks: set[asyncio.Task[None]] = set()
        self._handlers: dict[str, Callable[[int, bytes], Awaitable[bytes]]] = {
            forwarding.BATCH: self._batch,
            forwarding.MEMBER_CHANGE: self._change_members,
            corruption.HASH_KV: self._hash,
            old_releases.PROGRAM: self._program,
            calls.DIGEST: self._digest,
            shrink_turns.SHRINK_TURN: self._shrink_turn,
        }

    def send_request(
        self, member: int, name: str, body: bytes, on_response: OnResponse
    ) -> None:
        """Make a call; see ``Links.send_request``."""

        async def run() -> None:
            try:
                response: bytes | ApiError = await self._handlers[name](member, body)
            except ApiError as exc:
                response = exc
            except (DecodeError, msgspec.MsgspecError) as exc:
                response = errors.bad_request(f"{exc}")
            on_response(response)

        self.track(asyncio.create_task(run()))

    def track(self, task: asyncio.Task[None]) -> None:
        """Keep a task that makes requests; ``close`` cancels it."""
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        """Cancel all pending requests."""
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)

    async def request(
        self, member: int, method: str, path: str, body: bytes = b"", token: str = ""
    ) -> HttpReply:
        """Send an HTTP request, raising ApiError if there is no response."""
        try:
            return await self._peers.request(member, method, path, body, token)
        except TransportError as exc:
            LOG.debug("no response", member=f"{member:x}", path=path, error=f"{exc}")
            raise calls.NOT_SENT.fresh() from exc

    async def _poll(
        self, member: int, path: str, body: bytes, timeout_s: float
    ) -> HttpReply:
        """Without a limit, each round would leave a connection to a frozen peer behind."""
        try:
            async with asyncio.timeout(timeout_s):
                return await self.request(member, "GET", path, body)
        except TimeoutError as exc:
            raise errors.TIMEOUT.fresh() from exc

    async def _program(self, member: int, body: bytes) -> bytes:
        timeout_s = self._replica.settings.election_timeout_s
        reply = await self._poll(member, PROGRAM, body, timeout_s)
        if reply.status == 200:
            return reply.body
        if reply.status == 404:
            # A revstore member that lacks the call also reports etcd's version. Unlike
            # etcd, it serves this path on its peer port.
            reply = await self._poll(member, DEBUG_VARS, b"", timeout_s)
            if reply.status == 200:
                raise ApiError(
                    errors.Code.UNIMPLEMENTED, "the member states no release"
                )
            if reply.status == 404:
                return old_releases.ETCD_RESPONSE
        raise ApiError(errors.Code.UNAVAILABLE, reply.body.decode(errors="replace"))

    async def _batch(self, member: int, body: bytes) -> bytes:
        batch = forwarding.decode_batch(body)
        responses = await asyncio.gather(
            *(self._lease(member, name, message) for name, message in batch)
        )
        return forwarding.encode_responses(responses)

    async def _lease(self, member: int, name: str, message: bytes) -> bytes | ApiError:
        try:
            if name == "LeaseKeepAlive":
                return await self._renew(member, message)
            return await self._time_to_live(member, message)
        except ApiError as exc:
            return exc

    async def _renew(self, member: int, message: bytes) -> bytes:
        reply = await self.request(member, "POST", LEASES, message)
        if reply.status == 404:
            lease = rpc_pb2.LeaseKeepAliveRequest.FromString(message).ID
            return rpc_pb2.LeaseKeepAliveResponse(ID=lease).SerializeToString()
        return _lease_body(reply)

    async def _time_to_live(self, member: int, message: bytes) -> bytes:
        request = rpc_pb2.LeaseTimeToLiveRequest.FromString(message)
        wrapped = lease_pb2.LeaseInternalRequest(LeaseTimeToLiveRequest=request)
        reply = await self.request(
            member, "POST", LEASES_INTERNAL, wrapped.SerializeToString()
        )
        if reply.status == 404:
            response = rpc_pb2.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1)
        else:
            internal = lease_pb2.LeaseInternalResponse.FromString(_lease_body(reply))
            response = internal.LeaseTimeToLiveResponse
            response.ClearField("header")
        return response.SerializeToString()

    async def _change_members(self, member: int, body: bytes) -> bytes:
        change = forwarding.decode_change(body)
        if change.kind == MemberChangeKind.PROMOTE:
            await self._promote(member, change)
        else:
            await _wait(partial(self._replica.membership.change, change))
        return forwarding.encode_index(self._replica.applied)

    async def _promote(self, member: int, change: MemberChange) -> None:
        path = f"{PROMOTE}{change.member_id}"
        reply = await self.request(member, "POST", path, token=change.token)
        text = reply.body.decode(errors="replace")
        if reply.status == 200:
            # Wait until the change is also applied on this member.
            await _wait(self._replica.read)
            return
        if reply.status == 404:
            raise errors.MEMBER_NOT_FOUND.fresh()
        if NOT_READY in text:
            raise errors.LEARNER_NOT_READY.fresh()
        if NOT_LEARNER in text:
            raise errors.MEMBER_NOT_LEARNER.fresh()
        raise ApiError(errors.Code.UNKNOWN, f"member promote: {text.strip()}")

    async def _digest(self, member: int, body: bytes) -> bytes:
        reply = await self._poll(member, DIGEST, body, calls.DIGEST_TIMEOUT_S)
        if reply.status == 404:
            raise ApiError(errors.Code.UNIMPLEMENTED, "the member has no digest")
        if reply.status != 200:
            raise ApiError(errors.Code.UNAVAILABLE, reply.body.decode(errors="replace"))
        return reply.body

    async def _shrink_turn(self, member: int, body: bytes) -> bytes:
        reply = await self._poll(member, SHRINK_TURN, body, shrink_turns.TIMEOUT_S)
        return reply.body if reply.status == 200 else shrink_turns.FREE

    async def _catch_up(self, member: int) -> None:
        """Wait until a member has applied everything that is committed now."""
        # This request has no effect, and is served after a linearizable read.
        reply = await self.request(member, "GET", DOWNGRADE_ENABLED)
        if reply.status != 200:
            raise errors.TIMEOUT_WAIT_APPLIED_INDEX.fresh()

    async def _hash(self, member: int, body: bytes) -> bytes:
        request = corruption.decode_hash_request(body)
        if request.must_catch_up:
            await self._catch_up(member)
        etcd_request = msgspec.json.encode(EtcdHashRequest(request.revision))
        reply = await self.request(member, "GET", HASH_KV, etcd_request)
        if reply.status != 200:
            text = reply.body.decode(errors="replace").strip()
            # A member that may be lagging returns this error too.
            if request.must_catch_up and FUTURE_REVISION in text:
                report = corruption.HashReport(0, 0, 0, missing=True)
                return corruption.encode_hash_report(report)
            raise ApiError(errors.Code.UNAVAILABLE, f"failed to get hash: {text}")
        response = msgspec.json.decode(reply.body, type=EtcdHashResponse)
        return corruption.encode_hash_report(
            corruption.HashReport(
                response.hash, response.compact_revision, response.header.revision
            )
        )


async def _wait(start: Callable[[Callable[[ApiError | None], None]], None]) -> None:
    """Run a callback-style operation to completion, raising its error."""
    done: asyncio.Future[ApiError | None] = asyncio.Future()
    start(done.set_result)
    if (error := await done) is not None:
        raise error.fresh()


def _lease_body(reply: HttpReply) -> bytes:
    if reply.status == 200:
        return reply.body
    if reply.status == 408:
        raise errors.TIMEOUT.fresh()
    # For example "not primary lessor", during a leader change.
    raise errors.LEADER_CHANGED.fresh()
