"""Implements ``revstore.interfaces.consensus`` on top of the Raft core."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

import msgspec

from revstore.errors import InvariantViolation, UsageError
from revstore.interfaces.consensus import (
    ConfChange,
    Consensus,
    ConsensusCapabilities,
    ConsensusStart,
    MemberProgress,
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
from revstore.types import ConfState, Entry, EntryType, SnapshotMeta
from revstore_raft import changes, reads, replication, responses, step, storage_reports
from revstore_raft.config import READS_MAX, REMOTE_READS_MAX, RaftConfig, RaftOptions
from revstore_raft.membership import InvalidChangeError, encode_change
from revstore_raft.output import Output, OutputCollector
from revstore_raft.progress import Progress
from revstore_raft.sizes import payload_size
from revstore_raft.start import make_raft
from revstore_raft.state import NONE
from revstore_raft.step import LOCAL_TYPES, RESPONSE_TYPES

CAPABILITIES = ConsensusCapabilities(
    multi_member=True,
    learner=True,
    transfer_leader=True,
    pre_vote=True,
    joint=True,
    check_quorum=True,
    lease_read=True,
    rebuild=True,
)

_LOCAL_ONLY_TYPES = LOCAL_TYPES | {MessageType.FORGET_LEADER}

_Epoch = tuple[int, int, Role]
"""Term, leader and role. A pending read is dropped if any of them changes."""


class _InFlight(msgspec.Struct):
    """A batch that is being written, and the messages that depend on it."""

    sequence: int
    self_responses: list[Message]
    append_done: Message | None
    peer_messages: list[Message]
    """Messages produced later that must also wait for this batch (C-02)."""


class _Applying(msgspec.Struct, gc=False):
    """A batch of committed entries that the shell has not applied completely."""

    last_index: int
    encoded_bytes: int
    """Counts against ``committed_bytes_max``."""
    payload_bytes: int
    """Counts against ``uncommitted_bytes_max``."""


class RaftConsensus(Consensus):
    """One Raft member; see ``Consensus`` for the contract."""

    capabilities = CAPABILITIES

    def __init__(
        self, start: ConsensusStart, options: RaftOptions | None = None
    ) -> None:
        """Start as a follower without a leader.

        Raises:
            ConfigError: the options are inconsistent.
            InvariantViolation: the log lacks a committed or applied entry.
        """
        config = RaftConfig(
            id=start.id,
            election_ticks=start.election_ticks,
            heartbeat_ticks=start.heartbeat_ticks,
            log_id=start.log_id,
            respond_to_stale_candidates=True,
            detect_divergence=True,
            skip_repeats=True,
            **msgspec.structs.asdict(options or RaftOptions()),
        )
        self._raft = make_raft(
            config,
            start.log,
            start.hard_state,
            start.conf_state,
            start.applied,
            start.random,
            self._snapshot_position,
        )
        self._output = OutputCollector(self._raft, allow_unstable=False)
        self._persisted_state = start.hard_state
        """The hard state in storage, including batches that are still being written."""
        self._conf_state = start.conf_state
        """The membership at the applied index."""
        self._latest_conf_state = start.conf_state
        self._sequence = 0
        self._persisted = 0
        self._in_flight: deque[_InFlight] = deque()
        self._released_messages: list[Message] = []
        """Messages whose batch has become durable, for the next ``Ready``."""
        self._to_apply: deque[_Applying] = deque()
        self._reads: dict[bytes, _Epoch] = {}
        """This member's pending reads, oldest first."""
        self._dropped_reads: list[bytes] = []
        self._epoch = self._current_epoch()
        self._last_read_request = 0

    # ---- input ----

    def tick(self) -> None:
        raft = self._raft
        step.tick(raft)
        if self._reads and raft.role is Role.FOLLOWER and raft.leader != NONE:
            retry_at = self._last_read_request + max(1, raft.config.election_ticks // 2)
            # The last request or its response may have been lost. One retry serves all
            # pending reads; see ``_take_confirmed_reads``.
            if raft.ticks >= retry_at:
                newest = next(reversed(self._reads))
                self._request_read(newest)

    def step(self, message: Message) -> None:
        kind = message.type
        raft = self._raft
        # Never accept local messages from a peer: it could forge a durability report.
        if kind in _LOCAL_ONLY_TYPES or message.to != raft.id:
            return
        # Responses from removed members must not count.
        if kind in RESPONSE_TYPES and raft.tracker.get(message.sender) is None:
            return
        if kind is MessageType.PROP and not message.entries:
            return
        step.step(raft, message)

    def propose(self, data: Sequence[bytes]) -> tuple[int, int] | None:
        if not data:
            raise UsageError("nothing to propose; pass at least one entry")
        raft = self._raft
        if raft.role is not Role.LEADER:
            # The term and index stay 0 until the leader assigns them.
            entries = tuple([Entry(0, 0, item) for item in data])
            step.step(raft, Message(MessageType.PROP, sender=raft.id, entries=entries))
            return None
        # The rest is ``changes.maybe_propose``, without building each entry twice.
        if raft.tracker.get(raft.id) is None or raft.transfer_target != NONE:
            raise ProposalDropped("leadership is being transferred")
        term = raft.term
        first = raft.log.last_index + 1
        entries = tuple(
            [Entry(term, index, item) for index, item in enumerate(data, first)]
        )
        # The limit protects the leader's memory if the quorum is slow.
        if not replication.append_as_leader(raft, entries):
            raise ProposalDropped("too many unapplied proposals")
        replication.broadcast_append(raft)
        return term, first

    def propose_conf_change(self, change: ConfChange) -> tuple[int, int] | None:
        """Propose a change. Raises UsageError if it is invalid for this membership."""
        raft = self._raft
        is_leader = raft.role is Role.LEADER
        if is_leader:
            changes.check(raft, change)
        kind, data = encode_change(change)
        position = (raft.term, raft.log.last_index + 1)
        entry = Entry(0, 0, data, kind)
        step.step(raft, Message(MessageType.PROP, sender=raft.id, entries=(entry,)))
        return position if is_leader else None

    def apply_conf_change(self, change: ConfChange) -> ConfState:
        """Apply a change. A shell can cancel it by setting its member IDs to 0."""
        try:
            self._latest_conf_state = changes.apply(self._raft, change)
        except InvalidChangeError as exc:
            raise InvariantViolation(f"{change} cannot be applied: {exc}") from exc
        return self._latest_conf_state

    def read_index(self, context: bytes) -> None:
        raft = self._raft
        if raft.leader == NONE:
            raise ProposalDropped("no leader is known")
        if raft.role is Role.LEADER and raft.reads.size() >= REMOTE_READS_MAX:
            raise ProposalDropped("too many reads are awaiting confirmation")
        self._reads.pop(context, None)
        if len(self._reads) >= READS_MAX:
            oldest = next(iter(self._reads))
            del self._reads[oldest]
            self._dropped_reads.append(oldest)
        self._reads[context] = self._current_epoch()
        self._request_read(context)

    def report_late_tick(self) -> None:
        self._raft.lease_first_tick = self._raft.ticks + 1

    def read_index_now(self) -> int | None:
        return reads.index_now(self._raft)

    def transfer_leader(self, target: int) -> None:
        if target not in self._raft.tracker.membership.voters():
            raise UsageError(f"member {target:x} is not a voter and cannot lead")
        step.step(self._raft, Message(MessageType.TRANSFER_LEADER, sender=target))

    def campaign(self) -> None:
        """Start an election, unless this member has promised not to vote."""
        if not reads.has_promised_not_to_vote(self._raft):
            step.step(self._raft, Message(MessageType.HUP))

    def forget_leader(self) -> None:
        """Forget the leader until its next message. Ignored with lease reads."""
        step.step(self._raft, Message(MessageType.FORGET_LEADER))

    def report_unreachable(self, member: int) -> None:
        step.step(self._raft, Message(MessageType.UNREACHABLE, sender=member))

    def report_snapshot(self, member: int, ok: bool) -> None:
        kind = MessageType.SNAP_STATUS
        step.step(self._raft, Message(kind, sender=member, reject=not ok))

    def report_new_log(self, member: int) -> None:
        responses.forget_progress(self._raft, member)

    # ---- output ----

    def has_ready(self) -> bool:
        return bool(
            self._released_messages
            or self._dropped_reads
            or self._output.pending()
            or (self._reads and self._epoch != self._current_epoch())
        )

    def ready(self) -> Ready:
        output = self._output.take()
        read_states: tuple[ReadState, ...] = ()
        dropped: tuple[bytes, ...] = ()
        epoch_term, _, _ = self._epoch
        if (
            output.read_states
            or self._dropped_reads
            or output.soft_state is not None
            or epoch_term != self._raft.term
        ):
            read_states = self._take_confirmed_reads(output.read_states)
            dropped = self._take_dropped_reads()
        if committed := output.committed:
            self._to_apply.append(
                _Applying(
                    committed[-1].index, output.committed_bytes, payload_size(committed)
                )
            )
        messages = output.messages
        after_persist: list[Message] = []
        # Only a new term produces vote requests, and it changes the hard state.
        if output.hard_state is not None and messages:
            # Vote requests wait for the new term to be durable (C-01). After a crash,
            # we could otherwise campaign in that term again with a shorter log, and
            # count a vote that was granted to the longer one.
            after_persist = [m for m in messages if m.type is MessageType.VOTE]
            if after_persist:
                messages = [m for m in messages if m.type is not MessageType.VOTE]
        released = self._released_messages
        self._released_messages = []
        persist, waiting = self._take_persist(output, after_persist)
        soft = output.soft_state
        return Ready(
            persist,
            tuple(released + messages) if released else tuple(messages),
            waiting,
            output.committed,
            read_states,
            dropped,
            None if soft is None else soft.role,
            None if soft is None else soft.leader,
        )

    def _take_persist(
        self, output: Output, after_persist: list[Message]
    ) -> tuple[Persist | None, tuple[Message, ...]]:
        """Return the batch to persist and the messages that must wait for it."""
        # A new commit index is not worth a write; it goes out with the next batch.
        needs_write = output.must_sync or output.snapshot is not None
        if not needs_write and not output.after_append and not after_persist:
            return None, ()
        own_id = self._raft.id
        self_responses: list[Message] = []
        for message in output.after_append:
            if message.to == own_id:
                self_responses.append(message)
            else:
                after_persist.append(message)
        if needs_write:
            self._sequence += 1
            state = self._output.hard_state
            new_state = None if state == self._persisted_state else state
            self._persisted_state = state
            self._in_flight.append(
                _InFlight(self._sequence, self_responses, output.append_done, [])
            )
            persist = Persist(
                self._sequence, new_state, output.entries, output.snapshot
            )
            return persist, tuple(after_persist)
        if not self._in_flight:
            # No write is in progress, so the state behind these messages is durable.
            if self_responses:
                self._step_all(self_responses)
            return None, tuple(after_persist)
        # Nothing new has to be written, but these messages may vouch for a write that
        # is still in progress, as the response to a repeated append does (C-02).
        newest = self._in_flight[-1]
        newest.self_responses += self_responses
        newest.peer_messages += after_persist
        return None, ()

    def persisted(self, sequence: int) -> None:
        if not self._persisted <= sequence <= self._sequence:
            raise InvariantViolation(
                f"persisted({sequence}) after {self._persisted} of {self._sequence}"
            )
        self._persisted = sequence
        in_flight = self._in_flight
        while in_flight and in_flight[0].sequence <= sequence:
            batch = in_flight.popleft()
            self._released_messages += batch.peer_messages
            # Only now do our own vote and entries count toward a quorum (C-04).
            self._step_all(batch.self_responses)
            if batch.append_done is not None:
                self._finish_append(batch.append_done)

    def _finish_append(self, append_done: Message) -> None:
        step.step(self._raft, append_done)
        if append_done.snapshot is not None:
            # A snapshot replaces the state machine as well as the log, so it counts as
            # applied and supersedes any entries being applied.
            log = self._raft.log
            superseded_bytes = sum(batch.encoded_bytes for batch in self._to_apply)
            log.applied_to(log.applied, superseded_bytes)
            self._to_apply.clear()
            self._conf_state = append_done.snapshot.meta.conf_state
            self._latest_conf_state = self._conf_state

    def _step_all(self, messages: list[Message]) -> None:
        for message in messages:
            step.step(self._raft, message)

    def applied(self, index: int) -> None:
        raft = self._raft
        if not raft.log.applied <= index <= raft.log.applying:
            raise InvariantViolation(
                f"applied({index}) is not between {raft.log.applied} and "
                f"{raft.log.applying}"
            )
        self._conf_state = self._latest_conf_state
        encoded_bytes = 0
        payload_bytes = 0
        while self._to_apply and self._to_apply[0].last_index <= index:
            batch = self._to_apply.popleft()
            encoded_bytes += batch.encoded_bytes
            payload_bytes += batch.payload_bytes
        storage_reports.applied_to(raft, index, encoded_bytes)
        storage_reports.release_uncommitted(raft, payload_bytes)

    def status(self) -> Status:
        raft = self._raft
        member_progress: tuple[MemberProgress, ...] = ()
        if raft.role is Role.LEADER:
            member_progress = tuple(
                MemberProgress(
                    member,
                    progress.match,
                    progress.next,
                    progress.state.value,
                    progress.learner,
                    member == raft.id or self._is_active(progress),
                )
                for member, progress in raft.tracker.members
            )
        return Status(
            raft.id,
            raft.role,
            raft.leader,
            raft.term,
            raft.vote,
            raft.log.committed,
            raft.log.applied,
            raft.log.last_index,
            raft.tracker.membership.conf_state(),
            raft.transfer_target,
            member_progress,
        )

    # ---- helpers ----

    def _is_active(self, progress: Progress) -> bool:
        raft = self._raft
        # Each quorum check clears the flag until the next response. Without those
        # checks, it stays set for good.
        is_flagged = progress.recent_active and raft.config.check_quorum
        return is_flagged or raft.ticks < progress.active_until

    def _current_epoch(self) -> _Epoch:
        raft = self._raft
        return raft.term, raft.leader, raft.role

    def _request_read(self, context: bytes) -> None:
        self._last_read_request = self._raft.ticks
        entry = Entry(0, 0, context, EntryType.NORMAL)
        # The response repeats our commit index, for ``divergence.check_read``.
        commit = self._raft.log.committed
        request = Message(MessageType.READ_INDEX, entries=(entry,), commit=commit)
        step.step(self._raft, request)

    def _take_confirmed_reads(
        self, confirmed: list[ReadState]
    ) -> tuple[ReadState, ...]:
        """Remove and return the pending reads that these confirmations cover."""
        pending = self._reads
        states: list[ReadState] = []
        for state in confirmed:
            # A retry can be answered twice, and a dropped read late.
            if state.context not in pending:
                continue
            # The index was current after all earlier reads had arrived, so it is recent
            # enough for them too (C-05).
            while pending:
                oldest = next(iter(pending))
                del pending[oldest]
                states.append(ReadState(state.index, oldest))
                if oldest == state.context:
                    break
        return tuple(states)

    def _take_dropped_reads(self) -> tuple[bytes, ...]:
        """Remove and return the reads that the shell must retry or fail."""
        pending = self._reads
        epoch = self._current_epoch()
        if epoch != self._epoch:
            self._epoch = epoch
            # A leader forgets its reads when it steps down, so they could wait forever.
            stale_reads = [context for context in pending if pending[context] != epoch]
            for context in stale_reads:
                del pending[context]
            self._dropped_reads += stale_reads
        dropped = tuple(self._dropped_reads)
        self._dropped_reads = []
        return dropped

    def _snapshot_position(self) -> Snapshot | None:
        """Return an empty snapshot at the applied index, for a lagging follower.

        The shell adds the data, and replaces ``meta`` if that data is newer.
        """
        index = self._raft.log.applied
        term = self._raft.log.term(index)
        if term is None or index == 0:
            return None
        return Snapshot(SnapshotMeta(index, term, self._conf_state))
