"""Leader-side lease handling: expiry, renewal and TTL queries.

Invariants:

1. The leader confirms its leadership before it revokes, renews or reports on a lease.
   Otherwise a stalled, deposed leader could revoke leases that its successor has
   renewed (etcd #15247). The confirmation also waits for earlier grants to be applied.
2. Revocations are proposed like other requests, but never forwarded to another leader.
3. A renewal succeeds only if the lease still exists afterwards, and reports TTL 0 only
   if it is gone. A client may then reuse its ID or its keys, as with etcd.
4. Leases age only between confirmations that follow each other closely (``LeaseClock``).
   This covers every kind of outage, with any consensus plugin: a paused process, a
   blocked loop, a lost quorum or database, and entries that cannot be applied.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from revstore import errors
from revstore.common import logs
from revstore.common.kernels import Kernel
from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore_member.replica.components import Events, Revocation
from revstore_member.replica.member_state import ConsensusView, Lifecycle
from revstore_member.replica.serving.long_reads import LongReads
from revstore_member.replica.serving.proposals import Proposer
from revstore_member.replica.serving.reads import Reads
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.state.lease.lessor import Lessor
from revstore_member.state.mvcc.rows.records import messages_field
from revstore_member.state.mvcc.store import Store
from revstore_member.state.requests import OnFinished, OnResponse, Tag, parse

if TYPE_CHECKING:
    from revstore_member.replica.serving import renewals_kernel

LOG = logs.get(__name__)
_KERNEL: Kernel[renewals_kernel.Code] = Kernel(
    "revstore_member.replica.serving", "renewals"
)

DEPOSED = frozenset({errors.LEADER_CHANGED, errors.NO_LEADER, errors.PROPOSAL_DROPPED})
"""Retryable errors from a member that is no longer the leader."""

OUTAGE_TIMEOUTS = 0.5
OUTAGE_HEARTBEATS_MIN = 4
"""A gap between confirmations is an outage if it is longer than both of these."""
CONFIRMATIONS_PER_OUTAGE = 3
"""How often an idle leader confirms its leadership in the time of such a gap."""

_KEYS_FIELD = rpc_pb2.LeaseTimeToLiveResponse.KEYS_FIELD_NUMBER


def outage_min_s(settings: MemberSettings) -> float:
    """Return the longest gap between confirmations that counts against leases."""
    return max(
        OUTAGE_TIMEOUTS * settings.election_timeout_s,
        OUTAGE_HEARTBEATS_MIN * settings.heartbeat_s,
    )


class Leases:
    """Manages leases while the replica is the leader."""

    def __init__(
        self,
        *,
        shell: Shell,
        store: Store,
        lessor: Lessor,
        events: Events,
        lifecycle: Lifecycle,
        view: ConsensusView,
        data_mismatch: Callable[[], str],
        proposer: Proposer,
        reads: Reads,
        long_reads: LongReads,
    ) -> None:
        self._shell = shell
        self._store = store
        self._lessor = lessor
        self._events = events
        self._lifecycle = lifecycle
        self._view = view
        self._data_mismatch = data_mismatch
        self._proposer = proposer
        self._reads = reads
        self._long_reads = long_reads
        self._confirming = False
        self._waiting: dict[OnFinished, None] = {}
        """Callbacks that wait for a confirmation."""
        self._late_renewals: dict[int, list[OnResponse]] = {}
        """Renewals that wait for the revocation of their lease, by its ID."""

    def tick(self) -> None:
        """Confirm leadership, then revoke expired leases (invariants 1 and 4)."""
        lessor = self._lessor
        if not lessor.is_primary or not len(lessor) or self._confirming:
            return
        clock, deadline = lessor.clock, lessor.next_deadline()
        is_due = deadline is not None and deadline <= clock.now()
        interval_s = clock.gap_max_s / CONFIRMATIONS_PER_OUTAGE
        if is_due or clock.unconfirmed_s() >= interval_s:
            self._confirming = True
            self._confirm(self._revoke_expired)

    def on_deposed(self) -> None:
        """Stop expiring leases, and let waiting requests go to the next leader.

        They would otherwise wait for this member's disk, which may have stalled.
        """
        self._lessor.demote()
        waiting, self._waiting = self._waiting, {}
        for done in waiting:
            done(errors.LEADER_CHANGED)
        for lease_id in list(self._late_renewals):
            self._answer_late_renewals(lease_id, errors.LEADER_CHANGED)

    def _confirm(self, done: OnFinished) -> None:
        def on_read(error: ApiError | None) -> None:
            if self._waiting.pop(once, once) is None:
                once(error)

        def once(error: ApiError | None) -> None:
            lessor = self._lessor
            if error is None and lessor.is_primary:
                lessor.clock.confirm()
            done(error)

        self._waiting[once] = None
        self._reads.read(on_read)

    def _revoke_expired(self, error: ApiError | None) -> None:
        self._confirming = False
        proposer = self._proposer
        if error is not None or not self._view.is_leader or self._lifecycle.stopped:
            return
        for lease in self._lessor.expired():
            self._revoke(lease)
        if checkpoints := self._lessor.checkpoints():
            checkpoint = rpc_pb2.LeaseCheckpointRequest(checkpoints=checkpoints)
            proposer.propose_as_leader(Tag.LEASE_CHECKPOINT, checkpoint, lambda _: None)

    def _revoke(self, lease: int) -> None:
        request = rpc_pb2.LeaseRevokeRequest(ID=lease)
        done = partial(self._on_revoked, lease)
        self._proposer.propose_as_leader(Tag.LEASE_REVOKE, request, done)

    def _on_revoked(self, lease: int, result: ApplyResult | ApiError) -> None:
        if finished := self._events.revocation_finished:
            finished.notify(Revocation(lease, result))
        if isinstance(result, ApiError) and result != errors.LEASE_NOT_FOUND:
            self._lessor.revoke_failed(lease)
            LOG.warn("lease revoke failed", lease=lease, error=result.message)
            self._answer_late_renewals(lease, result)
        else:
            self._answer_late_renewals(lease, _encode_renewal(lease, 0))
            self._shell.schedule(self._revoke_next)

    def _answer_late_renewals(self, lease_id: int, answer: bytes | ApiError) -> None:
        for respond in self._late_renewals.pop(lease_id, ()):
            respond(answer)

    def _revoke_next(self) -> None:
        if not self._lifecycle.stopped:
            self.tick()

    def renew(self, lease_id: int, respond: OnResponse) -> None:
        """Renew a lease; the response has TTL 0 if the lease does not exist."""
        lessor = self._lessor
        # The request was in time, however long the confirmation takes. Extending a
        # lease is always safe; only the response is a promise.
        lessor.extend(lease_id)

        def on_confirmed(error: ApiError | None) -> None:
            if error is None and lessor.must_checkpoint(lease_id):
                request = rpc_pb2.LeaseCheckpointRequest()
                request.checkpoints.add(ID=lease_id)
                payload = request.SerializeToString()
                self._proposer.propose(Tag.LEASE_CHECKPOINT, payload, request, finish)
            else:
                finish(error)

        def finish(outcome: ApplyResult | ApiError | None) -> None:
            if isinstance(outcome, ApiError):
                respond(outcome)
            elif lessor.is_primary:
                lessor.clock.confirm()
                self._finish_renewal(lease_id, respond)
            else:
                # We lost leadership in the meantime. The lessor would return TTL 0,
                # and the client would conclude that its lease has expired.
                respond(errors.LEADER_CHANGED)

        self._confirm(on_confirmed)

    def _finish_renewal(self, lease_id: int, respond: OnResponse) -> None:
        """Respond to a renewal, after this member has confirmed its leadership."""
        lessor = self._lessor
        ttl = lessor.renew(lease_id)
        if ttl or lease_id not in lessor:
            respond(_encode_renewal(lease_id, ttl))
            return
        self._late_renewals.setdefault(lease_id, []).append(respond)
        # Other renewals on its stream wait too, so it does not queue for its turn.
        if lessor.maybe_begin_revoking(lease_id):
            self._revoke(lease_id)

    def renew_now(self, lease_ids: Sequence[int]) -> list[int]:
        """Renew leases inline until one needs a Raft round trip; return their TTLs."""
        lessor = self._lessor
        if not lessor.is_primary or not self._reads.can_serve_now():
            return []
        return lessor.renew_all(lease_ids, lessor.clock.confirm())

    def time_to_live(
        self, request: rpc_pb2.LeaseTimeToLiveRequest, respond: OnResponse
    ) -> None:
        """Report a lease's remaining TTL (-1 if it does not exist) and its keys."""

        def on_confirmed(error: ApiError | None) -> None:
            if error is not None or not self._lessor.is_primary:
                respond(error or errors.LEADER_CHANGED)
                return
            ttls = self._lessor.time_to_live(request.ID)
            response = rpc_pb2.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1)
            if ttls is not None:
                response.TTL, response.grantedTTL = ttls
            parts = [response.SerializeToString()]
            if ttls is None or not request.keys:
                respond(parts[0])
                return

            def on_keys_read(outcome: ApiError | None) -> None:
                respond(b"".join(parts) if outcome is None else outcome)

            steps = self._store.read_lease_keys(
                request.ID, lambda keys: parts.append(messages_field(_KEYS_FIELD, keys))
            )
            self._long_reads.run(steps, on_keys_read, lambda: False)

        self._confirm(on_confirmed)

    def serve_forwarded(self, name: str, message: bytes, respond: OnResponse) -> None:
        """Serve a forwarded request. The peer has already checked permissions."""
        try:
            # A leader whose data differs is about to hand over, and the sender retries.
            if not self._view.is_leader or self._data_mismatch():
                raise errors.LEADER_CHANGED.fresh()
            if name == "LeaseKeepAlive":
                [lease_id] = read_renewals((message,))
                self.renew(lease_id, respond)
            elif name == "LeaseTimeToLive":
                query = parse(rpc_pb2.LeaseTimeToLiveRequest.FromString, message)
                self.time_to_live(query, respond)
            else:
                raise errors.bad_request(f"{name} cannot be forwarded")
        except ApiError as exc:
            respond(exc)


def read_renewals(messages: Sequence[bytes]) -> list[int]:
    """Return each request's lease ID. Raises: ApiError if one is malformed.

    Kernel: ``renewals_kernel.read_renewals``
    (tests/system/kernels/compare_renewals.py).
    """
    if (code := _KERNEL.code) is not None:
        lease_ids = code.read_renewals(messages)
        if not isinstance(lease_ids, str):
            return lease_ids
        _KERNEL.decline(lease_ids)
    return [
        parse(rpc_pb2.LeaseKeepAliveRequest.FromString, each).ID for each in messages
    ]


def encode_renewals(
    header: bytes, lease_ids: Sequence[int], ttls: Sequence[int]
) -> list[bytes]:
    """Return a response for each TTL; there may be more IDs.

    Kernel: ``renewals_kernel.encode_renewals``
    (tests/system/kernels/compare_renewals.py).
    """
    if (code := _KERNEL.code) is not None:
        return code.encode_renewals(header, lease_ids, ttls)
    # Reused, because creating a message takes longer than the renewal.
    response = rpc_pb2.LeaseKeepAliveResponse()
    messages = []
    for lease_id, ttl in zip(lease_ids, ttls, strict=False):
        response.ID = lease_id
        response.TTL = ttl
        messages.append(header + response.SerializeToString())
    return messages


def _encode_renewal(lease_id: int, ttl: int) -> bytes:
    """Return a renewal's response without its header."""
    return encode_renewals(b"", (lease_id,), (ttl,))[0]
