"""The record of a store's restores and forced recoveries, and the decision on it.

Both events fork a store's history, so a member can later meet the other branch: at a
peer, or in an archive. The members share one record of them, and ``decide`` says which
branch gives way. docs/design/identity.md has the reasons.

The field names are part of the stored data and of the peer protocol.
"""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

import msgspec


class Restore(msgspec.Struct, frozen=True):
    """A store was created from a backup or an archive."""

    revision: int
    """The restored revision."""
    jumped_to: int = 0
    """The revision from which the store went on; 0 until its members have agreed on it.

    It equals ``revision`` after an exact restore.
    """
    note: str = ""
    """``History.note`` of the restore's source, if any."""

    @property
    def skipped(self) -> range:
        """The revisions that the store never had, although clients may have seen them."""
        return range(self.revision + 1, self.jumped_to)


class Forcing(msgspec.Struct, frozen=True):
    """A member, the *survivor*, was forced to go on alone with its data."""

    unix_time: float
    """The time of the recovery by the survivor's clock. It also serves as its ID."""
    removed: frozenset[int] = frozenset()
    """The IDs of the members that the survivor removed."""
    log_end: tuple[int, int] = (0, 0)
    """The term and the index of the survivor's last entry before the recovery."""
    survivor: int = 0
    is_chosen: bool = False
    """True if the operator asked for this very start; a leftover flag does not count."""


class Recoveries(msgspec.Struct, frozen=True, omit_defaults=True):
    """The record. Each list is in the order of time."""

    restores: tuple[Restore, ...] = ()
    forcings: tuple[Forcing, ...] = ()
    """Those since the last restore, which replaces all members."""
    outlived: frozenset[float] = frozenset()
    """The IDs of former peers' forcings, during which this cluster kept its majority."""

    @property
    def last_restore(self) -> Restore | None:
        return self.restores[-1] if self.restores else None

    @property
    def chosen_at(self) -> float:
        """The Unix time at which an operator last chose this data by force, or 0."""
        times = (forcing.unix_time for forcing in self.forcings if forcing.is_chosen)
        return max(times, default=0.0)

    def with_forcings_of(self, other: Recoveries) -> Recoveries:
        """Add another record's ``forcings`` and ``outlived``, in any order and often."""
        by_time = {each.unix_time: each for each in (*other.forcings, *self.forcings)}
        forcings = tuple(by_time[unix_time] for unix_time in sorted(by_time))
        return Recoveries(self.restores, forcings, self.outlived | other.outlived)


class Findings(NamedTuple):
    """The facts about a member's history, and about another branch of its store's."""

    is_forced_out: bool = False
    """A survivor on the other branch has removed this member."""
    kept_majority: bool = False
    """The removed members had a working majority at that time."""
    can_rejoin: bool = False
    """This member starts over by itself after a removal."""
    has_more: bool = False
    """This member may have acknowledged writes that the other branch lacks."""
    other_has_more: bool = False
    """The other branch has acknowledged writes that this member lacks."""
    chosen_at: float = 0.0
    """``Recoveries.chosen_at`` of this member."""
    other_chosen_at: float = 0.0
    """The same for the other branch; a restore is a choice too."""


class Verdict(StrEnum):
    SERVE = "serve"
    SERVE_APART = "serve, and report that the cluster is split"
    REJOIN = "leave like any removed member, and join again"
    STOP = "stop, and keep the data"


def decide(found: Findings) -> Verdict:
    """Return what a member does on meeting another branch. The first rule that fits holds."""
    if found.is_forced_out:
        if found.kept_majority:
            # The forcing was a mistake or a partition, and clients have been served here.
            return Verdict.SERVE_APART
        if found.can_rejoin and not found.has_more:
            return Verdict.REJOIN
        # Only an operator may give up writes that may have been acknowledged.
        return Verdict.STOP
    if found.chosen_at > found.other_chosen_at:
        # The operator has given up whatever the other branch had by then.
        return Verdict.SERVE
    return Verdict.STOP if found.other_has_more else Verdict.SERVE
