"""Consensus over a shared log: the service orders entries, and members follow it.

The leader appends batches and pushes them to the followers once they are durable.
Followers forward proposals and reads to the leader. They also poll the log, to fetch
what they missed and to see whether the leader still writes. If it does not, they claim
the next term.

Invariants:

1. Ticks decide only when to claim a term or give it up. The log's conditions decide
   whether a claim or an append succeeds (C-20, C-21).
2. An entry is committed once a write that covers it has returned. Finding it in the log
   is not enough, because the standby may not have it yet.
3. A member claims a term only after it has read the whole log, and found that the log
   contains everything that the member has committed.
4. There is one call to the log at a time. After an error, the next waits for a tick.
5. A read only raises the suspicion of a loss; ``confirm_loss`` decides (C-32).
6. A message has an effect only if its sender is proved to use the same store: a leader
   by ``FailureDetector``, and a follower by ``Followers``. Others cause a poll at most
   (C-33).
7. A slow call changes no role. If calls fail, the leader is reported as a candidate, and
   resumes its term with the first write that succeeds.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TypeVar

from revstore.errors import (
    ConfigError,
    CorruptionError,
    InvariantViolation,
    Unavailable,
    UsageError,
)
from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeType,
    Consensus,
    ConsensusCapabilities,
    ConsensusStart,
    Message,
    MessageType,
    Persist,
    ProposalDropped,
    ReadState,
    Ready,
    Role,
    Snapshot,
    Status,
)
from revstore.interfaces.external_log import (
    ExternalLog,
    LogBatch,
    LogHead,
    LostEntriesError,
    find_reason_to_stop,
)
from revstore.interfaces.shared_log._batches import encode_change
from revstore.interfaces.shared_log._committed import Committed, next_term
from revstore.interfaces.shared_log._failure_detector import FailureDetector
from revstore.interfaces.shared_log._followers import Followers
from revstore.interfaces.shared_log._leader import READS_MAX, Leader, Write
from revstore.types import ConfState, Entry, EntryType

T = TypeVar("T")

CAPABILITIES = ConsensusCapabilities(
    multi_member=True,
    transfer_leader=True,
    pre_vote=True,  # A claim fails while the leader writes.
    check_quorum=True,  # A leader that cannot write steps down.
    external_log=True,
)

READ_BYTES = 2 << 20
FROM_FOLLOWERS = MessageType.PROP, MessageType.HEARTBEAT_RESP, MessageType.READ_INDEX
LOST = (
    "the database has lost acknowledged writes, probably in an asynchronous failover "
    "or by being restored: {}; this member has {} entries; keep every member's data "
    "directory, and see 'Recover lost writes' in docs/postgres.md"
)


class SharedLogConsensus(Consensus):
    """One member; see ``Consensus``. Raises ConfigError outside a server."""

    capabilities = CAPABILITIES

    def __init__(self, start: ConsensusStart) -> None:
        if start.external_log is None:
            raise ConfigError("an external log works only in 'revstore serve'")
        self._log = start.external_log
        self._id = start.id
        self._random = start.random
        self._timeout_ticks = start.election_ticks
        self._members = set(start.conf_state.voters)
        self._committed = Committed(start.applied, start.hard_state.term)
        self._leading: Leader | None = None
        self._leader = 0
        self._term = start.hard_state.term
        self._detector = FailureDetector(start.election_ticks)
        self._followers = Followers(0, start.election_ticks)
        """They outlast the term, so that their last proposals can be passed on."""
        self._own_term = 0
        """The last term that this process has claimed."""
        self._campaign_until = 0
        self._predecessor = 0
        """The leader that has asked for the current campaign."""
        self._snapshot_needed_at = -1
        """The commit index at which the log was found to be trimmed."""
        self._sequence = self._persisted = 0
        self._calling = self._backing_off = False
        self._poll_due = True
        self._is_fed = False
        """True if a push since the last poll has left this member up to date."""
        self._failure: Exception | None = None
        self._reads: dict[bytes, int] = {}
        """This member's unconfirmed reads, with the tick when each was last sent."""
        self._role_changed = False
        self._persist: Persist | None = None
        self._messages: list[Message] = []
        self._read_states: list[ReadState] = []
        self._dropped_reads: list[bytes] = []

    # ----- calling the log

    def _is_call_due(self) -> bool:
        if self._calling or self._backing_off:
            return False
        return self._poll_due or (self._leading is not None and self._leading.has_write)

    def _call(
        self, work: Callable[[ExternalLog], T], on_result: Callable[[T], None]
    ) -> None:
        def done(result: T | Exception) -> None:
            self._calling = False
            if isinstance(result, Unavailable | ConfigError):
                self._backing_off = True
                self._detector.on_failed_call()
                self._suspend_if_overdue()
            elif isinstance(result, Exception):
                self._failure = result
            elif self._failure is None:
                try:
                    on_result(result)
                except CorruptionError as exc:
                    self._stop(f"{exc}")

        self._calling = True
        self._log.call(work, done)

    # ----- following

    def _poll(self) -> None:
        self._poll_due = False
        committed = self._committed
        # Entries may arrive during the call, and the result need not contain those.
        index, term = committed.index, committed.term
        is_blocked = committed.is_full or self._snapshot_needed_at == index
        # Newer batches are probably on their way too. If not, the next poll reads them.
        is_head_only, self._is_fed = is_blocked or self._is_fed, False
        bytes_max = 0 if is_head_only else READ_BYTES
        on_result = partial(self._on_polled, index, term, is_head_only)
        self._call(lambda log: log.read(index, bytes_max), on_result)

    def _on_polled(
        self,
        index: int,
        term: int,
        is_head_only: bool,
        result: tuple[LogHead | None, list[LogBatch]],
    ) -> None:
        head, batches = result
        cluster_id = self._log.cluster_id
        if find_reason_to_stop(cluster_id, index, term, head, batches):
            self._call(
                lambda log: log.confirm_loss(cluster_id, index, term), self._on_verdict
            )
            return
        assert head is not None
        if self._leading is not None:
            if head.term <= self._leading.term:
                return
            self._become_follower()
        self._observe(head)
        has_next = bool(batches) and batches[0].first_index <= index + 1
        has_gap = head.last_index > index and not has_next and not is_head_only
        if has_gap and head.snapshot_index <= index:
            self._stop(f"entry {index + 1} is missing from the log")
        elif has_gap or (not index and head.snapshot_index):
            self._snapshot_needed_at = index
        else:
            self._follow(head, batches)
        if self._snapshot_needed_at == self._committed.index:
            self._log.load_snapshot()

    def _on_verdict(self, reason: str) -> None:
        self._poll_due = False  # The next read may be just as stale.
        if reason:
            self._stop(reason)

    def _stop(self, reason: str) -> None:
        self._failure = LostEntriesError(LOST.format(reason, self._committed.applied))

    def _observe(self, head: LogHead) -> None:
        detector, term = self._detector, self._detector.term
        detector.observe(head)
        if detector.term != term:
            self._term = max(self._term, detector.term)
            self._set_leader(0)
        if head.leader == self._id and head.last_term == head.term > self._own_term > 0:
            self._failure = ConfigError(
                "another process has joined with this member's name and peer URLs; "
                "give each member its own --name and --initial-advertise-peer-urls"
            )

    def _follow(self, head: LogHead, batches: list[LogBatch]) -> None:
        committed, detector = self._committed, self._detector
        for batch in batches:
            if batch.last_index <= head.commit_index:  # Invariant 2.
                committed.add(batch)
        self._term = max(self._term, committed.term)
        if committed.index < head.commit_index:
            self._poll_due = bool(batches) and not committed.is_full
            return
        is_vacant = head.leader in (0, self._id) or detector.is_leader_overdue
        # A leader's first entry shows that it knows of its election.
        is_led = detector.term == head.term == head.last_term and not is_vacant
        if is_led and not self._leader and not detector.is_outage:
            self._set_leader(head.leader)
            self._send_heartbeat()
        read_index = batches[-1].last_index if batches else committed.index
        is_current = read_index == head.last_index >= committed.index
        is_installing = self._persisted < self._sequence
        is_due = is_vacant or detector.ticks < self._campaign_until
        if is_due and is_current and not is_installing and self._failure is None:
            term = next_term(max(head.term, self._term), self._random)
            on_result = partial(self._on_claimed, term, head, batches)
            self._call(lambda log: log.claim(head, term, self._id), on_result)

    def _send_heartbeat(self) -> None:
        index = self._committed.index
        self._send(MessageType.HEARTBEAT_RESP, self._leader, index=index)

    def _on_leader_message(self, message: Message) -> None:
        kind = message.type
        if kind is MessageType.APP:
            self._on_pushed(message)
        elif kind is MessageType.READ_INDEX_RESP:
            self._on_confirmed(message.context, message.index)
        elif kind is MessageType.TIMEOUT_NOW:
            self.campaign()
            self._predecessor = message.sender
        elif kind is MessageType.HEARTBEAT:
            self._poll_due = True

    def _on_pushed(self, message: Message) -> None:
        committed = self._committed
        if committed.is_full:
            return
        position = message.term, message.log_term, message.index, message.commit
        with suppress(CorruptionError):
            committed.add(LogBatch(*position, message.context))
        self._is_fed = committed.index == message.commit
        self._poll_due |= committed.index < message.commit

    def _on_snapshot(self, snapshot: Snapshot) -> None:
        meta = snapshot.meta
        if self._leading is not None or meta.index <= self._committed.index:
            return
        self._committed.skip_to(meta.index, meta.term)
        self._term = max(self._term, meta.term)
        self._members = set(meta.conf_state.voters)
        self._sequence += 1
        self._persist = Persist(self._sequence, snapshot=snapshot)
        self._poll_due = True

    # ----- changing roles

    def _on_claimed(
        self, term: int, head: LogHead, batches: list[LogBatch], has_won: bool
    ) -> None:
        self._poll_due = not has_won
        if not has_won:
            self._detector.restart_timeout()
            return
        committed = self._committed
        # The claim is durable, and therefore so is everything before it.
        for batch in batches:
            committed.add(batch)
        is_handed_over = self._detector.ticks < self._campaign_until
        self._own_term, self._campaign_until = term, 0
        # A failover can undo entries that this member was sent during the call.
        if (committed.index, committed.term) == (head.last_index, head.last_term):
            self._term = term
            timeout = self._timeout_ticks
            self._leading = Leader(term, committed.index, committed.term, timeout)
            self._followers = Followers(term, timeout)
            if is_handed_over and self._predecessor:
                self._followers.add_predecessor(self._predecessor)
            self._detector.term, self._detector.leader = term, self._id
            self._set_leader(self._id)

    def _suspend_if_overdue(self) -> None:
        leader = self._leading
        if leader is not None and leader.is_overdue and not leader.is_suspended:
            leader.suspend(self._committed.applied)
            self._set_leader(0)

    def _become_follower(self) -> None:
        self._leading = None
        self._detector.restart_timeout()
        self._poll_due = self._role_changed = True
        self._set_leader(0)

    def _set_leader(self, leader: int) -> None:
        if leader != self._leader:
            self._leader, self._role_changed = leader, True
            self._dropped_reads += self._reads
            self._reads.clear()

    # ----- leading

    def _write(self, leader: Leader) -> None:
        write = leader.next_write()

        def work(log: ExternalLog) -> LogHead | None:
            if write.is_beat:
                return log.append(leader.term, write.after, write.batch)
            return log.confirm(leader.term, write.after)

        self._call(work, partial(self._on_written, leader, write))

    def _on_written(self, leader: Leader, write: Write, head: LogHead | None) -> None:
        if head is None:
            self._become_follower()
            return
        if leader.last_batch is None:
            for member in sorted(self._members - {self._id}):
                self._send(MessageType.HEARTBEAT, member)  # Saves them a tick.
        leader.on_written(write)
        self._set_leader(self._id)
        if (batch := write.batch) is not None:
            self._committed.add(batch, write.entries)
            for member in self._followers.proved():
                self._messages.append(_push(batch, self._id, member))
        for member, context in write.reads:
            if member == self._id:
                self._on_confirmed(context, head.last_index)
            else:
                kind = MessageType.READ_INDEX_RESP
                self._send(kind, member, index=head.last_index, context=context)
        if head.needs_snapshot:
            self._log.save_snapshot()
        self._maybe_hand_over(leader)

    def _maybe_hand_over(self, leader: Leader) -> None:
        if leader.transferring_to and leader.is_drained:
            self._send(MessageType.TIMEOUT_NOW, leader.transferring_to)

    def _on_follower_message(self, message: Message) -> None:
        sender, followers, leader = message.sender, self._followers, self._leading
        was_proved = sender in followers
        if not followers.maybe_admit(message):
            return
        if leader is not None and not was_proved and leader.last_batch is not None:
            self._messages.append(_push(leader.last_batch, self._id, sender))
        if message.type is MessageType.PROP:
            self._propose([entry.data for entry in message.entries])
        elif message.type is MessageType.READ_INDEX and leader is not None:
            leader.add_read(sender, message.context)

    def _accepting_leader(self) -> Leader:
        leader = self._leading
        if leader is None:
            raise ProposalDropped("this member is not the leader")
        if leader.transferring_to or leader.is_full or self._committed.is_full:
            raise ProposalDropped("the leader is busy or handing over")
        return leader

    # ----- inputs

    def tick(self) -> None:
        detector, leader = self._detector, self._leading
        detector.ticks += 1
        self._followers.tick()
        self._backing_off = False
        if leader is not None:
            leader.tick()
            self._poll_due = leader.is_suspended or bool(leader.transferring_to)
            return
        self._poll_due = True
        if detector.is_outage:
            self._set_leader(0)
        elif self._leader:
            self._send_heartbeat()
            for context, sent_at in self._reads.items():
                if detector.ticks - sent_at >= self._timeout_ticks // 2:
                    self._request_read(context)

    def step(self, message: Message) -> None:
        detector, sender = self._detector, message.sender
        if message.type is MessageType.SNAP:
            if message.snapshot is not None:
                self._on_snapshot(message.snapshot)
        elif sender == self._id:
            return
        elif message.type in FROM_FOLLOWERS:
            self._on_follower_message(message)
        elif (message.term, sender) == (detector.term, detector.leader):
            self._on_leader_message(message)
        elif message.term > detector.term:
            self._poll_due, self._is_fed = True, False
            if sender in self._followers:  # It has been elected, so the log works.
                self._suspend_if_overdue()

    def propose(self, data: Sequence[bytes]) -> tuple[int, int] | None:
        if not self._leader:
            raise ProposalDropped("no leader is known")
        return self._propose(data)

    def _propose(self, data: Sequence[bytes]) -> tuple[int, int] | None:
        if self._leader in (0, self._id):
            return self._accepting_leader().propose(data)
        # Never resent: a lost message looks like a slow one, and both would commit.
        entries = tuple(Entry(0, 0, payload) for payload in data)
        self._send(MessageType.PROP, self._leader, entries=entries)
        return None

    def propose_conf_change(self, change: ConfChange) -> tuple[int, int]:
        kinds = [step.type for step in change.changes]
        if not kinds or ConfChangeType.ADD_LEARNER_NODE in kinds:
            raise UsageError("an external log has no learners or joint consensus")
        data = encode_change(change)
        return self._accepting_leader().propose([data], EntryType.CONF_CHANGE_V2)

    def apply_conf_change(self, change: ConfChange) -> ConfState:
        for step in change.changes:
            if step.type is ConfChangeType.REMOVE_NODE:
                self._members.discard(step.node_id)
            elif step.type is ConfChangeType.ADD_NODE:
                self._members.add(step.node_id)
        return ConfState(tuple(sorted(self._members)))

    def read_index(self, context: bytes) -> None:
        if not self._leader:
            raise ProposalDropped("no leader is known")
        if len(self._reads) >= READS_MAX:
            self._dropped_reads.append(oldest := next(iter(self._reads)))
            del self._reads[oldest]
        self._request_read(context)

    def _request_read(self, context: bytes) -> None:
        self._reads[context] = self._detector.ticks
        if self._leading is None:
            self._send(MessageType.READ_INDEX, self._leader, context=context)
        else:
            self._leading.add_read(self._id, context)

    def _on_confirmed(self, context: bytes, index: int) -> None:
        if self._reads.pop(context, None) is not None:
            self._read_states.append(ReadState(index, context))

    def transfer_leader(self, target: int) -> None:
        if target not in self._members:
            raise UsageError(f"{target:x} is not a member")
        if self._leading is not None and target != self._id:
            self._leading.begin_transfer(target)
            self._maybe_hand_over(self._leading)

    def campaign(self) -> None:
        """Claim the next term, unless this member is still catching up."""
        head = self._detector.head
        is_current = head is not None and self._committed.index >= head.commit_index
        if self._leading is None and is_current:
            ticks = max(1, self._timeout_ticks // 2)
            self._campaign_until, self._predecessor = self._detector.ticks + ticks, 0
            self._poll_due, self._is_fed = True, False

    def report_unreachable(self, member: int) -> None:
        """Do nothing: the member reads what it has missed from the log."""

    def report_snapshot(self, member: int, ok: bool) -> None:
        """Do nothing: members do not send each other snapshots."""

    def is_peer(self, member: int) -> bool:
        return member in self._followers or member == self._leader

    def persisted(self, sequence: int) -> None:
        if not self._persisted <= sequence <= self._sequence:
            raise InvariantViolation(f"persisted({sequence}) after {self._persisted}")
        self._persisted = sequence

    def applied(self, index: int) -> None:
        was_full = self._committed.is_full
        self._committed.on_applied(index)
        self._poll_due |= was_full and not self._committed.is_full

    # ----- outputs

    def _send(
        self,
        kind: MessageType,
        to: int,
        index: int = 0,
        context: bytes = b"",
        entries: tuple[Entry, ...] = (),
    ) -> None:
        # The term is also sent as ``log_term``, which ``Followers`` requires.
        term = self._detector.term
        self._messages.append(
            Message(kind, to, self._id, term, term, index, entries, context=context)
        )

    def has_ready(self) -> bool:
        return bool(
            self._messages
            or self._committed.has_entries
            or self._read_states
            or self._dropped_reads
            or self._role_changed
            or self._persist
            or self._failure
            or self._is_call_due()
        )

    def ready(self) -> Ready:
        """See ``Consensus``. Raises: the error that stops the member (C-27)."""
        if self._failure is not None:
            raise self._failure
        if self._is_call_due():
            leader = self._leading
            # A poll may find a successor, but must not hold up writes that succeed.
            is_polling = self._poll_due and self._role is not Role.LEADER
            if leader is None or is_polling or not leader.has_write:
                self._poll()
            else:
                self._write(leader)
        ready = Ready(
            persist=self._persist,
            messages=tuple(self._messages),
            committed=self._committed.take(),
            read_states=tuple(self._read_states),
            dropped_reads=tuple(self._dropped_reads),
            role=self._role if self._role_changed else None,
            leader=self._leader if self._role_changed else None,
        )
        self._persist, self._role_changed = None, False
        self._messages, self._read_states, self._dropped_reads = [], [], []
        return ready

    @property
    def _role(self) -> Role:
        if self._leading is None:
            return Role.FOLLOWER
        return Role.CANDIDATE if self._leading.is_suspended else Role.LEADER

    def status(self) -> Status:
        leader, committed = self._leading, self._committed
        is_leader, others = self._role is Role.LEADER, self._members - {self._id}
        return Status(
            id=self._id,
            role=self._role,
            leader=self._leader,
            term=self._term,
            vote=0,
            commit=committed.index,
            applied=committed.applied,
            last_index=committed.index if leader is None else leader.last_index,
            conf_state=ConfState(tuple(sorted(self._members))),
            transferring_to=0 if leader is None else leader.transferring_to,
            progress=self._followers.progress(others) if is_leader else (),
        )


def _push(batch: LogBatch, sender: int, to: int) -> Message:
    """Wrap a committed batch in a message, without encoding its entries again."""
    return Message(
        MessageType.APP,
        to,
        sender,
        batch.term,
        log_term=batch.previous_term,
        index=batch.first_index,
        commit=batch.last_index,
        context=batch.data,
    )
