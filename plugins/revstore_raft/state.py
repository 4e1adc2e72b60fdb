"""A member's state and outgoing messages."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random

import msgspec

from revstore.errors import InvariantViolation
from revstore.interfaces.consensus import (
    Message,
    MessageType,
    ReadState,
    Role,
    Snapshot,
)
from revstore.types import Entry, HardState
from revstore_raft.config import RaftConfig
from revstore_raft.log import RaftLog
from revstore_raft.read_queue import ReadQueue
from revstore_raft.tracker import Tracker

NONE = 0
"""Sentinel ID meaning "no member"."""

LOCAL_APPEND = (1 << 64) - 1
"""Target of messages to the append thread (asynchronous storage writes)."""

LOCAL_APPLY = (1 << 64) - 2
"""Target of messages to the apply thread (asynchronous storage writes)."""

_CAMPAIGN_TYPES = frozenset(
    {
        MessageType.VOTE,
        MessageType.VOTE_RESP,
        MessageType.PRE_VOTE,
        MessageType.PRE_VOTE_RESP,
    }
)
_LOG_ID_TYPES = _CAMPAIGN_TYPES | {MessageType.HEARTBEAT}
"""Messages whose ``vote`` field carries the sender's log ID; see ``ConsensusStart``."""
_TERMLESS_TYPES = frozenset({MessageType.PROP, MessageType.READ_INDEX})
"""Requests that carry no term, because they go to whichever member is leader."""
_AFTER_APPEND_TYPES = frozenset(
    {MessageType.APP_RESP, MessageType.VOTE_RESP, MessageType.PRE_VOTE_RESP}
)


class SoftState(msgspec.Struct, frozen=True, gc=False):
    """Volatile state that is not persisted."""

    leader: int
    role: Role


@dataclass(slots=True, eq=False)
class Raft:
    """A member's state, which the handlers in the other modules operate on."""

    id: int
    config: RaftConfig
    log: RaftLog
    random: Random
    snapshot_source: Callable[[], Snapshot | None]
    """Returns the position for a new snapshot, or None if one cannot be taken now."""

    # Persistent state (paper, figure 2).
    term: int = 0
    vote: int = NONE
    """The candidate this member voted for in ``term``. Set at most once per term."""

    # Volatile state on all members.
    role: Role = Role.FOLLOWER
    """Changed only by ``roles.py``."""
    leader: int = NONE
    tracker: Tracker = field(default_factory=Tracker)
    ticks: int = 0
    election_elapsed: int = 0
    """Ticks since the leader's last message or, on a leader, the last quorum check."""
    randomized_election_ticks: int = 0
    no_vote_until: int = 0
    """Tick at which the promise not to vote expires; see ``reads.py``."""
    acknowledged: tuple[int, int] | None = None
    """The term and index of the latest accepted append, if it got a response."""

    # Volatile state on leaders.
    term_first_index: int = 0
    """Index of the empty entry that began this term. Reads wait for its commit."""
    heartbeat_elapsed: int = 0
    transfer_target: int = NONE
    """The member that is to take over. Proposals are dropped while it is set."""
    lease_invalidated: bool = False
    """Set by a leadership transfer, whose target may be elected despite the lease."""
    lease_first_tick: int = 0
    """Earlier rounds give no lease: a tick was late, so their real age is unknown."""
    pending_change_index: int = 0
    """The next membership change can be proposed once this index is applied."""
    uncommitted_bytes: int = 0
    """Payload appended in this term. It is released on apply, not on commit."""
    reads: ReadQueue = field(default_factory=ReadQueue)

    # Output.
    messages: list[Message] = field(default_factory=list)
    """Can be sent immediately. This includes appends: a leader may replicate entries
    before writing them, since its own copy does not count yet (thesis, section 10.2.1).
    """
    after_append: list[Message] = field(default_factory=list)
    """Sent once all changes so far are durable. Only these may be self-addressed."""
    read_states: list[ReadState] = field(default_factory=list)

    def soft_state(self) -> SoftState:
        return SoftState(self.leader, self.role)

    def hard_state(self) -> HardState:
        return HardState(self.term, self.vote, self.log.committed)

    def promotable(self) -> bool:
        """Return True if this member is a voter and is not installing a snapshot."""
        progress = self.tracker.get(self.id)
        return (
            progress is not None
            and not progress.learner
            and self.log.unstable.snapshot is None
        )

    def send(
        self,
        kind: MessageType,
        to: int,
        *,
        term: int = 0,
        sender: int = NONE,
        log_term: int = 0,
        index: int = 0,
        entries: tuple[Entry, ...] = (),
        commit: int = 0,
        snapshot: Snapshot | None = None,
        reject: bool = False,
        reject_hint: int = 0,
        context: bytes = b"",
    ) -> None:
        """Queue a message.

        ``term`` is required for vote requests and responses, and forbidden otherwise.
        ``sender`` is only needed when forwarding.
        """
        is_campaign = kind in _CAMPAIGN_TYPES
        if is_campaign != (term != 0):
            raise InvariantViolation(f"{kind.name} sent with term {term}")
        if term == 0 and kind not in _TERMLESS_TYPES:
            term = self.term
        message = Message(
            kind,
            to,
            sender or self.id,
            term,
            log_term,
            index,
            entries,
            commit,
            self.config.log_id if kind in _LOG_ID_TYPES else NONE,
            snapshot,
            reject,
            reject_hint,
            context,
        )
        # The receiver counts these toward a quorum. If a crash could undo them, a term
        # could get two leaders, or a committed entry be lost (thesis, section 3.8).
        if kind in _AFTER_APPEND_TYPES:
            self.after_append.append(message)
        elif to == self.id:
            raise InvariantViolation(f"{kind.name} must not be self-addressed")
        else:
            self.messages.append(message)
