"""Leader-side lease handling: expiry, renewal and TTL queries.

Invariants:

1. The leader confirms its leadership before it revokes, renews or reports on a lease.
   Otherwise a stalled, deposed leader could revoke leases that its successor has
   renewed (etcd #15247). The confirmation also waits for earlier grants to be applied.
2. Revocations are proposed like other requests, but never forwarded to another leader.
3. A renewal succeeds only if the lease still exists afterwards.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from revstore import errors
from revstore.common import logs
from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.replica.proposals import Proposer
from revstore.replica.read_scheduler import ReadScheduler
from revstore.replica.reads import Reads
from revstore.replica.shared_state import ReplicaView
from revstore.requests import OnResponse, Tag, parse
from revstore.state.mvcc.records import messages_field
from revstore.types import ApplyResult

LOG = logs.get(__name__)

DEPOSED = frozenset({errors.LEADER_CHANGED, errors.NO_LEADER, errors.PROPOSAL_DROPPED})
"""Retryable errors from a member that is no longer the leader."""

_KEYS_FIELD = rpc_pb2.LeaseTimeToLiveResponse.KEYS_FIELD_NUMBER


@dataclass
class Leases:
    """Manages leases while the replica is the leader."""

    _replica: ReplicaView
    _proposer: Proposer
    _reads: Reads
    _read_scheduler: ReadScheduler
    _confirming: bool = False

    def tick(self, now: float) -> None:
        """Confirm leadership, then revoke expired leases (invariant 1)."""
        deadline = self._replica.lessor.next_deadline()
        is_due = deadline is not None and deadline <= now
        if is_due and self._replica.is_leader and not self._confirming:
            self._confirming = True
            self._reads.read(self._revoke_expired)

    def _revoke_expired(self, error: ApiError | None) -> None:
        self._confirming = False
        replica, proposer = self._replica, self._proposer
        if error is not None or not replica.is_leader or replica.stopped:
            return
        for lease in replica.lessor.expired():
            request = rpc_pb2.LeaseRevokeRequest(ID=lease)
            done = self._on_revoked(lease)
            proposer.propose_as_leader(Tag.LEASE_REVOKE, request, done)
        if checkpoints := replica.lessor.checkpoints():
            checkpoint = rpc_pb2.LeaseCheckpointRequest(checkpoints=checkpoints)
            proposer.propose_as_leader(Tag.LEASE_CHECKPOINT, checkpoint, lambda _: None)

    def _on_revoked(self, lease: int) -> Callable[[ApplyResult | ApiError], None]:
        def done(result: ApplyResult | ApiError) -> None:
            if isinstance(result, ApiError):
                self._replica.lessor.revoke_failed(lease)
                if result != errors.LEASE_NOT_FOUND:
                    LOG.warn("lease revoke failed", lease=lease, error=result.message)
            else:
                self._replica.shell.schedule(self._revoke_next)

        return done

    def _revoke_next(self) -> None:
        if not self._replica.stopped:
            self.tick(self._replica.clock.now())

    def renew(self, lease_id: int, respond: OnResponse) -> None:
        """Renew a lease; the response has TTL 0 if the lease does not exist."""
        lessor = self._replica.lessor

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
                respond(self._renewal_response(lease_id))
            else:
                # We lost leadership in the meantime. The lessor would return TTL 0,
                # and the client would conclude that its lease has expired.
                respond(errors.LEADER_CHANGED)

        self._reads.read(on_confirmed)

    def renew_now(self, lease_id: int) -> bytes | None:
        """Renew a lease inline, or return None if a Raft round trip is needed."""
        lessor = self._replica.lessor
        if (
            lessor.is_primary
            and self._reads.can_serve_now()
            and not lessor.must_checkpoint(lease_id)
        ):
            return self._renewal_response(lease_id)
        return None

    def _renewal_response(self, lease_id: int) -> bytes:
        ttl = self._replica.lessor.renew(lease_id)
        response = rpc_pb2.LeaseKeepAliveResponse(ID=lease_id, TTL=ttl)
        return response.SerializeToString()

    def time_to_live(
        self, request: rpc_pb2.LeaseTimeToLiveRequest, respond: OnResponse
    ) -> None:
        """Report a lease's remaining TTL (-1 if it does not exist) and its keys."""
        replica = self._replica

        def on_confirmed(error: ApiError | None) -> None:
            if error is not None or not replica.lessor.is_primary:
                respond(error or errors.LEADER_CHANGED)
                return
            ttls = replica.lessor.time_to_live(request.ID)
            response = rpc_pb2.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1)
            if ttls is not None:
                response.TTL, response.grantedTTL = ttls
            parts = [response.SerializeToString()]
            if ttls is None or not request.keys:
                respond(parts[0])
                return

            def on_keys_read(outcome: ApiError | None) -> None:
                respond(b"".join(parts) if outcome is None else outcome)

            steps = replica.store.read_lease_keys(
                request.ID, lambda keys: parts.append(messages_field(_KEYS_FIELD, keys))
            )
            self._read_scheduler.run(steps, on_keys_read, lambda: False)

        self._reads.read(on_confirmed)

    def serve_forwarded(self, name: str, message: bytes, respond: OnResponse) -> None:
        """Serve a forwarded request. The peer has already checked permissions."""
        try:
            if not self._replica.is_leader:
                raise errors.LEADER_CHANGED.fresh()
            if name == "LeaseKeepAlive":
                renewal = parse(rpc_pb2.LeaseKeepAliveRequest.FromString, message)
                self.renew(renewal.ID, respond)
            elif name == "LeaseTimeToLive":
                query = parse(rpc_pb2.LeaseTimeToLiveRequest.FromString, message)
                self.time_to_live(query, respond)
            else:
                raise errors.bad_request(f"{name} cannot be forwarded")
        except ApiError as exc:
            respond(exc)
