"""Collects the Raft core's output for the shell."""

from __future__ import annotations

import msgspec

from revstore.errors import InvariantViolation
from revstore.interfaces.consensus import Message, MessageType, ReadState, Snapshot
from revstore.types import Entry, HardState
from revstore_raft.config import NO_LIMIT
from revstore_raft.sizes import entries_size
from revstore_raft.state import LOCAL_APPEND, Raft, SoftState


class Output(msgspec.Struct, frozen=True):
    """One batch of work."""

    soft_state: SoftState | None
    """None if unchanged."""
    hard_state: HardState | None
    """None if unchanged."""
    entries: tuple[Entry, ...]
    snapshot: Snapshot | None
    committed: tuple[Entry, ...]
    committed_bytes: int
    messages: list[Message]
    """Can be sent immediately."""
    after_append: list[Message]
    """To be sent when this batch is durable. Includes messages to the member itself."""
    append_done: Message | None
    """Identifies the last unstable entry. Pass it to ``step`` after the sync."""
    read_states: list[ReadState]
    must_sync: bool
    """False if only the commit index changed, which is safe to lose in a crash."""


class OutputCollector:
    """Hands out each piece of a member's output exactly once."""

    __slots__ = ("_allow_unstable", "_raft", "_soft_state", "hard_state")

    def __init__(self, raft: Raft, allow_unstable: bool) -> None:
        self._raft = raft
        self._allow_unstable = allow_unstable
        self._soft_state = raft.soft_state()
        self.hard_state = raft.hard_state()
        """The last hard state that was returned."""

    def pending(self) -> bool:
        raft = self._raft
        log = raft.log
        unstable = log.unstable
        soft = self._soft_state
        hard = self.hard_state
        return bool(
            raft.messages
            or raft.after_append
            or raft.read_states
            or unstable.in_progress <= log.last_index
            or (unstable.snapshot is not None and not unstable.snapshot_in_progress)
            or (
                log.applying < log.committed
                and log.has_next_committed(self._allow_unstable)
            )
            or soft.leader != raft.leader
            or soft.role is not raft.role
            or hard.commit != log.committed
            or hard.term != raft.term
            or hard.vote != raft.vote
        )

    def take(self) -> Output:
        """Return what has changed since the last call, and mark it as in progress."""
        raft = self._raft
        log = raft.log
        unstable = log.unstable

        soft = None
        reported = self._soft_state
        if reported.leader != raft.leader or reported.role is not raft.role:
            soft = self._soft_state = raft.soft_state()

        hard = None
        previous = self.hard_state
        term_or_vote_changed = previous.term != raft.term or previous.vote != raft.vote
        if term_or_vote_changed or previous.commit != log.committed:
            hard = self.hard_state = raft.hard_state()
            _check_monotonic(previous, hard)

        entries: tuple[Entry, ...] = ()
        snapshot = None
        append_done = None
        if unstable.entries or unstable.snapshot is not None:
            entries = unstable.next_entries()
            snapshot = unstable.next_snapshot()
            append_done = self._append_done(snapshot)
            unstable.accept()
        # Other members rely on the term, the vote and the entries. A lost commit index
        # can be learned again (thesis, section 3.8).
        must_sync = term_or_vote_changed or bool(entries)

        committed = log.next_committed(self._allow_unstable)
        is_limited = committed and log.applying_bytes_max < NO_LIMIT
        committed_bytes = entries_size(committed) if is_limited else 0

        output = Output(
            soft,
            hard,
            entries,
            snapshot,
            committed,
            committed_bytes,
            raft.messages,
            raft.after_append,
            append_done,
            raft.read_states,
            must_sync,
        )
        raft.messages = []
        raft.after_append = []
        if output.read_states:
            raft.read_states = []
        if committed:
            log.accept_applying(
                committed[-1].index, committed_bytes, self._allow_unstable
            )
        return output

    def _append_done(self, snapshot: Snapshot | None) -> Message | None:
        raft = self._raft
        entries = raft.log.unstable.entries
        if not entries and snapshot is None:
            return None
        return Message(
            MessageType.STORAGE_APPEND_RESP,
            to=raft.id,
            sender=LOCAL_APPEND,
            term=raft.term,
            log_term=entries[-1].term if entries else 0,
            index=raft.log.last_index if entries else 0,
            snapshot=snapshot,
        )


def _check_monotonic(previous: HardState, new: HardState) -> None:
    if new.term < previous.term or new.commit < previous.commit:
        raise InvariantViolation(f"hard state regressed from {previous} to {new}")
    if new.term == previous.term and previous.vote not in (0, new.vote):
        raise InvariantViolation(f"voted twice in term {new.term}: {previous}, {new}")
