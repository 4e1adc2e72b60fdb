"""The record of a model cluster, and the checks that hold for any protocol.

The checks look at what members persist, commit and report, never at their messages.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import NoReturn
from zlib import crc32

import msgspec

from revstore.interfaces.consensus import Status
from revstore.types import ConfState, Entry, EntryType, SnapshotMeta
from revstore_conformance.consensus.disk import Disk, Image
from revstore_conformance.consensus.safety import Rule, SafetyRules, is_quorum
from revstore_conformance.failures import ClauseError

EVENTS_MAX = 40
CLAUSES = {
    Rule.ELECTION_SAFETY: "C-13",
    Rule.LOG_MATCHING: "C-12",
    Rule.LEADER_COMPLETENESS: "C-04",
    Rule.STATE_MACHINE_SAFETY: "C-04",
}


class Violation(ClauseError):  # noqa: N818 - a result, not a test error
    """A member violated a clause of the contract."""

    def __init__(self, clause: str, found: str) -> None:
        super().__init__(found, clause=clause)


class State(msgspec.Struct, frozen=True):
    """The replicated state machine: a checksum of the applied entries."""

    index: int = 0
    term: int = 0
    digest: int = 0
    conf_state: ConfState = ConfState()

    def meta(self) -> SnapshotMeta:
        return SnapshotMeta(self.index, self.term, self.conf_state)

    def next(self, entry: Entry, conf_state: ConfState) -> State:
        digest = crc32(entry.data, self.digest ^ entry.term)
        return State(entry.index, entry.term, digest, conf_state)


class History:
    """Everything that any member has persisted, committed, applied or led."""

    def __init__(self) -> None:
        self.disks: dict[int, Disk] = {}
        self.states: dict[int, State] = {}
        self.committed = 0
        self.memberships: list[ConfState] = []
        """The results of the applied changes, oldest first."""
        self.promised: dict[tuple[int, int], bytes] = {}
        """Proposals by the (term, index) that ``propose`` returned."""
        self.commits_left: dict[bytes, int] = {}
        """For each unique proposal: 1, or 0 if it was dropped or has committed."""
        self.events: deque[str] = deque(maxlen=EVENTS_MAX)
        """The latest events, for the report of a failure."""
        self._rules = SafetyRules(_fail)
        self._quorums: list[ConfState] = []
        """The memberships that had the newest committed entry on a quorum."""

    def check_leader(self, status: Status) -> None:
        """Check that a new leader is its term's only one, by durable votes."""
        member, term = status.id, status.term
        self._rules.check_leader(member, term)
        conf_state = status.conf_state
        if len(self.disks) == 1 or is_quorum(conf_state, {member}):
            return  # It reveals its vote to no other member.
        voters = self._members_with(lambda image: image.hard_state.term >= term)
        if not is_quorum(conf_state, voters):
            raise Violation(
                "C-01",
                f"member {member} leads term {term}, which is only durable on "
                f"{sorted(voters)} of the voters {list(conf_state.voters)}",
            )

    def check_appended(self, member: int, entries: Sequence[Entry]) -> None:
        """Check a batch that was just written."""
        image, term = self.disks[member].live, entries[-1].term
        self._rules.check_appended(member, entries, image.term(entries[0].index - 1))
        # A leader may complete its log after its election, but before it appends.
        if self._rules.leaders.get(term) == member:
            self._rules.check_complete(member, term, image.has)

    def check_committed(self, status: Status, entries: Sequence[Entry]) -> None:
        """Check that all members commit the same entries, and only durable ones."""
        for entry in entries:
            if entry.index not in self._rules.committed:
                self._check_proposal(entry)
            self._rules.check_committed(status.id, entry)
        newest = entries[-1]
        if newest.index > self.committed:
            self.events.append(
                f"member {status.id} commits entry {newest.index} of term {newest.term}"
            )
            self._check_quorum(status, newest)
            self.committed = newest.index
            # Only the first report counts: in some protocols, a member can learn of
            # a commit without learning its term.
            self._rules.require_after(status.term, newest)

    def _check_proposal(self, entry: Entry) -> None:
        position = (entry.term, entry.index)
        if self.promised.get(position, entry.data) != entry.data:
            raise Violation("C-06", f"another proposal was promised {position}")
        if (left := self.commits_left.get(entry.data)) == 0:
            raise Violation(
                "C-06", f"entry {entry.index} repeats a proposal, or has a dropped one"
            )
        if left:
            self.commits_left[entry.data] = 0

    def _check_quorum(self, status: Status, entry: Entry) -> None:
        holders = self._members_with(lambda image: image.has(entry))
        # The leader need not have applied the latest change yet.
        memberships = [status.conf_state, *self.memberships[-2:]]
        self._quorums = [conf for conf in memberships if is_quorum(conf, holders)]
        if not self._quorums and not self._has_pending_change(status.id):
            raise Violation(
                "C-04",
                f"member {status.id} commits entry {entry.index}, which is only "
                f"durable on {sorted(holders)} of {list(memberships[-1].voters)}",
            )

    def _has_pending_change(self, member: int) -> bool:
        """Return True if the member may use a membership that is not applied yet."""
        return any(
            entry.type is not EntryType.NORMAL and entry.index not in self.states
            for entry in self.disks[member].live.entries
        )

    def check_still_durable(self, member: int) -> None:
        """Check that a member's truncation left the committed entries on a quorum."""
        if not self._quorums:
            return
        entry = self._rules.committed[self.committed]
        holders = self._members_with(lambda image: image.has(entry))
        if not any(is_quorum(conf, holders) for conf in self._quorums):
            raise Violation(
                "C-04",
                f"member {member} truncated its log, and left the committed entry "
                f"{entry.index} only on {sorted(holders)}",
            )

    def check_applied(self, member: int, state: State) -> None:
        """Check that all members reach the same state and membership at each index."""
        known = self.states.setdefault(state.index, state)
        if known is state and state.conf_state not in self.memberships[-1:]:
            self.memberships.append(state.conf_state)
        if known.digest != state.digest:
            raise Violation("C-04", f"member {member} differs at entry {state.index}")
        if members_of(known.conf_state) != members_of(state.conf_state):
            raise Violation(
                "C-15",
                f"member {member} has {state.conf_state} at entry {state.index}, but "
                f"another had {known.conf_state}",
            )

    def forget_lost_terms(self, member: int) -> None:
        """Forget the terms that a member led, and lost in a crash before it sent anything."""
        durable_term = self.disks[member].durable.hard_state.term
        led = [term for term, id in self._rules.leaders.items() if id == member]
        lost = {term for term in led if term > durable_term}
        self._rules.forget_appended(lost)
        for position in [key for key in self.promised if key[0] in lost]:
            del self.promised[position]

    def _members_with(self, condition: Callable[[Image], bool]) -> set[int]:
        return {id for id, disk in self.disks.items() if condition(disk.durable)}


def members_of(conf_state: ConfState) -> tuple[set[int], set[int], set[int]]:
    """Return the voters, the outgoing voters and the learners, in no order."""
    voters, outgoing = set(conf_state.voters), set(conf_state.voters_outgoing)
    return voters, outgoing, set(conf_state.learners)


def _fail(rule: Rule, problem: str) -> NoReturn:
    raise Violation(CLAUSES[rule], problem)
