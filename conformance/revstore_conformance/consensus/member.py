"""A model member: a consensus instance, and a shell that checks all of its output.

The shell treats the plugin as a real member does, but does nothing by itself.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from random import Random

import msgspec
from msgspec.structs import replace

from revstore.interfaces.consensus import (
    Consensus,
    ConsensusStart,
    Message,
    MessageType,
    Persist,
    ProposalDropped,
    Ready,
    Role,
    Snapshot,
)
from revstore.types import Entry, EntryType
from revstore_conformance.consensus import wire
from revstore_conformance.consensus.disk import MARKER, Disk, Image
from revstore_conformance.consensus.history import History, State, Violation
from revstore_member.replica.peers.codec import MessageEncoder
from revstore_member.state.apply.cluster import NO_CHANGE, decode_conf_change

CANCELED = b'{"id":0,"peerURLs":["http://canceled:2380"]}'
"""The context of a membership change that every shell cancels when it applies it."""
READIES_MAX = 100_000


class ModelMember:
    """A member with its disk, state machine and shell."""

    def __init__(
        self,
        id: int,
        history: History,
        image: Image,
        make_consensus: Callable[[ConsensusStart], Consensus],
        seed: int,
        election_ticks: int,
    ) -> None:
        self.id = id
        self.history = history
        self.disk = history.disks[id] = Disk(image)
        base = image.base
        self.state = State(base.index, base.term, 0, base.conf_state)
        self.flushed = self.state
        """State that survives a crash; never ahead of the applied index."""
        self.outbox: list[Message] = []
        self.reads: dict[bytes, int] = {}
        """The commit index at the time each pending read was requested."""
        self.reads_served = 0
        self.reads_dropped = 0
        self.rejection: str | None = None
        """The reason that the plugin gave for the last proposal that it dropped."""
        self.role = Role.FOLLOWER
        self.leader = 0
        """The leader according to the last ``Ready`` that reported one."""
        self.unapplied: deque[Entry] = deque()
        self.applied: list[tuple[Role, Entry]] = []
        """The entries applied since the last start, and the role at the time."""
        self.machine: Consensus
        self.up = False
        self.is_late = False
        """True if the member has missed ticks, and has had none since."""
        self.is_disk_stalled = False
        self.is_apply_stalled = False
        self._make_consensus = make_consensus
        self._seed = seed
        self._election_ticks = election_ticks
        self._starts = 0
        self._has_sent = False
        self._sequence = 0
        self._waiting: deque[tuple[int, tuple[Message, ...]]] = deque()
        self._offered: Snapshot | None = None
        """The snapshot that the plugin may install right now."""
        self._transfers: dict[int, Message] = {}
        """The latest SNAP message to each member, until its outcome is reported."""
        self._failed_transfers: list[Message] = []
        self._postponed: list[Message] = []
        """Forwarded proposals that were dropped, and are retried at the next tick."""
        self._encoder = MessageEncoder()

    # ----- the process

    def start(self) -> None:
        """Start the member from its disk."""
        self._starts += 1
        self._has_sent = False
        self._sequence = 0
        self.state = self.flushed
        self.role = Role.FOLLOWER
        self.leader = 0
        self.applied = []
        start = ConsensusStart(
            id=self.id,
            hard_state=self.disk.durable.hard_state,
            conf_state=self.state.conf_state,
            applied=self.state.index,
            log=self.disk,
            random=Random(f"{self._seed}/{self.id}/{self._starts}"),
            election_ticks=self._election_ticks,
            log_id=wire.log_id(self.id),
        )
        self.machine = self._make_consensus(start)
        self.up = True
        self.is_late = False

    def crash(self, kept: int = 0) -> None:
        """Cut the power. The first ``kept`` unsynced batches reach the disk."""
        for _ in range(min(kept, self.disk.unsynced_count)):
            self._sync_one()
        self._note(f"crashes, and loses {self.disk.unsynced_count} batches")
        self.up = False
        self.disk.crash()
        if not self._has_sent:
            self.history.forget_lost_terms(self.id)
        self._waiting.clear()
        self.outbox.clear()
        self._transfers.clear()
        self._postponed.clear()
        self.reads.clear()
        self.unapplied.clear()

    def flush(self) -> None:
        if not self.disk.is_installing:
            self.flushed = self.state

    def compact(self) -> None:
        """Discard the entries that the flushed state already includes."""
        if self.flushed.index > self.disk.live.base.index:
            self._note(f"purges its log up to entry {self.flushed.index}")
            self.disk.compact(self.flushed.meta())

    def describe(self) -> str:
        status, log = self.machine.status(), self.disk.live
        role = "learner" if self.id in status.conf_state.learners else status.role.value
        entries = f"{log.base.index + 1}-{log.last_index()}" if log.entries else "empty"
        return (
            f"member {self.id} ({role} in term {status.term}, log {entries}, "
            f"applied {self.state.index})"
        )

    # ----- input

    def tick(self) -> None:
        self._report_delay()
        self.is_late = False
        while self._failed_transfers:
            self._report_transfer(self._failed_transfers.pop(), ok=False)
        self.machine.tick()
        postponed, self._postponed = self._postponed, []
        for message in postponed:
            self.step(message)

    def propose(self, data: Sequence[bytes]) -> bool:
        """Propose unique entries; return False if they were dropped."""
        try:
            position = self.machine.propose(data)
        except ProposalDropped as error:
            self.rejection = str(error)
            self.history.commits_left |= dict.fromkeys(data, 0)
            return False
        self.history.commits_left |= dict.fromkeys(data, 1)
        if position is not None:
            term, first = position
            for index, item in enumerate(data, first):
                self.history.promised[term, index] = item
        return True

    def request_read(self, context: bytes) -> bool:
        """Request a read; return False if no leader is known."""
        self._report_delay()
        try:
            self.machine.read_index(context)
        except ProposalDropped:
            return False
        self.reads[context] = self.history.committed
        return True

    def check_immediate_read(self) -> None:
        """Check that a read without a round trip would not be stale."""
        self._report_delay()
        index = self.machine.read_index_now()
        if index is not None:
            is_lease = (
                self.machine.capabilities.lease_read and len(self.history.disks) > 1
            )
            self._check_read(
                index, self.history.committed, "C-29" if is_lease else "C-05"
            )

    def step(self, message: Message) -> None:
        self._report_delay()
        try:
            self.machine.step(message)
        except ProposalDropped as error:
            self.rejection = str(error)
            self._postponed.append(message)

    def receive_snapshot(self, message: Message) -> bool:
        """Handle a SNAP message; return False if the shell rejects the transfer."""
        assert message.snapshot is not None
        status, meta = self.machine.status(), message.snapshot.meta
        if self.disk.is_installing or message.term < status.term:
            return False
        if meta.index <= status.commit:
            self.step(replace(message, snapshot=Snapshot(meta)))
            return False
        self._offered = message.snapshot
        self.step(message)
        self.drain()
        self._offered = None
        return True

    def finish_transfer(self, message: Message, ok: bool) -> None:
        """Report a snapshot's outcome; a failure after a pause, as real members do."""
        if ok:
            self._report_transfer(message, ok=True)
        else:
            self._failed_transfers.append(message)

    def _report_transfer(self, message: Message, *, ok: bool) -> None:
        if self._transfers.get(message.to) is message:
            del self._transfers[message.to]
            self.machine.report_snapshot(message.to, ok)

    def _report_delay(self) -> None:
        if self.is_late:
            self.machine.report_late_tick()

    # ----- output

    def work(self) -> Ready | None:
        """Process one ``Ready``; return None if there is none."""
        ready = self.machine.ready() if self.machine.has_ready() else None
        if ready is not None:
            self._handle(ready)
        if self.unapplied and not self.is_apply_stalled:
            self.apply(len(self.unapplied))
            return ready or Ready()
        return ready

    def drain(self) -> list[Ready]:
        """Process all pending output without syncing anything."""
        output: list[Ready] = []
        while (ready := self.work()) is not None:
            output.append(ready)
            if len(output) > READIES_MAX:
                raise Violation("C-10", f"member {self.id} always has another Ready")
        return output

    def sync(self, count: int = 1) -> bool:
        """Make batches durable, and report the last; return False if there is none."""
        count = min(count, self.disk.unsynced_count)
        if not count or self.is_disk_stalled:
            return False
        sequence = max(self._sync_one() for _ in range(count))
        if sequence != MARKER:
            self.machine.persisted(sequence)
        while self._waiting and self._waiting[0][0] <= sequence:
            self._send(self._waiting.popleft()[1])
        return True

    def settle(self) -> None:
        self.drain()
        while self.sync():
            self.drain()

    def apply(self, count: int) -> None:
        """Apply up to ``count`` committed entries."""
        count = min(count, len(self.unapplied))
        for _ in range(count):
            self._apply(self.unapplied.popleft())
        if count:
            self.machine.applied(self.state.index)

    def _handle(self, ready: Ready) -> None:
        if ready.role is not None:
            self._set_role(ready.role, ready.leader or 0)
        self._send(ready.messages)
        if ready.persist is not None:
            self._write(ready.persist)
            self._waiting.append((ready.persist.sequence, ready.messages_after_persist))
        else:
            self._send(ready.messages_after_persist)
        if ready.committed:
            self._commit(ready.committed)
        for read in ready.read_states:
            if (committed := self.reads.pop(read.context, None)) is not None:
                self._check_read(read.index, committed, "C-05")
                self.reads_served += 1
        for context in ready.dropped_reads:
            self.reads_dropped += self.reads.pop(context, None) is not None

    def _set_role(self, role: Role, leader: int) -> None:
        self.role, self.leader = role, leader
        if role is Role.LEADER:
            status = self.machine.status()
            self._note(f"leads term {status.term}")
            self.history.check_leader(status)

    def _write(self, persist: Persist) -> None:
        if persist.sequence <= self._sequence:
            problem = f"numbers a batch {persist.sequence}, after {self._sequence}"
            raise self._violation("C-03", problem)
        self._sequence = persist.sequence
        self._check_hard_state(persist)
        if persist.snapshot is not None:
            self._install(persist.snapshot)
        self.disk.write(persist)
        if persist.entries:
            first, last = persist.entries[0], persist.entries[-1]
            self._note(f"writes entries {first.index}-{last.index} (term {last.term})")
            self.history.check_appended(self.id, persist.entries)

    def _check_hard_state(self, persist: Persist) -> None:
        previous = self.disk.live.hard_state
        state = persist.hard_state or previous
        if state.term < previous.term or state.commit < previous.commit:
            raise self._violation("C-03", f"regressed from {previous} to {state}")
        if state.term == previous.term and previous.vote not in (0, state.vote):
            raise self._violation("C-01", f"voted twice in term {state.term}")
        has_voted = (state.term, state.vote) != (previous.term, previous.vote)
        if (has_voted or persist.entries) and not persist.must_sync:
            raise self._violation("C-03", "did not ask to sync a vote or an entry")

    def _install(self, snapshot: Snapshot) -> None:
        self._note(f"installs a snapshot at entry {snapshot.meta.index}")
        if snapshot != self._offered:
            problem = (
                "installs a snapshot that is old, changed, or not the latest input"
            )
            raise self._violation("C-36", problem)
        self._offered = None
        self.unapplied.clear()
        self.state = msgspec.msgpack.decode(snapshot.data, type=State)

    def _sync_one(self) -> int:
        last_index = self.disk.durable.last_index()
        persist = self.disk.sync_one()
        if persist.snapshot is not None:
            self.flushed = msgspec.msgpack.decode(persist.snapshot.data, type=State)
        overwrites = persist.entries and persist.entries[0].index <= last_index
        if overwrites or persist.snapshot is not None:
            self.history.check_still_durable(self.id)
        return persist.sequence

    def _commit(self, entries: Sequence[Entry]) -> None:
        first = self.state.index + len(self.unapplied) + 1
        for index, entry in enumerate(entries, first):
            if entry.index != index:
                problem = f"commits entry {entry.index} after {index - 1}"
                raise self._violation("C-04", problem)
            if self.disk.durable.term(index) != entry.term:
                problem = f"commits entry {index} before its own copy is durable"
                raise self._violation("C-04", problem)
        self.history.check_committed(self.machine.status(), entries)
        self.unapplied += entries

    def _apply(self, entry: Entry) -> None:
        conf_state = self.state.conf_state
        if entry.type is not EntryType.NORMAL:
            change = decode_conf_change(entry)
            is_canceled = change.context == CANCELED
            conf_state = self.machine.apply_conf_change(
                NO_CHANGE if is_canceled else change
            )
            self._note(f"has the voters {list(conf_state.voters)}")
        self.state = self.state.next(entry, conf_state)
        self.applied.append((self.role, entry))
        self.history.check_applied(self.id, self.state)

    def _check_read(self, index: int, committed: int, clause: str) -> None:
        if index < committed:
            problem = f"reads at entry {index}, but {committed} was committed before"
            raise self._violation(clause, problem)

    def _send(self, messages: Iterable[Message]) -> None:
        for message in messages:
            is_snapshot = message.type is MessageType.SNAP
            outgoing = self._attach_state(message) if is_snapshot else message
            received = wire.transmit(self._encoder, self.id, outgoing)
            wire.require_log_id(received)
            if is_snapshot:
                self._transfers[message.to] = received
            self.outbox.append(received)
            self._has_sent = True

    def _attach_state(self, message: Message) -> Message:
        if not 0 < message.term <= self.machine.status().term:
            raise self._violation("C-36", f"sends a SNAP with term {message.term}")
        snapshot = Snapshot(self.state.meta(), msgspec.msgpack.encode(self.state))
        return replace(message, snapshot=snapshot)

    def _note(self, event: str) -> None:
        self.history.events.append(f"member {self.id} {event}")

    def _violation(self, clause: str, problem: str) -> Violation:
        return Violation(clause, f"member {self.id} {problem}")
