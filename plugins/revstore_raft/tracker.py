"""Membership, per-member progress and quorum decisions.

During joint consensus a decision needs a majority of both configurations (thesis,
section 4.3). An empty configuration commits every index and wins every vote, which
leaves the decision to the other one.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from enum import Enum

import msgspec

from revstore.types import ConfState
from revstore_raft.config import NO_LIMIT
from revstore_raft.progress import Progress


class Membership(msgspec.Struct, frozen=True):
    """A cluster's voters and learners. No member is both."""

    incoming: frozenset[int] = frozenset()
    outgoing: frozenset[int] = frozenset()
    """Empty outside joint consensus."""
    learners: frozenset[int] = frozenset()
    learners_next: frozenset[int] = frozenset()
    """Outgoing voters that become learners when joint consensus ends."""
    auto_leave: bool = False
    """True if the leader ends joint consensus automatically."""

    @property
    def joint(self) -> bool:
        return bool(self.outgoing)

    def voters(self) -> list[int]:
        """Return the voters of both configurations, sorted by ID."""
        return sorted(self.incoming | self.outgoing)

    def conf_state(self) -> ConfState:
        """Return the membership as stored in snapshots."""
        return ConfState(
            voters=tuple(sorted(self.incoming)),
            learners=tuple(sorted(self.learners)),
            voters_outgoing=tuple(sorted(self.outgoing)),
            learners_next=tuple(sorted(self.learners_next)),
            auto_leave=self.auto_leave,
        )


class Tracker:
    """One member's view of the cluster."""

    def __init__(self) -> None:
        self.votes: dict[int, bool] = {}
        """Votes received in the current election, by member."""
        self.replace(Membership(), {})

    def replace(self, membership: Membership, progress: dict[int, Progress]) -> None:
        self.membership = membership
        self.progress = progress
        """Contains exactly one entry per voter and learner. Read-only."""
        self._incoming = [progress[voter] for voter in membership.incoming]
        self._outgoing = [progress[voter] for voter in membership.outgoing]
        self.get: Callable[[int], Progress | None] = progress.get
        self.members = sorted(progress.items())
        """Sorted by ID to keep runs reproducible. Read-only."""

    def is_sole_voter(self, member: int) -> bool:
        return self.membership.incoming == {member} and not self.membership.outgoing

    def committed(self) -> int:
        """Return the highest index that is durable on a quorum."""
        incoming = self._incoming
        outgoing = self._outgoing
        if len(incoming) == 1 and not outgoing:
            return incoming[0].match
        matches = [progress.match for progress in incoming]
        if not outgoing:
            return majority_committed(matches)
        return joint_committed(matches, [progress.match for progress in outgoing])

    def tally(self, votes: dict[int, bool]) -> VoteResult:
        return joint_vote(self.membership.incoming, self.membership.outgoing, votes)

    def is_quorum(self, members: Iterable[int]) -> bool:
        return self.tally(dict.fromkeys(members, True)) is VoteResult.WON

    def quorum_active(self) -> bool:
        """Return True if a quorum was active since the last check."""
        active = [member for member, progress in self.members if progress.recent_active]
        return self.is_quorum(active)


class VoteResult(Enum):
    PENDING = "VotePending"
    LOST = "VoteLost"
    WON = "VoteWon"


def majority_committed(acknowledged: Collection[int]) -> int:
    """Given one index per voter, return the highest that a quorum has reached."""
    count = len(acknowledged)
    if count == 0:
        return NO_LIMIT
    # More than half, so that the voters of any later election include one that has the
    # entry (paper, section 5.4.1).
    quorum = count // 2 + 1
    return sorted(acknowledged)[-quorum]


def joint_committed(incoming: Collection[int], outgoing: Collection[int]) -> int:
    """Return the highest index that is committed in both configurations."""
    return min(majority_committed(incoming), majority_committed(outgoing))


def majority_vote(voters: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    """Tally a vote. Voters missing from ``votes`` have not voted yet."""
    if not voters:
        return VoteResult.WON
    granted = missing = 0
    for voter in voters:
        if voter not in votes:
            missing += 1
        elif votes[voter]:
            granted += 1
    quorum = len(voters) // 2 + 1
    if granted >= quorum:
        return VoteResult.WON
    if granted + missing >= quorum:
        return VoteResult.PENDING
    return VoteResult.LOST


def joint_vote(
    incoming: Collection[int], outgoing: Collection[int], votes: Mapping[int, bool]
) -> VoteResult:
    """Tally a vote that must be won in both configurations."""
    incoming_result = majority_vote(incoming, votes)
    outgoing_result = majority_vote(outgoing, votes)
    if incoming_result is outgoing_result:
        return incoming_result
    if VoteResult.LOST in (incoming_result, outgoing_result):
        return VoteResult.LOST
    return VoteResult.PENDING
