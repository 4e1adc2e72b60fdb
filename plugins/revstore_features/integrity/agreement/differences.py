"""Keeps the results of comparing this member's data with its peers', and logs them.

Each *aspect* of the data (the keys, the leases, the users...) is compared by a checksum.
For each aspect, the members with equal checksums form a *side*. If one side has a
majority of the voters, the members outside it are reported as *odd*. If there are
several sides and none has a majority, all their members are odd.

For example, we are A, and B has our checksum of the keys, while C, D and E share
another. B is then on ``OUR_SIDE``, the other three are on the side {C, D, E}, and A and
B are odd.

Each aspect is judged by itself. Suppose that all members differ in their passwords, and
only C differs in its keys. One verdict on all data would find no majority, and so would
not single out C.

A peer that is down keeps its side until it is compared again, or is removed. Its old
checksum would be useless, because every write changes the checksums. So this module
keeps no checksums, only who agreed with whom.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Mapping

from revstore.common import logs
from revstore_features.integrity.agreement.digests import HARMLESS_ASPECTS
from revstore_member.replica.cluster.blame import Blame, blame, find_majority
from revstore_member.replica.replica import Replica

LOG = logs.get(__name__)

REPEAT_S = 300.0
"""Interval at which a lasting difference is logged again."""
DIFFERS = (
    "a member's data differs from the majority's; save a snapshot of it. Unless other "
    "members are reported too, remove it from the cluster, delete its data directory and "
    "add it again"
)
UNDECIDED = (
    "a member's data differs from another's, and no majority shows which is right; "
    "start any stopped members, or save a snapshot of each side and compare them. Then "
    "remove the wrong member, delete its data directory and add it again"
)
CLEARED = "a member is no longer reported as different"

Matches = Mapping[str, bool]
"""For each aspect that could be compared with a peer, whether it was equal."""
Values = Mapping[str, Hashable]
"""A peer's checksum for each aspect. They are valid only within one comparison."""
InMajority = dict[str, bool]
"""For each aspect that has a majority, whether a member is part of it."""
Side = frozenset[int]
"""A group of peers that had the same value, which differed from ours."""
OUR_SIDE: Side = frozenset()
"""Stands for this member's side, whichever peers are on it.

Every other side is the set of its peers, so it never equals this empty set.
"""


class Differences:
    """The results of a member's comparisons."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._sides: dict[str, dict[int, Side]] = {}
        """For each aspect, the side of each peer that has been compared."""
        self._repeat_at = 0.0
        self._reported: dict[int, str] = {}
        """The message for each odd member."""
        self.compared_at: dict[int, float] = {}
        """The Unix time of each peer's last comparison. It is also a metric."""
        self.blames: dict[str, Blame] = {}
        """For each aspect, the odd members. This member may be among them.

        ``check.py`` uses this to raise the CORRUPT alarm, if that is enabled.
        """

    @property
    def odd_members(self) -> set[int]:
        """The members that are reported as different, in any aspect."""
        return set(self._reported)

    def in_majority(self, member: int) -> InMajority:
        """Return whether a member is in the majority, for each aspect that has one.

        ``quarantine.py`` takes a member out of service if any result is False. So this
        omits the ``HARMLESS_ASPECTS``, which can differ between healthy members.
        """
        replica = self._replica
        voters = replica.voter_ids()
        in_majority: InMajority = {}
        for aspect in self._sides.keys() - HARMLESS_ASPECTS:
            sides = {replica.member_id: OUR_SIDE, **self._sides[aspect]}
            majority = find_majority(sides, voters)
            if majority and member in sides:
                in_majority[aspect] = member in majority
        return in_majority

    def record(
        self, index: int, results: Mapping[int, Matches], values: Mapping[int, Values]
    ) -> None:
        """Add each peer's results from one comparison, made at this log index."""
        for aspect in {aspect for matches in results.values() for aspect in matches}:
            compared = {peer for peer in results if aspect in results[peer]}
            equal = {peer for peer in compared if results[peer][aspect]}
            others = {peer: values[peer][aspect] for peer in compared - equal}
            self._record_aspect(aspect, equal, others)
        for peer in results:
            self.compared_at[peer] = self._replica.wall_now()
        self._report(index)

    def _record_aspect(
        self, aspect: str, equal: set[int], others: Mapping[int, Hashable]
    ) -> None:
        """``equal`` has the peers with our value, and ``others`` the rest's values."""
        sides = self._sides.setdefault(aspect, {})
        only_us = Blame(frozenset({self._replica.member_id}))
        was_odd_alone = self.blames.get(aspect) == only_us
        has_new_match = any(sides.get(peer, OUR_SIDE) != OUR_SIDE for peer in equal)
        if was_odd_alone and has_new_match:
            # We are A, and B and C have agreed against us. Now C is down, and we match
            # B. With C's old result, the next report would be "C differs from A and B",
            # although C has never differed from B. So move C to our side along with B.
            sides.update(dict.fromkeys(sides, OUR_SIDE))
        sides.update(dict.fromkeys(equal, OUR_SIDE))
        compared = equal | others.keys()
        for peer, value in others.items():
            side = frozenset(other for other in others if others[other] == value)
            # We are A, and B and C were on the side {B, C}. Now C is down, so B seems to
            # be on the side {B}. Saving that would break up the majority against us. So
            # B keeps its old side if only absent peers are missing from the new one.
            old_side = sides.get(peer, OUR_SIDE)
            if side != old_side.intersection(compared):
                sides[peer] = side

    def retain(self, peers: Collection[int]) -> None:
        """Forget all peers but these."""
        if others := self.compared_at.keys() - peers:
            for peer in others:
                del self.compared_at[peer]
                for sides in self._sides.values():
                    sides.pop(peer, None)
            self._report(self._replica.applied)

    def _report(self, index: int) -> None:
        """Find the odd members again, and log them if they have changed or it is due."""
        replica = self._replica
        voters = replica.voter_ids()
        self.blames = {
            aspect: blame({replica.member_id: OUR_SIDE, **sides}, voters)
            for aspect, sides in self._sides.items()
        }
        previous = self._reported
        self._reported = self._messages()
        for member in sorted(previous.keys() - self._reported):
            LOG.info(CLEARED, member=f"{member:x}")
        now = replica.clock.now()
        if previous != self._reported or now >= self._repeat_at:
            self._repeat_at = now + REPEAT_S
            for member in sorted(self._reported):
                self._log(member, index)

    def _messages(self) -> dict[int, str]:
        messages: dict[int, str] = {}
        for members, has_majority in self.blames.values():
            for member in members:
                # A clear verdict in one aspect outranks a tie in another.
                if has_majority or member not in messages:
                    messages[member] = DIFFERS if has_majority else UNDECIDED
        return messages

    def _log(self, member: int, index: int) -> None:
        names = {each.ID: each.name for each in self._replica.members()}
        aspects = [name for name, each in self.blames.items() if member in each.members]
        LOG.error(
            self._reported[member],
            member=f"{member:x}",
            name=names.get(member, ""),
            differs=",".join(sorted(aspects)),
            index=index,
        )
