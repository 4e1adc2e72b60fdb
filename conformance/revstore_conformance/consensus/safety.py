"""The safety rules of a replicated log (Raft paper, figure 3).

The model cluster and the simulator both check their members against these.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from enum import StrEnum
from typing import NoReturn

from revstore.types import ConfState, Entry

Member = int | str
"""A member's ID or name."""


class Rule(StrEnum):
    ELECTION_SAFETY = "election safety"
    LOG_MATCHING = "log matching"
    LEADER_COMPLETENESS = "leader completeness"
    STATE_MACHINE_SAFETY = "state-machine safety"


class SafetyRules:
    """Compares what a member does with what any member has done before."""

    def __init__(self, fail: Callable[[Rule, str], NoReturn]) -> None:
        self._fail = fail
        self.leaders: dict[int, Member] = {}
        """The leader of each term."""
        self.committed: dict[int, Entry] = {}
        """The committed entries by index."""
        self._appended: dict[tuple[int, int], Entry] = {}
        self._previous_terms: dict[tuple[int, int], int] = {}
        """Keyed by an appended entry's term and index, like ``_appended``."""
        self._newest_by_term: dict[int, Entry] = {}
        """The last entry that was known to be committed in each term."""

    def check_leader(self, member: Member, term: int) -> None:
        """Check that a term has only one leader."""
        if (other := self.leaders.setdefault(term, member)) != member:
            problem = f"members {other} and {member} lead term {term}"
            self._fail(Rule.ELECTION_SAFETY, problem)

    def check_appended(
        self, member: Member, entries: Sequence[Entry], previous_term: int | None
    ) -> None:
        """Check that logs with the same term at an index are equal up to that index.

        ``previous_term`` is that of the entry before the batch, or None if unknown.
        """
        for index, entry in enumerate(entries, entries[0].index):
            if entry.index != index:
                problem = f"member {member} left a gap at entry {index}"
                self._fail(Rule.LOG_MATCHING, problem)
            if not self._matches(entry, previous_term):
                self._fail(
                    Rule.LOG_MATCHING,
                    f"member {member} has entry {index} of term {entry.term}, as "
                    "another log had, but the logs differ up to that entry",
                )
            previous_term = entry.term

    def check_committed(self, member: Member, entry: Entry) -> None:
        """Check that all members commit the same entry at an index."""
        if (known := self.committed.setdefault(entry.index, entry)) != entry:
            self._fail(
                Rule.STATE_MACHINE_SAFETY,
                f"member {member} commits entry {entry.index} of term "
                f"{entry.term}, but another of term {known.term} was committed",
            )

    def require_after(self, term: int, entry: Entry) -> None:
        """Record that an entry was committed by ``term``, so later leaders need it.

        That can be much later than the entry's own term, and the leaders in between
        need not have the entry.
        """
        if entry.index >= self._newest_by_term.get(term, entry).index:
            self._newest_by_term[term] = entry

    def check_complete(
        self, leader: Member, term: int, has: Callable[[Entry], bool]
    ) -> None:
        """Check that a leader has every entry that was committed in an earlier term."""
        for committed_in, entry in self._newest_by_term.items():
            if committed_in < term and not has(entry):
                self._fail(
                    Rule.LEADER_COMPLETENESS,
                    f"member {leader} appends as the leader of term {term}, but lacks "
                    f"entry {entry.index}, which was committed in term {committed_in}",
                )

    def forget_appended(self, terms: Collection[int]) -> None:
        """Forget the entries of terms that left no trace."""
        for position in [key for key in self._appended if key[0] in terms]:
            del self._appended[position]
            self._previous_terms.pop(position, None)

    def _matches(self, entry: Entry, previous_term: int | None) -> bool:
        position = (entry.term, entry.index)
        if self._appended.setdefault(position, entry) != entry:
            return False
        if previous_term is None:
            return True
        return self._previous_terms.setdefault(position, previous_term) == previous_term


def is_quorum(conf_state: ConfState, members: set[int]) -> bool:
    """Return True for a majority of the voters, and of the outgoing ones if any."""
    groups = (conf_state.voters, conf_state.voters_outgoing or conf_state.voters)
    return all(2 * len(members.intersection(group)) > len(group) for group in groups)
