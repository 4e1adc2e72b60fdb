"""Consensus for one member: an entry is committed as soon as it is durable.

The member becomes the leader of a new term when it starts, and appends an empty entry.
Older entries in the log are durable, so they are committed together with that entry.
"""

from __future__ import annotations

from collections.abc import Sequence

from revstore.errors import InvariantViolation, UsageError
from revstore.interfaces.consensus import (
    ConfChange,
    Consensus,
    ConsensusStart,
    Message,
    Persist,
    ReadState,
    Ready,
    Role,
    Status,
)
from revstore.types import ConfState, Entry, HardState
from revstore_single.declarations import CAPABILITIES

COMMITTED_MAX = 10_000
"""Maximum number of committed entries in one Ready."""
SINGLE_MEMBER_ONLY = (
    "this consensus plugin supports only one member; use 'raft' instead"
)


class SingleConsensus(Consensus):
    """Sans-I/O state machine: it uses no clock, threads, files or sockets."""

    capabilities = CAPABILITIES

    def __init__(self, start: ConsensusStart) -> None:
        if {*start.conf_state.voters, *start.conf_state.learners} - {start.id}:
            raise UsageError(SINGLE_MEMBER_ONLY)
        self._start = start
        self._conf_state = start.conf_state
        self._term = start.hard_state.term + 1
        self._applied = self._delivered = start.applied
        self._commit = max(start.hard_state.commit, start.applied)
        self._last = max(start.log.last_index(), start.applied)
        self._term_start = self._last + 1
        self._pending: list[Entry] = []
        self._batches: dict[int, int] = {}
        """Last index in each unsynced batch, keyed by sequence number."""
        self._sequence = self._persisted = 0
        self._reads: list[bytes] = []
        self._is_new_leader = True
        self.propose([b""])

    def tick(self) -> None:
        pass

    def step(self, message: Message) -> None:
        pass

    def campaign(self) -> None:
        pass

    def report_unreachable(self, member: int) -> None:
        pass

    def report_snapshot(self, member: int, ok: bool) -> None:
        pass

    def propose(self, data: Sequence[bytes]) -> tuple[int, int]:
        first = self._last + 1
        self._pending += [
            Entry(self._term, first + n, item) for n, item in enumerate(data)
        ]
        self._last += len(data)
        return self._term, first

    def propose_conf_change(self, change: ConfChange) -> tuple[int, int] | None:
        raise UsageError(SINGLE_MEMBER_ONLY)

    def apply_conf_change(self, change: ConfChange) -> ConfState:
        if any(step.node_id != self._start.id for step in change.changes):
            raise InvariantViolation(SINGLE_MEMBER_ONLY)
        self._conf_state = ConfState(voters=(self._start.id,))
        return self._conf_state

    def transfer_leader(self, target: int) -> None:
        raise UsageError(SINGLE_MEMBER_ONLY)

    def read_index(self, context: bytes) -> None:
        self._reads.append(context)

    def read_index_now(self) -> int | None:
        # The commit index is unknown until an entry from this term has committed.
        return self._commit if self._commit >= self._term_start else None

    def has_ready(self) -> bool:
        has_reads = self._reads and self.read_index_now() is not None
        has_committed = self._delivered < self._commit
        return bool(self._pending or has_committed or has_reads or self._is_new_leader)

    def ready(self) -> Ready:
        persist = None
        if self._pending:
            state = HardState(self._term, self._start.id, self._commit)
            self._sequence += 1
            persist = Persist(self._sequence, state, tuple(self._pending))
            self._batches[self._sequence] = self._last
            self._pending = []
        committed: tuple[Entry, ...] = ()
        if self._delivered < self._commit:
            last = min(self._commit, self._delivered + COMMITTED_MAX)
            committed = tuple(self._start.log.read(self._delivered + 1, last + 1))
            self._delivered = committed[-1].index
        reads: tuple[ReadState, ...] = ()
        if (index := self.read_index_now()) is not None:
            reads = tuple(ReadState(index, context) for context in self._reads)
            self._reads = []
        is_new, self._is_new_leader = self._is_new_leader, False
        return Ready(
            persist=persist,
            committed=committed,
            read_states=reads,
            role=Role.LEADER if is_new else None,
            leader=self._start.id if is_new else None,
        )

    def persisted(self, sequence: int) -> None:
        if not self._persisted <= sequence <= self._sequence:
            raise InvariantViolation(f"batch {sequence} is not waiting to be persisted")
        for number in range(self._persisted + 1, sequence + 1):
            # Commit only now, because an entry must be durable before it is committed.
            self._commit = self._batches.pop(number)
        self._persisted = sequence

    def applied(self, index: int) -> None:
        if not self._applied <= index <= self._delivered:
            raise InvariantViolation(f"applied({index}) after {self._applied}")
        self._applied = index

    def status(self) -> Status:
        return Status(
            id=self._start.id,
            role=Role.LEADER,
            leader=self._start.id,
            term=self._term,
            vote=self._start.id,
            commit=self._commit,
            applied=self._applied,
            last_index=self._last,
            conf_state=self._conf_state,
        )
