"""Tracks leader changes, detects leader loss, and classifies timeouts."""

from __future__ import annotations

from math import inf

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.consensus import Role
from revstore.replica.shared_state import ReplicaView

LEADER_LOST_TIMEOUTS = 3
"""Election timeouts without a leader before ``on_leader_lost`` fires."""
FAILURE_TIMEOUTS = 2
"""Longest expected gap between two leaders, in election timeouts."""


class Leadership:
    """A member's view of the leader."""

    def __init__(self, replica: ReplicaView) -> None:
        self._replica = replica
        self._elected_at = -inf
        self._leaderless_since: float | None = None
        self._leader = 0
        self.changes = 0
        """Number of leader changes."""

    def on_leader_changed(self) -> None:
        """Record that the leader has changed."""
        leader = self._replica.leader
        if leader:
            self._elected_at = self._replica.clock.now()
            self.changes += leader != self._leader
        self._leader = leader

    def tick(self, now: float) -> None:
        """Campaign if this is the only voter, and report leader loss."""
        replica = self._replica
        if replica.leader:
            self._leaderless_since = None
            return
        status = replica.consensus.status()
        is_only_voter = status.conf_state.voters == (replica.member_id,)
        if is_only_voter and status.role == Role.FOLLOWER:
            replica.consensus.campaign()
        if self._leaderless_since is None:
            self._leaderless_since = now
        timeout = replica.settings.election_timeout_s
        lost_at = self._leaderless_since + LEADER_LOST_TIMEOUTS * timeout
        if now >= lost_at and replica.on_leader_lost is not None:
            self._leaderless_since = inf  # Fire only once.
            replica.on_leader_lost()

    def timeout_error(self, started_at: float) -> ApiError:
        """Return a timeout error with its likely cause (etcd: parseProposeCtxErr)."""
        timeout = self._replica.settings.election_timeout_s
        failed_at = self._elected_at - FAILURE_TIMEOUTS * timeout
        if failed_at < started_at < self._elected_at:
            return errors.TIMEOUT_DUE_TO_LEADER_FAIL
        if self._is_disconnected():
            return errors.TIMEOUT_DUE_TO_CONNECTION_LOST
        return errors.TIMEOUT

    def _is_disconnected(self) -> bool:
        """Return whether we cannot reach the leader (or a quorum, if we are leader)."""
        replica = self._replica
        is_reachable = replica.is_reachable
        if is_reachable is None or not replica.leader:
            return False
        if not replica.is_leader:
            return not is_reachable(replica.leader)
        voters = replica.consensus.status().conf_state.voters
        reachable = sum(
            voter == replica.member_id or is_reachable(voter) for voter in voters
        )
        return reachable <= len(voters) // 2
