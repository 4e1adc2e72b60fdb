"""A store's record of its restores and forced recoveries, and who may serve after one.

A, B and C form a cluster. B and C fail, and an operator starts A with
``--force-new-cluster``. In this *forced recovery*, A, the *survivor*, removes the others
and continues alone. Later, B and C come back. They are a majority of the member list
that they know, so in etcd they would serve too. The store's history would have two
*branches*, each with writes that the other lacks. A restore from a backup has the same
effect if the original store comes back.

So the members replicate a record of these events, ``Recoveries``. A member that meets
another branch calls ``decide``, which uses the first row that matches.

B meets A, and learns that A has removed it:

    finding                                                   verdict for B
    --------------------------------------------------------  -------------
    B and C were only cut off, and have served all along      SERVE_SPLIT
    B can join again by itself, and A has all of its writes   REJOIN
    otherwise                                                 STOP

A member finds another branch in its archive (the continuous backup):

    finding                                                   verdict
    --------------------------------------------------------  -------------
    an operator has forced our branch, and did so after the
    other one was last forced or restored                     SERVE
    the other branch has writes that we lack                  STOP
    otherwise                                                 SERVE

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

    A removed member whose own ``log_end`` is greater may have writes that the survivor
    lacks.
    """
    survivor: int = 0
    """The ID of the member that was started with the flag."""
    is_chosen: bool = False
    """True if the operator added the flag for this start.

    The operator has then chosen this data, and given up the writes of other branches.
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

    A is forced at 10:00. B has had a leader since 9:00, which shows that B and C were
    only cut off, so they keep serving. At 11:00 both restart. Neither can show that any
    longer, and they would have to stop. This field keeps the verdict ``SERVE_SPLIT``.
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
    """This member may have acknowledged writes that the other branch lacks."""
    other_has_extra_writes: bool = False
    """The other branch has acknowledged writes that this member lacks."""
    chosen_at: float = 0.0
    """The Unix time at which an operator last forced our branch, or 0 for never."""
    other_chosen_at: float = 0.0
    """The same for the other branch, or the time of the restore that created it.

    Suppose that this store was down, and was replaced with one restored from its
    archive. The restore counts as a choice of the replacement, so this store must not
    simply come back. If this store was once restored itself, that does not count for
    it: it looks only for branches that began after its own, so theirs is the later time.
    """


class Verdict(StrEnum):
    SERVE = "serve"
    SERVE_SPLIT = "serve, and report that the cluster is split"
    REJOIN = "leave like any removed member, and join again"
    STOP = "stop, and keep the data"


def decide(found: Findings) -> Verdict:
    """Return the action for a member that meets another branch; see the tables above."""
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
