"""Forwards lease requests and membership changes to the leader.

Invariants:

1. While the leader is unknown or unreachable, requests are retried until they time out
   (etcd: ``LeaseRenew``, ``PromoteMember``).
2. A membership change must never run twice, so it is retried only if it was not sent or
   the receiver was not the leader.
3. If this member becomes the leader, it executes the request itself.
4. Every request gets exactly one response or error.
5. Lease requests are batched per loop iteration, so that thousands of renewals do not
   delay Raft messages. A batch waits for its slowest request, so renewals never share
   one with TTL queries, which may list any number of keys.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import msgspec

from revstore import errors
from revstore.errors import ApiError
from revstore_member.replica.cluster.membership import Membership
from revstore_member.replica.member_state import ApplyProgress, ConsensusView, Lifecycle
from revstore_member.replica.peers.calls import NOT_SENT, PeerCalls, decode_error
from revstore_member.replica.peers.links import Connectivity
from revstore_member.replica.serving.leases import Leases
from revstore_member.replica.serving.reads import Reads
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.state.requests import MemberChange, OnFinished, OnResponse

MEMBER_CHANGE = "MemberChange"
BATCH = "Batch"
LEASE_CALLS = ("LeaseKeepAlive", "LeaseTimeToLive")

NOT_EXECUTED = frozenset({NOT_SENT, errors.NOT_LEADER})
"""Errors that make any request safe to retry (invariant 2)."""
RETRYABLE = NOT_EXECUTED | {
    errors.LEADER_CHANGED,
    errors.NO_LEADER,
    errors.PROPOSAL_DROPPED,
    errors.STOPPED,
    errors.TIMEOUT,
}
"""Errors after which lease requests are retried (invariant 1)."""

INVALID_RESPONSE = ApiError(errors.Code.INTERNAL, "revstore: invalid peer response")

ATTEMPT_ELECTION_TIMEOUTS = 2
"""Per-attempt timeout for lease requests, in election timeouts."""
PENDING_REQUESTS_MAX = 100_000
BATCH_REQUESTS_MAX = 1_000

_encode = encode_change = encode_index = msgspec.msgpack.Encoder().encode
decode_batch = msgspec.msgpack.Decoder(list[tuple[str, bytes]]).decode
_decode_response_list = msgspec.msgpack.Decoder(list[bytes | tuple[int, str]]).decode
decode_change = msgspec.msgpack.Decoder(MemberChange).decode
_decode_index = msgspec.msgpack.Decoder(int).decode


def encode_responses(responses: Sequence[bytes | ApiError]) -> bytes:
    """Encode the responses to a batch."""
    return _encode(
        [
            (item.code, item.message) if isinstance(item, ApiError) else item
            for item in responses
        ]
    )


class _Request(msgspec.Struct, eq=False):
    name: str
    body: bytes
    deadline: float
    on_response: OnResponse
    sent_to: int = 0
    """The recipient's member ID, or 0 if the request needs to be (re)sent."""
    attempt: int = 0
    """Responses to earlier attempts are ignored."""


_Attempt = tuple[_Request, int]


class Forwarding:
    """Forwards requests on a follower, and executes them on the leader."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        shell: Shell,
        lifecycle: Lifecycle,
        view: ConsensusView,
        progress: ApplyProgress,
        connectivity: Connectivity,
        calls: PeerCalls,
        reads: Reads,
        leases: Leases,
        membership: Membership,
    ) -> None:
        self._settings = settings
        self._shell = shell
        self._clock = shell.clock
        self._lifecycle = lifecycle
        self._view = view
        self._progress = progress
        self._connectivity = connectivity
        self._calls = calls
        self._reads = reads
        self._leases = leases
        self._membership = membership
        self._requests: dict[_Request, None] = {}
        self._outbox: list[_Attempt] = []
        """The next batch. A ``_flush`` is scheduled whenever this is non-empty."""
        calls.serve(BATCH, self._serve_batch)
        calls.serve(MEMBER_CHANGE, self._serve_change)

    # ----- sending

    def forward(self, name: str, body: bytes, on_response: OnResponse) -> None:
        """Send a request to the leader. ``name`` is a lease call or MEMBER_CHANGE."""
        if self._lifecycle.stopped:
            on_response(self._lifecycle.stop_error())
        elif self._connectivity.links is None and not self._view.is_leader:
            on_response(errors.NO_LEADER)
        elif len(self._requests) >= PENDING_REQUESTS_MAX:
            on_response(errors.TOO_MANY_REQUESTS)
        else:
            deadline = self._clock.now() + self._settings.request_timeout_s
            request = _Request(name, body, deadline, on_response)
            self._requests[request] = None
            self._attempt(request)

    def change_members(self, change: MemberChange, done: OnFinished) -> None:
        """Forward a membership change; ``done`` is called once it is applied here."""
        deadline = self._clock.now() + self._settings.request_timeout_s

        def on_response(response: bytes | ApiError) -> None:
            if isinstance(response, ApiError):
                done(response)
                return
            try:
                index = _decode_index(response)
            except msgspec.MsgspecError:
                done(INVALID_RESPONSE)
                return
            self._reads.wait_until(index, deadline, done)

        self.forward(MEMBER_CHANGE, _encode(change), on_response)

    def _attempt(self, request: _Request) -> None:
        leader = self._view.leader
        if not leader:
            return
        request.sent_to = leader
        request.attempt += 1
        done = partial(self._on_response, request, request.attempt)
        if request.name == MEMBER_CHANGE and self._view.is_leader:
            self._serve_change(leader, request.body, done)
        elif request.name == MEMBER_CHANGE:
            # There is no retry after a timeout (invariant 2), so use all the time left.
            remaining_s = request.deadline - self._clock.now()
            self._calls.call(leader, MEMBER_CHANGE, request.body, remaining_s, done)
        elif self._view.is_leader:
            self._leases.serve_forwarded(request.name, request.body, done)
        else:
            if not self._outbox:
                self._shell.schedule(self._flush)
            self._outbox.append((request, request.attempt))

    def _flush(self) -> None:
        outbox, self._outbox = self._outbox, []
        # Skip attempts that a leader change has superseded.
        current = [item for item in outbox if item[0].attempt == item[1]]
        for name in LEASE_CALLS:
            attempts = [item for item in current if item[0].name == name]
            for start in range(0, len(attempts), BATCH_REQUESTS_MAX):
                self._send_batch(attempts[start : start + BATCH_REQUESTS_MAX])

    def _send_batch(self, batch: list[_Attempt]) -> None:
        timeout_s = ATTEMPT_ELECTION_TIMEOUTS * self._settings.election_timeout_s
        body = _encode([(request.name, request.body) for request, _ in batch])
        done = partial(self._on_batch_response, batch)
        self._calls.call(batch[0][0].sent_to, BATCH, body, timeout_s, done)

    def _on_batch_response(
        self, batch: list[_Attempt], response: bytes | ApiError
    ) -> None:
        responses = _decode_responses(response, len(batch))
        for (request, attempt), item in zip(batch, responses, strict=True):
            self._on_response(request, attempt, item)

    def _on_response(
        self, request: _Request, attempt: int, response: bytes | ApiError
    ) -> None:
        if request not in self._requests or request.attempt != attempt:
            return
        retryable = NOT_EXECUTED if request.name == MEMBER_CHANGE else RETRYABLE
        if isinstance(response, ApiError) and response in retryable:
            request.sent_to = 0  # Retry on the next tick or leader change.
            return
        del self._requests[request]
        request.on_response(response)

    # ----- timers and shutdown

    def tick(self, now: float) -> None:
        """Fail expired requests and retry unsent ones."""
        for request in list(self._requests):
            if request.deadline <= now:
                error = errors.TIMEOUT if self._view.leader else errors.NO_LEADER
                self._fail(request, error)
            elif not request.sent_to:
                self._attempt(request)

    def on_leader_changed(self) -> None:
        """Send lease requests to the new leader."""
        leader = self._view.leader
        for request in list(self._requests):
            if request.sent_to and request.sent_to != leader:
                if request.name == MEMBER_CHANGE:
                    continue
                request.sent_to = 0
                request.attempt += 1
            if not request.sent_to:
                self._attempt(request)

    def fail_all(self, error: ApiError) -> None:
        """Fail all requests."""
        for request in list(self._requests):
            self._fail(request, error)

    def _fail(self, request: _Request, error: ApiError) -> None:
        if self._requests.pop(request, request) is None:
            request.attempt += 1
            request.on_response(error)

    # ----- serving as the leader

    def _serve_batch(self, sender: int, body: bytes, respond: OnResponse) -> None:
        try:
            batch = decode_batch(body)
        except msgspec.MsgspecError as exc:
            respond(errors.bad_request(f"{exc}"))
            return
        responses: dict[int, bytes | ApiError] = {}

        def add(position: int, response: bytes | ApiError) -> None:
            responses[position] = response
            if len(responses) == len(batch):
                ordered = [responses[number] for number in range(len(batch))]
                respond(encode_responses(ordered))

        for position, (name, message) in enumerate(batch):
            if name in LEASE_CALLS:
                self._leases.serve_forwarded(name, message, partial(add, position))
            else:
                add(position, errors.bad_request(f"{name} cannot be batched"))

    def _serve_change(self, sender: int, body: bytes, respond: OnResponse) -> None:
        if not self._view.is_leader:
            respond(errors.NOT_LEADER)
            return
        try:
            change = decode_change(body)
        except msgspec.MsgspecError as exc:
            respond(errors.bad_request(f"{exc}"))
            return

        def done(error: ApiError | None) -> None:
            if error is not None:
                respond(error)
            else:
                # The applied index does not include this change yet.
                self._shell.schedule(
                    lambda: respond(encode_index(self._progress.applied))
                )

        self._membership.change(change, done)


def _decode_responses(body: bytes | ApiError, count: int) -> list[bytes | ApiError]:
    if isinstance(body, ApiError):
        return [body] * count
    try:
        items = _decode_response_list(body)
    except msgspec.MsgspecError:
        items = []
    if len(items) != count:
        return [INVALID_RESPONSE] * count
    return [decode_error(*item) if isinstance(item, tuple) else item for item in items]
