"""Consensus for a single member: every durable entry is committed.

The member starts as leader in a new term with an empty first entry, just as it would
under Raft, so a data directory can be switched between ``solo`` and ``raft``. Reads
are confirmed once that entry is committed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from itertools import count, repeat

from revstore.errors import InvariantViolation, UsageError
from revstore.interfaces.consensus import (
    ConfChange,
    Consensus,
    ConsensusCapabilities,
    ConsensusStart,
    Message,
    Persist,
    ReadState,
    Ready,
    Role,
    Status,
)
from revstore.types import ConfState, Entry, HardState

CAPABILITIES = ConsensusCapabilities(multi_member=False)

COMMITTED_ENTRIES_MAX = 10_000
"""Maximum number of committed entries in one ``Ready``."""

SINGLE_MEMBER_ONLY = "consensus 'solo' supports one member; use consensus 'raft'"


class SoloConsensus(Consensus):
    """The only voter; see ``Consensus``. Raises UsageError if there are others."""

    capabilities = CAPABILITIES

    def __init__(self, start: ConsensusStart) -> None:
        others = {*start.conf_state.voters, *start.conf_state.learners} - {start.id}
        if others:
            raise UsageError(f"{SINGLE_MEMBER_ONLY}; found {len(others)} other members")
        self._id = start.id
        self._log = start.log
        self._conf_state = start.conf_state
        self._term = start.hard_state.term + 1
        self._commit = max(start.hard_state.commit, start.applied)
        self._last_index = max(start.log.last_index(), start.applied)
        self._applying = start.applied
        self._applied = start.applied
        self._sequence = 0
        self._persisted = 0
        self._new_entries: list[Entry] = []
        self._in_flight: deque[tuple[Entry, ...]] = deque()
        """Batches that are not durable yet."""
        self._committed: tuple[Entry, ...] = ()
        """Committed entries from this term that have not been handed out yet."""
        self._hard_state: HardState | None = HardState(
            self._term, self._id, self._commit
        )
        """The new term and vote, until the first batch takes them to the log."""
        self._role_changed = True
        self._waiting_reads: list[bytes] = []
        self._read_states: list[ReadState] = []
        self._term_first_index = self._last_index + 1
        self.propose([b""])

    def tick(self) -> None:
        """Do nothing: there are no timeouts."""

    def step(self, message: Message) -> None:
        """Ignore the message: there are no other members."""

    def propose(self, data: Sequence[bytes]) -> tuple[int, int]:
        term = self._term
        first = self._last_index + 1
        self._last_index += len(data)
        self._new_entries += map(Entry, repeat(term), count(first), data)
        return term, first

    def propose_conf_change(self, change: ConfChange) -> tuple[int, int] | None:
        raise UsageError(SINGLE_MEMBER_ONLY)

    def apply_conf_change(self, change: ConfChange) -> ConfState:
        """Apply the change that added this member; reject all others."""
        if any(step.node_id != self._id for step in change.changes):
            raise InvariantViolation(SINGLE_MEMBER_ONLY)
        self._conf_state = ConfState(voters=(self._id,))
        return self._conf_state

    def read_index(self, context: bytes) -> None:
        # The stored commit index lags behind the log. Until this term's first commit, a
        # read at that index could miss writes acknowledged before the restart.
        if self._commit >= self._term_first_index:
            self._read_states.append(ReadState(self._commit, context))
        else:
            self._waiting_reads.append(context)

    def read_index_now(self) -> int | None:
        return self._commit if self._commit >= self._term_first_index else None

    def transfer_leader(self, target: int) -> None:
        raise UsageError(SINGLE_MEMBER_ONLY)

    def campaign(self) -> None:
        """Do nothing: the member is always the leader."""

    def report_unreachable(self, member: int) -> None:
        """Do nothing: there is no other member."""

    def report_snapshot(self, member: int, ok: bool) -> None:
        """Do nothing: there is no other member."""

    def has_ready(self) -> bool:
        return bool(
            self._new_entries
            or self._applying < self._commit
            or self._read_states
            or self._role_changed
        )

    def ready(self) -> Ready:
        read_states = tuple(self._read_states)
        self._read_states.clear()
        role_changed = self._role_changed
        self._role_changed = False
        return Ready(
            persist=self._take_persist() if self._new_entries else None,
            committed=self._take_committed(),
            read_states=read_states,
            role=Role.LEADER if role_changed else None,
            leader=self._id if role_changed else None,
        )

    def _take_persist(self) -> Persist:
        self._sequence += 1
        entries = tuple(self._new_entries)
        self._new_entries.clear()
        self._in_flight.append(entries)
        hard_state = self._hard_state
        self._hard_state = None
        return Persist(self._sequence, hard_state, entries)

    def _take_committed(self) -> tuple[Entry, ...]:
        if self._applying == self._commit:
            return ()
        first = self._applying + 1
        # Entries from earlier runs are durable and therefore committed. Apply them
        # first.
        if first < self._term_first_index:
            end = min(
                first + COMMITTED_ENTRIES_MAX, self._term_first_index, self._commit + 1
            )
            entries = tuple(self._log.read(first, end))
        else:
            entries = self._committed[:COMMITTED_ENTRIES_MAX]
            self._committed = self._committed[COMMITTED_ENTRIES_MAX:]
        self._applying = entries[-1].index
        return entries

    def persisted(self, sequence: int) -> None:
        if not self._persisted <= sequence <= self._sequence:
            raise InvariantViolation(
                f"persisted({sequence}) after {self._persisted} of {self._sequence}"
            )
        # The only disk is the whole quorum. Committing before it has synced would
        # acknowledge writes that a crash can lose (C-04, etcd #14370).
        for _ in range(sequence - self._persisted):
            self._committed += self._in_flight.popleft()
        self._persisted = sequence
        if self._committed:
            self._commit = self._committed[-1].index
        if self._waiting_reads and self._commit >= self._term_first_index:
            self._read_states += [
                ReadState(self._commit, context) for context in self._waiting_reads
            ]
            self._waiting_reads.clear()

    def applied(self, index: int) -> None:
        if not self._applied <= index <= self._applying:
            raise InvariantViolation(f"applied({index}) after {self._applied}")
        self._applied = index

    def status(self) -> Status:
        return Status(
            id=self._id,
            role=Role.LEADER,
            leader=self._id,
            term=self._term,
            vote=self._id,
            commit=self._commit,
            applied=self._applied,
            last_index=self._last_index,
            conf_state=self._conf_state,
        )
