"""Tracks leader changes, hands over, detects leader loss, and classifies timeouts."""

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
        self._term = replica.term
        self.changes = 0
        """Number of leader changes."""

    def on_leader_changed(self) -> None:
        """Record that the leader has changed."""
        replica = self._replica
        leader, now = replica.leader, replica.clock.now()
        if leader:
            self._elected_at = now
            self.changes += leader != self._leader
        if self._leader and replica.term > self._term:
            # The leader was not just lost: its successor is being elected.
            self._expect_new_leader()
        self._leader, self._term = leader, replica.term

    def _expect_new_leader(self) -> None:
        replica = self._replica
        timeout_s = replica.settings.election_timeout_s
        replica.leader_changes_until = replica.clock.now() + timeout_s

    def successors(self, index: int = 0) -> list[int]:
        """Return the active voters that have stored ``index``, the best one first."""
        replica = self._replica
        status = replica.consensus.status()
        is_reachable = replica.is_reachable or (lambda member: True)
        voters = set(status.conf_state.voters) - {replica.member_id}
        rows = [
            row
            for row in status.progress
            if row.id in voters and row.recent_active and row.match >= index
        ]
        # A member that has just stopped still counts as active.
        rows.sort(key=lambda row: (not is_reachable(row.id), -row.match))
        return [row.id for row in rows]

    def hand_over(self, successor: int) -> None:
        """Start a transfer to one of the ``successors``; needs ``transfer_leader``."""
        self._expect_new_leader()
        self._replica.consensus.transfer_leader(successor)
        self._replica.shell.request_pump()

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
