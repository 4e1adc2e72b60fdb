"""Tracks leader changes, hands over, detects leader loss, and classifies timeouts."""

from __future__ import annotations

from math import inf

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.consensus import Consensus, Role
from revstore_member.replica.components import Events
from revstore_member.replica.member_state import ConsensusView
from revstore_member.replica.peers.links import Connectivity
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.state.observers import Observers

LEADER_LOST_TIMEOUTS = 3
"""Election timeouts without a leader before ``Events.leader_lost``."""
FAILURE_TIMEOUTS = 2
"""Longest expected gap between two leaders, in election timeouts."""
MAJORITY_LOST_TIMEOUTS = 5
"""Election timeouts without a leader, after which the majority counts as lost."""


class Leadership:
    """A member's view of the leader."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        member_id: int,
        shell: Shell,
        consensus: Consensus,
        view: ConsensusView,
        connectivity: Connectivity,
        events: Events,
    ) -> None:
        self._settings = settings
        self._member_id = member_id
        self._shell = shell
        self._clock = shell.clock
        self._consensus = consensus
        self._view = view
        self._connectivity = connectivity
        self._events = events
        self._elected_at = -inf
        self._election_ends_at = 0.0
        self._leaderless_since: float | None = None
        """None while there is a leader; infinite once its loss has been reported."""
        self._led_since = self._led_until = -inf
        """The latest period without a loss of the majority."""
        self._leader = 0
        self._term = view.term
        self.changes = 0
        """Number of leader changes."""
        self.leader_found: Observers[[]] = Observers()
        """Notified during a pump, so observers must only schedule their work."""

    def on_leader_changed(self) -> None:
        """Record that the leader has changed."""
        leader = self._view.leader
        now = self._clock.now()
        if leader:
            self._elected_at = now
            if leader != self._leader:
                self.changes += 1
            self.leader_found.notify()
        if self._leader and self._view.term > self._term:
            # The leader was not just lost: its successor is being elected.
            self._expect_new_leader()
        self._leader = leader
        self._term = self._view.term

    def is_changing_leader(self) -> bool:
        """Return whether an election has just begun, so that requests should wait."""
        return self._clock.now() < self._election_ends_at

    def _expect_new_leader(self) -> None:
        """Let requests wait for the election, instead of failing for lack of a leader."""
        timeout_s = self._settings.election_timeout_s
        self._election_ends_at = self._clock.now() + timeout_s

    def successors(self, index: int = 0) -> list[int]:
        """Return the active voters that have stored ``index``, the best one first."""
        status = self._consensus.status()
        voters = set(status.conf_state.voters) - {self._member_id}
        peers = [
            peer
            for peer in status.progress
            if peer.id in voters and peer.recent_active and peer.match >= index
        ]
        # A member that has just stopped still counts as active, so prefer connected
        # ones. Then prefer the longest log: writes wait while the target catches up.
        peers.sort(
            key=lambda peer: (not self._connectivity.is_reachable(peer.id), -peer.match)
        )
        return [peer.id for peer in peers]

    def hand_over(self, successor: int) -> None:
        """Start a transfer to one of the ``successors``; needs ``transfer_leader``."""
        self._expect_new_leader()
        self._consensus.transfer_leader(successor)
        self._shell.request_pump()

    def tick(self, now: float) -> None:
        """Campaign if this is the only voter, and report leader loss."""
        if self._view.leader:
            self._leaderless_since = None
            if self._is_majority_lost(now):
                self._led_since = now
            self._led_until = now
            return
        self._campaign_if_only_voter()
        self._report_lost_leader(now)

    def majority_s(self) -> float:
        """Return for how long this member has known a working majority."""
        now = self._clock.now()
        return 0.0 if self._is_majority_lost(now) else now - self._led_since

    def inherit_majority(self, majority_s: float) -> None:
        """Take over a peer's ``majority_s``, so that it outlasts a rolling restart."""
        if majority_s > self.majority_s():
            self._led_until = self._clock.now()
            self._led_since = self._led_until - majority_s

    def _is_majority_lost(self, now: float) -> bool:
        timeout = self._settings.election_timeout_s
        return now > self._led_until + MAJORITY_LOST_TIMEOUTS * timeout

    def _campaign_if_only_voter(self) -> None:
        """Skip the election timeout, since there is no other leader to wait for."""
        status = self._consensus.status()
        is_only_voter = status.conf_state.voters == (self._member_id,)
        # A candidate is waiting for its vote to be durable. Starting over on each tick
        # would keep a member with a slow disk from winning.
        if is_only_voter and status.role == Role.FOLLOWER:
            self._consensus.campaign()

    def _report_lost_leader(self, now: float) -> None:
        """Report the loss once, when an election should have ended."""
        if self._leaderless_since is None:
            self._leaderless_since = now
        timeout = self._settings.election_timeout_s
        lost_at = self._leaderless_since + LEADER_LOST_TIMEOUTS * timeout
        if now >= lost_at and self._events.leader_lost:
            self._leaderless_since = inf
            self._events.leader_lost.notify()

    def timeout_error(self, started_at: float) -> ApiError:
        """Return a timeout error with its likely cause (etcd: parseProposeCtxErr)."""
        timeout = self._settings.election_timeout_s
        failed_at = self._elected_at - FAILURE_TIMEOUTS * timeout
        if failed_at < started_at < self._elected_at:
            return errors.TIMEOUT_DUE_TO_LEADER_FAIL
        if self._is_disconnected():
            return errors.TIMEOUT_DUE_TO_CONNECTION_LOST
        return errors.TIMEOUT

    def _is_disconnected(self) -> bool:
        """Return whether we cannot reach the leader (or a quorum, if we are leader)."""
        is_reachable = self._connectivity.is_reachable
        if self._connectivity.links is None or not self._view.leader:
            return False
        if not self._view.is_leader:
            return not is_reachable(self._view.leader)
        voters = self._consensus.status().conf_state.voters
        reachable = sum(
            voter == self._member_id or is_reachable(voter) for voter in voters
        )
        return reachable <= len(voters) // 2
