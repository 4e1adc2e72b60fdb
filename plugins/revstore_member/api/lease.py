"""The etcdserverpb.Lease service.

Grants and revocations go through the log. Only the leader tracks expiry times
(``revstore_member.replica.serving.leases``), so other members forward renewals and TTL queries to it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence, Set
from functools import partial
from itertools import islice
from typing import Any

from revstore import errors
from revstore.common.steps import Steps
from revstore.errors import ApiError
from revstore.interfaces.transport import (
    Method,
    MethodKind,
    ShortStreamFunction,
    Stream,
    StreamHandler,
)
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore_member.api.gate import mismatch_error
from revstore_member.api.messages import (
    RequestContext,
    check_sent_size,
    on_success,
    reply_callback,
    reply_parts,
    unary_methods,
)
from revstore_member.api.writes import Writes
from revstore_member.replica.components import Revocation
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving.leases import (
    DEPOSED,
    encode_renewals,
    read_renewals,
)
from revstore_member.state.apply import wire
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.requests import OnResponse, Tag

SERVICE = "etcdserverpb.Lease"
KEEP_ALIVE = f"/{SERVICE}/LeaseKeepAlive"

KEYS_PER_STEP = 512
"""The number of keys to authorize in each step."""
LEASES_PER_STEP = 128
"""The number of leases to list in each step. Each may need a permission check."""

PENDING_RENEWALS_MAX = 65_536
"""Per-stream limit on pending or unread renewals."""
RENEWED_IDS_MIN = 64
"""A stream remembers this many leases before it first forgets those that have ended."""

_parse_grant = wire.client_parser(rpc_pb2.LeaseGrantRequest)


def methods(replica: Replica) -> list[Method]:
    renew = ShortStreamFunction(
        partial(KeepAliveHandler, replica), partial(_renew_once, replica)
    )
    keep_alive = Method(KEEP_ALIVE, MethodKind.BIDI_STREAM, stream=renew)
    unary = unary_methods(
        replica,
        SERVICE,
        LeaseRevoke=_revoke,
        LeaseTimeToLive=_time_to_live,
        LeaseLeases=_leases,
    )
    return [_Grants(replica).method(f"/{SERVICE}/LeaseGrant"), *unary, keep_alive]


class _Grants(Writes):
    def __init__(self, replica: Replica) -> None:
        super().__init__(replica, Tag.LEASE_GRANT, lambda request: None)
        self._min_ttl_s = replica.lessor.min_ttl_s

    def read(self, message: bytes) -> tuple[bytes, Any]:
        """Only parse the request, since ``payloads`` encodes it anyway."""
        check_sent_size(self.replica, message)
        return message, _parse_grant(message)

    def payloads(self, messages: Sequence[bytes], plans: Sequence[Any]) -> list[bytes]:
        """Choose the ID and TTL before proposing, so that all members agree on them."""
        lessor = self.replica.lessor
        for request in plans:
            request.ID = request.ID or lessor.make_id()
            if self._min_ttl_s > request.TTL:
                request.TTL = self._min_ttl_s
        return [wire.encode(request) for request in plans]


def _revoke(context: RequestContext, request: rpc_pb2.LeaseRevokeRequest) -> None:
    # The lease's keys are checked when the entry is applied, but it may have none.
    info = context.require_user()
    replica, call = context.replica, context.call
    replica.auth.check_early(info, Tag.LEASE_REVOKE, request)
    reply = reply_callback(replica, call)
    finished = replica.events.revocation_finished

    def report(result: ApplyResult | ApiError) -> None:
        finished.notify(Revocation(request.ID, result, call, info))
        reply(result)

    done = report if finished else reply
    replica.propose(Tag.LEASE_REVOKE, context.encode(request), request, done, info)


def _time_to_live(
    context: RequestContext, request: rpc_pb2.LeaseTimeToLiveRequest
) -> None:
    replica, call, info = context.replica, context.call, context.require_user()

    def reply(body: bytes) -> None:
        if request.keys and replica.auth.enabled:
            # Check the keys in the response, since our state may lag the leader's.
            keys = rpc_pb2.LeaseTimeToLiveResponse.FromString(body).keys
            steps = _check_keys(replica, info, keys)
            context.run(steps, lambda _: reply_parts(call, [replica.header(), body]))
        else:
            call.reply(replica.header() + body)

    serve, done = partial(replica.leases.time_to_live, request), on_success(call, reply)
    _run_on_leader(replica, "LeaseTimeToLive", context.payload, serve, done)


def _leases(context: RequestContext, request: rpc_pb2.LeaseLeasesRequest) -> None:
    replica, call = context.replica, context.call
    steps = _list_leases(replica, context.identify())
    context.run(steps, lambda parts: reply_parts(call, [replica.header(), *parts]))


def _run_on_leader(
    replica: Replica,
    method: str,
    message: bytes,
    serve: Callable[[OnResponse], None],
    done: OnResponse,
) -> None:
    """Call ``serve`` if this member is the leader; otherwise forward the request."""

    def on_response(response: bytes | ApiError) -> None:
        # We may have lost leadership in the meantime (etcd's ErrNotPrimary).
        if isinstance(response, ApiError) and response in DEPOSED:
            replica.forward_to_leader(method, message, done)
        else:
            done(response)

    if replica.is_leader:
        serve(on_response)
    else:
        replica.forward_to_leader(method, message, done)


def _check_keys(
    replica: Replica, info: AuthInfo | None, keys: Sequence[bytes]
) -> Steps[None]:
    for count, key in enumerate(keys, 1):
        replica.auth.check_range(info, key, b"")
        if not count % KEYS_PER_STEP:
            yield


def _list_leases(replica: Replica, info: AuthInfo | None) -> Steps[list[bytes]]:
    """Build a LeaseLeasesResponse in parts, checking read access to every key."""
    replica.auth.check_leases(info, ())
    lease_ids = yield from replica.lessor.sort_leases()
    parts: list[bytes] = []
    while batch := list(islice(lease_ids, LEASES_PER_STEP)):
        if parts:
            yield
        replica.auth.check_leases(info, batch)
        leases = [rpc_pb2.LeaseStatus(ID=lease_id) for lease_id in batch]
        parts.append(rpc_pb2.LeaseLeasesResponse(leases=leases).SerializeToString())
    return parts


def _renew_once(
    replica: Replica, metadata: Mapping[str, str], messages: Sequence[bytes]
) -> list[bytes]:
    """Respond to the first renewals of new streams, until one must wait or fails."""
    if not replica.is_leader:
        return []
    try:
        lease_ids = read_renewals(messages)
        if replica.auth.enabled:
            _check_renewals(replica, metadata, lease_ids)
    except ApiError:
        return []  # The stream's handler reports it.
    ttls = replica.leases.renew_now(lease_ids)
    return encode_renewals(replica.header(), lease_ids, ttls)


def _check_renewals(
    replica: Replica, metadata: Mapping[str, str], lease_ids: Sequence[int]
) -> None:
    """Raises: ApiError unless the client may renew all these leases."""
    info = replica.authenticate(metadata)
    for lease_id in lease_ids:
        replica.auth.check_lease_revoke(info, lease_id)


class KeepAliveHandler(StreamHandler):
    """A keep-alive stream. Responses are sent in request order.

    ``_waiting`` has a slot for each outstanding request. The slot holds the response
    header and, once available, the body.
    """

    def __init__(self, replica: Replica, stream: Stream) -> None:
        self._replica = replica
        self.stream = stream
        self._waiting: deque[list[bytes]] = deque()
        self._unread = 0
        self._closing = False
        self._closed = False
        self.requests = 0
        self._renewed: set[int] = set()
        """The leases that the client has renewed here, some of which may have ended."""
        self._renewed_max = RENEWED_IDS_MIN

    @property
    def is_closed(self) -> bool:
        return self._closed

    def find_leases(self) -> Set[int]:
        """Return the existing leases that were renewed on this stream."""
        self._forget_ended()
        return self._renewed

    def on_message(self, message: bytes) -> None:
        if self._closed:
            return
        replica = self._replica
        try:
            if replica.data_mismatch:
                raise mismatch_error(replica)
            lease_ids = read_renewals((message,))
            if replica.auth.enabled:
                _check_renewals(replica, self.stream.metadata(), lease_ids)
        except ApiError as exc:
            replica.events.call_failed.notify(KEEP_ALIVE, self.stream, exc)
            self.end(exc)
            return
        self._unread = 0 if self.stream.writable() else self._unread + 1
        limit = PENDING_RENEWALS_MAX
        if self._unread > limit or len(self._waiting) > limit:
            self.end(errors.TOO_MANY_REQUESTS)
            return
        self.requests += 1
        lease_id = lease_ids[0]
        if lease_id not in self._renewed:
            self._remember(lease_id)
        if replica.is_leader and not self._waiting:
            ttls = replica.leases.renew_now(lease_ids)
            if ttls:
                [response] = encode_renewals(replica.header(), lease_ids, ttls)
                self.stream.send(response)
                return
        self._renew_later(lease_id, message)

    def on_answered(self, message: bytes) -> None:
        self.requests += 1
        self._remember(*read_renewals((message,)))

    def _remember(self, lease_id: int) -> None:
        if len(self._renewed) >= self._renewed_max:
            self._forget_ended()
        self._renewed.add(lease_id)

    def _forget_ended(self) -> None:
        self._renewed = set(filter(self._replica.lessor.__contains__, self._renewed))
        self._renewed_max = 2 * len(self._renewed) + RENEWED_IDS_MIN

    def _renew_later(self, lease_id: int, message: bytes) -> None:
        replica = self._replica
        slot = [replica.header()]
        self._waiting.append(slot)

        def on_response(response: bytes | ApiError) -> None:
            if self._closed:
                return
            if isinstance(response, ApiError):
                self.end(response)
                return
            slot.append(response)
            self._flush()

        renew = partial(replica.leases.renew, lease_id)
        _run_on_leader(replica, "LeaseKeepAlive", message, renew, on_response)

    def on_half_close(self) -> None:
        self._closing = True
        self._flush()

    def on_cancel(self) -> None:
        self._closed = True
        self._waiting.clear()

    def _flush(self) -> None:
        waiting = self._waiting
        while waiting and len(waiting[0]) == 2:
            header, body = waiting.popleft()
            self.stream.send(header + body)
        if self._closing and not waiting and not self._closed:
            self._closed = True
            self.stream.finish()

    def end(self, error: ApiError) -> None:
        self.on_cancel()
        self.stream.fail(error)
