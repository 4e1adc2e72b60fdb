"""A store's record of its restores and forced recoveries, and the decision on it.

A *forced recovery* is a start with ``--force-new-cluster``: one member, the *survivor*,
removes all others and continues alone. Like a restore from a backup, that splits the
store's history into two *branches*. A member can later meet the other branch, at a
former peer or in an archive (the continuous backup), and must then know whether it may
serve.

A branch has *extra writes* if it has acknowledged writes that the other one lacks. An
operator *chooses* a branch by starting it with the flag, and so gives up the other's
extra writes. If each branch was chosen at some time, the later choice wins.

All members of a cluster must reach the same answer, so they replicate one record,
``Recoveries``. ``decide`` uses the first row that matches. The first three are for a
member that meets a former peer, and the others for one that reads its archive:

    removed by the survivor?  further finding                       verdict
    ------------------------  ------------------------------------  -----------
    yes                       the removed members kept a quorum     SERVE_SPLIT
    yes                       can rejoin, and has no extra writes   REJOIN
    yes                       otherwise                             STOP
    no                        our branch is the later choice        SERVE
    no                        the other branch has extra writes     STOP
    no                        otherwise                             SERVE

The encoded field names are part of the stored data and of the peer protocol. See also
docs/design/identity.md.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, NamedTuple

import msgspec

if TYPE_CHECKING:
    from revstore.interfaces.consensus import LogReader


class Restore(msgspec.Struct, frozen=True):
    """The store was created from a backup or an archive.

    Clients may have seen later revisions than the restored one. So that no revision is
    used twice, the restored store *jumps* to a much higher one.
    """

    revision: int
    """The restored revision."""
    jumped_to: int = 0
    """The revision after the jump; 0 until the members have agreed on it.

    It equals ``revision`` if the restore was told not to jump.
    """
    note: str = ""
    """A text from the restore's source (``listener.History.note``), if any.

    For example, a restore from an archive notes which history it read, and up to which
    entry. Every member of the new store can then tell which history it continues.
    """

    @property
    def skipped(self) -> range:
        """The revisions that the store never had, although clients may have seen them."""
        return range(self.revision + 1, self.jumped_to)


class ForcedRecovery(msgspec.Struct, frozen=True):
    """One start with ``--force-new-cluster`` that took effect."""

    unix_time: float
    """The time of the recovery by the survivor's clock. It also serves as its ID."""
    removed: frozenset[int] = frozenset()
    """The IDs of the members that the survivor removed."""
    log_end: tuple[int, int] = (0, 0)
    """The term and the index of the survivor's last entry before the recovery.

    A removed member whose own ``log_end`` is greater may have extra writes.
    """
    survivor: int = 0
    """The ID of the member that was started with the flag."""
    is_chosen: bool = False
    """True if the operator added the flag for this start, and so *chose* this data.

    A flag that was left in the configuration after an earlier recovery is no choice.
    """


class Recoveries(msgspec.Struct, frozen=True, omit_defaults=True):
    """The record. Each tuple has its oldest item first."""

    restores: tuple[Restore, ...] = ()
    forced: tuple[ForcedRecovery, ...] = msgspec.field(default=(), name="forcings")
    """The forced recoveries since the last restore.

    A restore drops the earlier ones. It creates new members, and those may get the very
    IDs that an earlier recovery has removed.
    """
    splits: frozenset[float] = msgspec.field(default=frozenset(), name="outlived")
    """The IDs of former peers' forced recoveries that caused a split brain.

    This cluster kept its quorum during each of them, and continued to serve. The
    members know that because one of them has had a leader since before the recovery.
    After a restart or an outage, none could show that, and they would have to stop.
    This field keeps the finding, so the verdict stays ``SERVE_SPLIT``.
    """

    @property
    def last_restore(self) -> Restore | None:
        return self.restores[-1] if self.restores else None

    @property
    def chosen_at(self) -> float:
        """The Unix time of the last forced recovery that an operator chose, or 0."""
        times = (recovery.unix_time for recovery in self.forced if recovery.is_chosen)
        return max(times, default=0.0)

    def merged_with(self, other: Recoveries) -> Recoveries:
        """Return this record with another's forced recoveries and splits added.

        The order of such merges does not matter, and neither does a repetition.
        """
        by_time = {each.unix_time: each for each in (*other.forced, *self.forced)}
        merged = tuple(by_time[unix_time] for unix_time in sorted(by_time))
        return Recoveries(self.restores, merged, self.splits | other.splits)


def log_end(log: LogReader) -> tuple[int, int]:
    """Return the term and index of a log's last entry. Raises: StorageError.

    Compare two results as Raft compares logs in an election: the log with the greater
    result has all committed entries of the other.
    """
    index = log.last_index()
    return log.term(index) or 0, index


class Findings(NamedTuple):
    """The facts about a member's own branch, and about the one that it has met."""

    is_removed: bool = False
    """The survivor on the other branch has removed this member."""
    kept_quorum: bool = False
    """The removed members had a working quorum at the time of the recovery."""
    can_rejoin: bool = False
    """After a removal, this member joins again by itself (``--auto-membership``)."""
    has_extra_writes: bool = False
    """This member may have extra writes, which the other branch lacks."""
    other_has_extra_writes: bool = False
    """The other branch has extra writes, which this member lacks."""
    chosen_at: float = 0.0
    """The Unix time at which an operator last chose our branch, or 0 for never."""
    other_chosen_at: float = 0.0
    """The same for the other branch, or the time of the restore that created it.

    Suppose that this store was down, and was replaced with one restored from its
    archive. The restore counts as a choice of the replacement, so this store must not
    simply come back. Our own restore, if any, does not count in ``chosen_at``: the
    branches that we meet have split off after it, so it is never the later choice.
    """


class Verdict(StrEnum):
    SERVE = "serve"
    SERVE_SPLIT = "serve, and report that the cluster is split"
    REJOIN = "leave like any removed member, and join again"
    STOP = "stop, and keep the data"


def decide(found: Findings) -> Verdict:
    """Return the action for a member that meets another branch; see the table above."""
    if found.is_removed:
        if found.kept_quorum:
            # The recovery was a mistake, or made during a partition. Clients have been
            # served here all along, and stopping would cause an outage.
            return Verdict.SERVE_SPLIT
        if found.can_rejoin and not found.has_extra_writes:
            return Verdict.REJOIN
        # Only an operator may give up writes that may have been acknowledged.
        return Verdict.STOP
    # These times may be from two machines. Their clocks must differ by less than the
    # time between the two choices.
    if found.chosen_at > found.other_chosen_at:
        # The operator has given up whatever the other branch had by then.
        return Verdict.SERVE
    # Serving would hide acknowledged writes, and reuse their revisions.
    return Verdict.STOP if found.other_has_extra_writes else Verdict.SERVE
