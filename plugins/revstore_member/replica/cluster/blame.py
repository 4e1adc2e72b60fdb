"""Decides by majority which members are wrong when their data differs."""

from __future__ import annotations

from collections.abc import Collection, Hashable, Mapping
from typing import NamedTuple

WHOLE_CLUSTER = 0
"""The member ID in a cluster-wide alarm."""


class Blame(NamedTuple):
    """The outcome of one comparison."""

    members: frozenset[int] = frozenset()
    has_majority: bool = True
    """If False, nothing shows which side is right, and ``members`` has all sides."""

    def alarm_members(self) -> set[int]:
        """Return the member IDs to raise the CORRUPT alarm for."""
        return set(self.members) if self.has_majority else {WHOLE_CLUSTER}


def blame(values: Mapping[int, Hashable], voters: Collection[int]) -> Blame:
    """Blame the members whose value is not the one that most of the voters share."""
    if len(set(values.values())) < 2:
        return Blame()
    if majority := find_majority(values, voters):
        return Blame(frozenset(values.keys() - majority))
    return Blame(frozenset(values), has_majority=False)


def find_majority(values: Mapping[int, Hashable], voters: Collection[int]) -> set[int]:
    """Return the members with the value that most of the voters share, if there is one.

    Learners do not count, because each starts as a copy of the leader. A voter without a
    value supports no side, but still counts toward the size of a majority.
    """
    groups: dict[Hashable, set[int]] = {}
    for member, value in values.items():
        groups.setdefault(value, set()).add(member)
    for group in groups.values():
        if 2 * len(group.intersection(voters)) > len(voters):
            return group
    return set()
