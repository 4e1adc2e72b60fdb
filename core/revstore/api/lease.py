"""The service etcdserverpb.Lease.

Grants and revocations go through the log. Renewals and remaining times are the leader's
own (``revstore.replica.leases``); other members forward them to it. The responses of
one keep-alive stream come in the order of its requests.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

from revstore import errors
from revstore.api.messages import answer_to, identify, reply_after
from revstore.api.quota import LEASE_COST
from revstore.common.steps import Steps
from revstore.errors import ApiError
from revstore.interfaces.transport import (
    Call,
    Method,
    MethodKind,
    Stream,
    StreamHandler,
)
from revstore.proto import rpc_pb2
from revstore.replica.leases import DEPOSED
from revstore.replica.replica import Replica
from revstore.requests import OnResponse, Tag, parse
from revstore.state.auth.info import AuthInfo

PREFIX = "/etcdserverpb.Lease/"

STEP_KEYS = 512
"""Keys whose permissions are checked per step."""
STEP_LEASES = 128
"""Leases listed per step; each may have many keys to check."""

PENDING_RENEWALS_MAX = 65_536
"""Maximum renewals of a stream that are pending or unread."""


def methods(replica: Replica) -> list[Method]:
    """Return the methods of the service."""
    service = LeaseService(replica)

    def open_keep_alive(stream: Stream) -> StreamHandler:
        return KeepAliveHandler(service, stream)

    unary = {
        "LeaseGrant": service.grant,
        "LeaseRevoke": service.revoke,
        "LeaseTimeToLive": service.time_to_live,
        "LeaseLeases": service.leases,
    }
    return [
        *(
            Method(PREFIX + name, MethodKind.UNARY, unary=function)
            for name, function in unary.items()
        ),
        Method(
            PREFIX + "LeaseKeepAlive", MethodKind.BIDI_STREAM, stream=open_keep_alive
        ),
    ]


class LeaseService:
    """The unary methods, and code shared with the keep-alive stream."""

    def __init__(self, replica: Replica) -> None:
        self.replica = replica

    def grant(self, call: Call, message: bytes) -> None:
        """LeaseGrant. Chooses id and TTL before the request is proposed."""
        replica, lessor = self.replica, self.replica.lessor
        try:
            request = parse(rpc_pb2.LeaseGrantRequest.FromString, message)
            info = identify(replica, call)
            if not replica.has_space(LEASE_COST):
                replica.reject_for_space(call.fail)
                return
        except ApiError as exc:
            call.fail(exc)
            return
        if request.ID == 0 or lessor.min_ttl_s > request.TTL:
            request.ID = request.ID or lessor.make_id()
            request.TTL = max(request.TTL, lessor.min_ttl_s)
            message = request.SerializeToString()
        done = answer_to(replica, call)
        replica.propose(Tag.LEASE_GRANT, message, request, done, info)

    def revoke(self, call: Call, message: bytes) -> None:
        """LeaseRevoke."""
        replica = self.replica
        try:
            request = parse(rpc_pb2.LeaseRevokeRequest.FromString, message)
            info = identify(replica, call)
        except ApiError as exc:
            call.fail(exc)
            return
        done = answer_to(replica, call)
        replica.propose(Tag.LEASE_REVOKE, message, request, done, info)

    def time_to_live(self, call: Call, message: bytes) -> None:
        """LeaseTimeToLive. Requires read permission on the listed keys."""
        replica = self.replica
        try:
            request = parse(rpc_pb2.LeaseTimeToLiveRequest.FromString, message)
            info = identify(replica, call)
            replica.auth.check_authenticated(info)
        except ApiError as exc:
            call.fail(exc)
            return

        def answered(response: bytes | ApiError) -> None:
            if isinstance(response, ApiError):
                call.fail(response)
            elif request.keys and replica.auth.enabled:
                # The keys in the response are what counts: a member that asked the
                # leader may not have applied as much itself.
                keys = rpc_pb2.LeaseTimeToLiveResponse.FromString(response).keys
                steps = _check_keys(replica, info, keys)
                reply_after(
                    replica, call, steps, lambda _: [replica.header(), response]
                )
            else:
                call.reply(replica.header() + response)

        def elsewhere() -> None:
            replica.forward_to_leader("LeaseTimeToLive", message, answered)

        if replica.is_leader:
            replica.leases.time_to_live(request, _unless_deposed(answered, elsewhere))
        else:
            elsewhere()

    def leases(self, call: Call, message: bytes) -> None:
        """LeaseLeases. Requires read permission on all keys."""
        replica = self.replica
        try:
            parse(rpc_pb2.LeaseLeasesRequest.FromString, message)
            info = identify(replica, call)
        except ApiError as exc:
            call.fail(exc)
            return
        steps = _list_leases(replica, info)
        reply_after(replica, call, steps, lambda parts: [replica.header(), *parts])

    def keep_alive(self, message: bytes, lease_id: int, answered: OnResponse) -> None:
        """Renew a lease, at the leader if necessary."""

        def elsewhere() -> None:
            self.replica.forward_to_leader("LeaseKeepAlive", message, answered)

        if self.replica.is_leader:
            self.replica.leases.renew(lease_id, _unless_deposed(answered, elsewhere))
        else:
            elsewhere()


def _check_keys(
    replica: Replica, info: AuthInfo | None, keys: Sequence[bytes]
) -> Steps[None]:
    """Check read permission on each key. Raises: ApiError."""
    for number, key in enumerate(keys, 1):
        replica.auth.check_range(info, key, b"")
        if not number % STEP_KEYS:
            yield


def _list_leases(replica: Replica, info: AuthInfo | None) -> Steps[list[bytes]]:
    """Yield all leases in parts of a LeaseLeasesResponse. Raises: ApiError."""
    known = replica.lessor.leases()
    replica.auth.check_leases(info, ())
    parts: list[bytes] = []
    for first in range(0, len(known), STEP_LEASES):
        if first:
            yield
        batch = known[first : first + STEP_LEASES]
        replica.auth.check_leases(info, batch)
        leases = [rpc_pb2.LeaseStatus(ID=lease_id) for lease_id in batch]
        parts.append(rpc_pb2.LeaseLeasesResponse(leases=leases).SerializeToString())
    return parts


def _unless_deposed(answered: OnResponse, elsewhere: Callable[[], None]) -> OnResponse:
    """Respond as leader, or call ``elsewhere`` if deposed (etcd: ``ErrNotPrimary``)."""

    def judged(response: bytes | ApiError) -> None:
        if isinstance(response, ApiError) and response in DEPOSED:
            elsewhere()
        else:
            answered(response)

    return judged


class KeepAliveHandler(StreamHandler):
    """A keep-alive stream.

    Invariant: ``_waiting`` holds the requests without a sent response, in their order;
    each is a list of the header and, once it is known, the body.
    """

    __slots__ = ("_closing", "_over", "_service", "_stream", "_unread", "_waiting")

    def __init__(self, service: LeaseService, stream: Stream) -> None:
        self._service = service
        self._stream = stream
        self._waiting: deque[list[bytes]] = deque()
        self._unread = 0
        self._closing = False
        self._over = False

    def on_message(self, message: bytes) -> None:
        """Renew a lease."""
        if self._over:
            return
        replica = self._service.replica
        try:
            request = parse(rpc_pb2.LeaseKeepAliveRequest.FromString, message)
            if replica.auth.enabled:
                info = identify(replica, self._stream)
                replica.auth.check_lease_revoke(info, request.ID)
        except ApiError as exc:
            self._fail(exc)
            return
        self._unread = 0 if self._stream.writable() else self._unread + 1
        if max(self._unread, len(self._waiting)) > PENDING_RENEWALS_MAX:
            self._fail(errors.TOO_MANY_REQUESTS)
            return
        if replica.is_leader and not self._waiting:
            renewed = replica.leases.renew_now(request.ID)
            if renewed is not None:
                self._stream.send(replica.header() + renewed)
                return
        slot = [replica.header()]
        self._waiting.append(slot)

        def answered(response: bytes | ApiError) -> None:
            if self._over:
                return
            if isinstance(response, ApiError):
                self._fail(response)
                return
            slot.append(response)
            self._flush()

        self._service.keep_alive(message, request.ID, answered)

    def on_half_close(self) -> None:
        """End the stream after the last response."""
        self._closing = True
        self._flush()

    def on_cancel(self) -> None:
        """Release the resources of a canceled stream."""
        self._over = True
        self._waiting.clear()

    def _flush(self) -> None:
        waiting = self._waiting
        while waiting and len(waiting[0]) == 2:
            header, body = waiting.popleft()
            self._stream.send(header + body)
        if self._closing and not waiting and not self._over:
            self._over = True
            self._stream.finish()

    def _fail(self, error: ApiError) -> None:
        self._over = True
        self._waiting.clear()
        self._stream.fail(error)
