"""Tracks the peers whose data differs from this member's, and names the odd ones.

Invariants:

1. A difference stands until that aspect has been compared again, or the peer has been
   removed. A peer that is down does not clear it.
2. The odd members are those that differ from a majority of the voters. Learners do not
   count, because each starts as a copy of the leader. Without a majority, both sides of
   a difference are odd.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from revstore.common import logs
from revstore.replica.shared_state import ReplicaView

LOG = logs.get(__name__)

REPEAT_S = 300.0
"""Interval at which a lasting difference is logged again."""
DIFFERS = (
    "a member's data differs from the majority's; keep clients away from it, and save "
    "a snapshot of it. Unless other members are reported too, remove it from the "
    "cluster, delete its data directory and add it again"
)
UNDECIDED = (
    "a member's data differs from another's, and no majority shows which is right; "
    "start any stopped members, or save a snapshot of each side and compare them. Then "
    "remove the wrong member, delete its data directory and add it again"
)
CLEARED = "a member is no longer reported as different"

Matches = Mapping[str, bool]
"""For each aspect that could be compared with a peer, whether it was equal."""


class Differences:
    """The results of a member's comparisons."""

    def __init__(self, replica: ReplicaView) -> None:
        self._replica = replica
        self._aspects: dict[int, set[str]] = {}
        """The aspects that differ, for each peer that has been compared."""
        self._repeat_at = 0.0
        self.compared_at: dict[int, float] = {}
        """The Unix time of each peer's last comparison."""
        self.odd_members: set[int] = set()
        """See invariant 2; this member may be one of them."""
        self.has_majority = True

    def record(self, index: int, results: Mapping[int, Matches]) -> None:
        """Add the results of one comparison, by peer."""
        replica = self._replica
        for peer, matches in results.items():
            aspects = self._aspects.setdefault(peer, set())
            resolved = {name for name in aspects if matches.get(name)}
            aspects -= resolved
            aspects |= {name for name, is_equal in matches.items() if not is_equal}
            self.compared_at[peer] = replica.wall_now()
            if self.odd_members == {replica.member_id}:
                # It is this member that has changed, so older results no longer apply.
                for absent in self._aspects.keys() - results.keys():
                    self._aspects[absent] -= resolved
        self._report(index)

    def retain(self, peers: Collection[int]) -> None:
        """Forget all peers but these."""
        if others := self._aspects.keys() - peers:
            for peer in others:
                del self._aspects[peer], self.compared_at[peer]
            self._report(self._replica.applied)

    def _report(self, index: int) -> None:
        now = self._replica.clock.now()
        previous, had_majority = self.odd_members, self.has_majority
        self.odd_members, self.has_majority = self._judge()
        for member in sorted(previous - self.odd_members):
            LOG.info(CLEARED, member=f"{member:x}")
        is_news = previous != self.odd_members or had_majority != self.has_majority
        if is_news or now >= self._repeat_at:
            self._repeat_at = now + REPEAT_S
            for member in sorted(self.odd_members):
                self._log(member, index)

    def _judge(self) -> tuple[set[int], bool]:
        """Return the odd members, and whether a majority says so (invariant 2)."""
        replica = self._replica
        voters = {member.ID for member in replica.members() if not member.isLearner}
        different = {peer for peer, aspects in self._aspects.items() if aspects}
        equal = {replica.member_id, *self._aspects} - different
        if not different or 2 * len(equal & voters) > len(voters):
            return different, True
        if 2 * len(different & voters) > len(voters):
            return {replica.member_id}, True
        return {replica.member_id, *different}, False

    def _log(self, member: int, index: int) -> None:
        names = {each.ID: each.name for each in self._replica.members()}
        aspects = self._aspects.get(member) or set().union(*self._aspects.values())
        LOG.error(
            DIFFERS if self.has_majority else UNDECIDED,
            member=f"{member:x}",
            name=names.get(member, ""),
            differs=",".join(sorted(aspects)),
            index=index,
        )
