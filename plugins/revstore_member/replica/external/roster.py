"""Maintains the member list of a cluster whose log is external.

The list has no effect on safety. It tells clients and members where to find each other.
The leader adds every member that asks, and removes those that stop responding. Removed
members leave no tombstone, and can register again.
"""

from __future__ import annotations

from contextlib import suppress

from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeType,
    Consensus,
    ProposalDropped,
)
from revstore.proto import membership_pb2
from revstore_member.replica.member_state import ConsensusView, Lifecycle
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.replica.startup.conf_entries import add_voter
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.lease.lessor import Lessor

EVICTION_TIMEOUTS = 10
"""Election timeouts without a message after which a member is removed."""


class Roster:
    """Proposes membership changes while the replica is the leader."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        member_id: int,
        shell: Shell,
        consensus: Consensus,
        cluster: ClusterState,
        lessor: Lessor,
        lifecycle: Lifecycle,
        view: ConsensusView,
    ) -> None:
        self._settings = settings
        self._member_id = member_id
        self._shell = shell
        self._clock = shell.clock
        self._consensus = consensus
        self._cluster = cluster
        self._lessor = lessor
        self._lifecycle = lifecycle
        self._view = view
        self.local_member = membership_pb2.Member(
            ID=member_id,
            raft_attributes={"peer_urls": sorted(settings.peer_urls)},
            member_attributes={
                "name": settings.name,
                "client_urls": settings.client_urls,
            },
        )
        self._seen_at: dict[int, float] = {}
        """The time of each listed member's last sign of life."""
        self._proposed_at: dict[ConfChange, float] = {}

    @property
    def _is_in_charge(self) -> bool:
        """True if this member leads, and has applied all entries of earlier terms."""
        return (
            self._view.is_leader
            and self._lessor.is_primary
            and not self._lifecycle.stopped
        )

    def tick(self) -> None:
        """Register the leader itself, and remove dead members."""
        now = self._clock.now()
        if not self._is_in_charge:
            self._seen_at.clear()
            return
        timeout_s = self._settings.election_timeout_s
        self._proposed_at = {
            change: at
            for change, at in self._proposed_at.items()
            if now < at + timeout_s
        }
        progress = self._consensus.status().progress
        alive = {self._member_id, *(row.id for row in progress if row.recent_active)}
        self._seen_at = {
            member.ID: now if member.ID in alive else self._seen_at.get(member.ID, now)
            for member in self._cluster.members()
        }
        self.register(self.local_member)
        for member_id, seen_at in self._seen_at.items():
            if now - seen_at > EVICTION_TIMEOUTS * timeout_s:
                self._remove(member_id)

    def register(self, member: membership_pb2.Member) -> str:
        """Propose to add a member. Return the reason if that is not possible."""
        now = self._clock.now()
        if not self._is_in_charge or self._cluster.member(member.ID) is not None:
            return ""
        urls = set(member.raft_attributes.peer_urls)
        for other in self._cluster.members():
            if urls.isdisjoint(other.raft_attributes.peer_urls):
                continue
            silent_s = now - self._seen_at.get(other.ID, now)
            if silent_s < self._settings.election_timeout_s:
                return f"member {other.member_attributes.name!r} has the same peer URL"
            self._remove(other.ID)
        self._propose(add_voter(member))
        return ""

    def _remove(self, member_id: int) -> None:
        step = ConfChangeSingle(ConfChangeType.REMOVE_NODE, member_id)
        self._propose(ConfChange((step,)))

    def _propose(self, change: ConfChange) -> None:
        if change not in self._proposed_at:
            with suppress(ProposalDropped):
                self._consensus.propose_conf_change(change)
                self._proposed_at[change] = self._clock.now()
                self._shell.request_pump()
