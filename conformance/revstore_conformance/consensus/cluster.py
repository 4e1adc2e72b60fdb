"""An in-process consensus cluster on simulated disks.

Invariants:

1. Nothing happens on its own. The test decides which member ticks, runs, syncs or
   crashes and what happens to each message, so the seed fully determines a run.
2. Messages that depend on a batch are sent only once that batch is durable.
3. A member's state is a hash chain over its applied entries. ``History`` records the
   hash at each index, which exposes any divergence.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from hashlib import blake2b
from itertools import combinations
from random import Random

import msgspec

from revstore.errors import UsageError
from revstore.hookspecs import ConsensusPlugin
from revstore.interfaces.consensus import (
    ConfChange,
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
from revstore.state.apply.cluster import decode_conf_change
from revstore.types import ConfState, Entry, EntryType, HardState, SnapshotMeta
from revstore_conformance.recorder import recordable

NO_MEMBERS = ConfState()


class Violation(AssertionError):  # noqa: N818 - a result, not a test error
    """A member violated the contract."""


class Image(msgspec.Struct):
    """A disk's contents: the hard state and the entries that follow ``base``."""

    hard_state: HardState = HardState()
    base: SnapshotMeta = SnapshotMeta()
    entries: list[Entry] = []

    def write(self, persist: Persist) -> None:
        if persist.hard_state is not None:
            self.hard_state = persist.hard_state
        if persist.snapshot is not None:
            self.base = persist.snapshot.meta
            self.entries = []
        if persist.entries:
            position = persist.entries[0].index - self.base.index - 1
            if not 0 <= position <= len(self.entries):
                raise Violation(f"entry {persist.entries[0].index} leaves a gap")
            self.entries[position:] = persist.entries

    def copy(self) -> Image:
        return Image(self.hard_state, self.base, list(self.entries))

    def term(self, index: int) -> int | None:
        if index == self.base.index:
            return self.base.term
        position = index - self.base.index - 1
        is_inside = 0 <= position < len(self.entries)
        return self.entries[position].term if is_inside else None

    def last_index(self) -> int:
        return self.base.index + len(self.entries)


class Disk:
    """A log that loses unsynced batches in a crash. Implements ``LogReader``."""

    def __init__(self) -> None:
        self.live = Image()
        """The contents as readers see them, including unsynced batches."""
        self.durable = Image()
        self._unsynced: deque[Persist] = deque()

    def first_index(self) -> int:
        return self.live.base.index + 1

    def last_index(self) -> int:
        return self.live.last_index()

    def term(self, index: int) -> int | None:
        return self.live.term(index)

    def read(self, lo: int, hi: int, bytes_max: int = 0) -> list[Entry]:
        if not self.first_index() <= lo <= hi <= self.last_index() + 1:
            raise UsageError(f"[{lo}, {hi}) is not within the log")
        first = self.first_index()
        return self.live.entries[lo - first : hi - first]

    def write(self, persist: Persist) -> None:
        self.live.write(persist)
        self._unsynced.append(persist)

    def sync_one(self) -> int | None:
        """Make the oldest batch durable; return its sequence number."""
        if not self._unsynced:
            return None
        persist = self._unsynced.popleft()
        self.durable.write(persist)
        return persist.sequence

    def crash(self) -> None:
        self._unsynced.clear()
        self.live = self.durable.copy()

    def restart_after(self, meta: SnapshotMeta) -> None:
        for image in (self.live, self.durable):
            image.base, image.entries = meta, []

    def compact(self, meta: SnapshotMeta) -> None:
        """Drop entries up to ``meta``, which are applied and durable elsewhere."""
        for image in (self.live, self.durable):
            count = meta.index - image.base.index
            if count > 0:
                image.entries = image.entries[count:]
                image.base = meta


class State(msgspec.Struct, frozen=True):
    """The replicated state machine."""

    index: int = 0
    term: int = 0
    digest: bytes = b""
    conf_state: ConfState = ConfState()

    def meta(self) -> SnapshotMeta:
        return SnapshotMeta(self.index, self.term, self.conf_state)

    def next(self, entry: Entry, conf_state: ConfState) -> State:
        text = b"%d %d %d %s" % (entry.index, entry.term, entry.type, entry.data)
        digest = blake2b(self.digest + text, digest_size=16).digest()
        return State(entry.index, entry.term, digest, conf_state)


class History:
    """Every state that any member has applied, and each term's leader."""

    def __init__(self) -> None:
        self.states: dict[int, State] = {}
        self.leaders: dict[int, int] = {}
        self.data: dict[tuple[int, int], bytes] = {}
        """The data of each applied entry, by term and index."""
        self.committed = 0

    def check_applied(self, member: int, state: State) -> None:
        """Check state machine safety: all members apply the same entries."""
        known = self.states.setdefault(state.index, state)
        self.committed = max(self.committed, state.index)
        if known.digest != state.digest:
            raise Violation(
                f"member {member} applied a different entry at {state.index}"
            )

    def check_leader(self, member: int, term: int, image: Image) -> None:
        """Check election safety and leader completeness (Raft paper, figure 3)."""
        if self.leaders.setdefault(term, member) != member:
            raise Violation(f"{member} and {self.leaders[term]} both lead term {term}")
        newest = self.states.get(self.committed)
        if newest is None or newest.term >= term:
            return
        if image.base.index < newest.index and image.term(newest.index) != newest.term:
            raise Violation(f"leader {member} lacks entry {newest.index}")


class ModelMember:
    """A member with its disk, state machine and shell."""

    def __init__(self, id: int, cluster: ModelCluster) -> None:
        self.id = id
        self.history = cluster.history
        self.disk = Disk()
        self.state = State()
        self.flushed = State()
        """State that survives a crash; never ahead of the applied index."""
        self.outbox: list[Message] = []
        self.reads: dict[bytes, int] = {}
        """The commit index at the time each pending read was requested."""
        self.reads_served = 0
        self.reads_dropped = 0
        self._cluster = cluster
        self._starts = 0
        self._waiting: deque[tuple[int, tuple[Message, ...]]] = deque()
        self.role = Role.FOLLOWER
        self.leader = 0
        """The leader according to the last ``Ready`` that reported one."""
        self.applied: list[tuple[Role, Entry]] = []
        """The entries applied since the last start, and the role at the time."""
        self.machine: Consensus
        self.up = False

    def start(self, conf_state: ConfState = NO_MEMBERS) -> None:
        """Start the member from its disk."""
        if conf_state != NO_MEMBERS:
            # Put the initial membership in a snapshot so that new members receive it.
            self.flushed = State(1, 1, b"", conf_state)
            image = Image(HardState(1, 0, 1), SnapshotMeta(1, 1, conf_state))
            self.disk.live, self.disk.durable = image, image.copy()
        self._starts += 1
        self.state = self.flushed
        if self.state.index > self.disk.live.last_index():
            # We crashed after installing a snapshot but before logging it.
            self.disk.restart_after(self.state.meta())
        self.role, self.leader, self.applied = Role.FOLLOWER, 0, []
        start = ConsensusStart(
            id=self.id,
            hard_state=self.disk.durable.hard_state,
            conf_state=self.state.conf_state,
            applied=self.state.index,
            log=self.disk,
            random=Random(f"{self._cluster.seed}/{self.id}/{self._starts}"),
            election_ticks=self._cluster.election_ticks,
        )
        options = self._cluster.options or self._cluster.plugin.options()
        self.machine = recordable(self._cluster.plugin.factory(start, options))
        self.up = True

    def crash(self) -> None:
        self.up = False
        self.disk.crash()
        self._waiting.clear()
        self.outbox.clear()
        self.reads.clear()

    def flush(self) -> None:
        self.flushed = self.state

    def compact(self) -> None:
        """Discard the entries that the flushed state already includes."""
        if self.flushed.index > self.disk.live.base.index:
            self.disk.compact(self.flushed.meta())

    def request_read(self, context: bytes) -> bool:
        """Request a read; return False if no leader is known."""
        try:
            self.machine.read_index(context)
        except ProposalDropped:
            return False
        self.reads[context] = self.history.committed
        return True

    def check_immediate_read(self) -> None:
        """Check that a read without a round trip would not be stale (C-05)."""
        index, committed = self.machine.read_index_now(), self.history.committed
        if index is not None and index < committed:
            raise Violation(
                f"member {self.id} would read at {index}; {committed} was committed"
            )

    def step(self, message: Message) -> None:
        with suppress(ProposalDropped):
            self.machine.step(message)

    def work(self) -> Ready | None:
        """Process one ``Ready``; return None if there is none."""
        if not self.machine.has_ready():
            return None
        ready = self.machine.ready()
        if ready.persist is not None:
            self._write(ready.persist)
            self._waiting.append((ready.persist.sequence, ready.messages_after_persist))
        else:
            self._send(ready.messages_after_persist)
        self._send(ready.messages)
        if ready.role is not None:
            self.role, self.leader = ready.role, ready.leader or 0
            if ready.role is Role.LEADER:
                term = self.machine.status().term
                self.history.check_leader(self.id, term, self.disk.live)
        for entry in ready.committed:
            self._apply(entry)
        if ready.committed:
            self.machine.applied(self.state.index)
        self._check_reads(ready)
        return ready

    def sync(self) -> bool:
        """Make one batch durable; return False if there is none."""
        sequence = self.disk.sync_one()
        if sequence is None:
            return False
        self.machine.persisted(sequence)
        while self._waiting and self._waiting[0][0] <= sequence:
            self._send(self._waiting.popleft()[1])
        return True

    def settle(self) -> None:
        while self.work() is not None or self.sync():
            pass

    def _write(self, persist: Persist) -> None:
        previous = self.disk.live.hard_state
        state = persist.hard_state or previous
        if state.term < previous.term or state.commit < previous.commit:
            raise Violation(f"member {self.id} regressed from {previous} to {state}")
        if state.term == previous.term and previous.vote not in (0, state.vote):
            raise Violation(f"member {self.id} voted twice in term {state.term}")
        has_voted = (state.term, state.vote) != (previous.term, previous.vote)
        if (has_voted or persist.entries) and not persist.must_sync:
            raise Violation(f"member {self.id} did not ask to sync a vote or an entry")
        self.disk.write(persist)
        if persist.snapshot is not None:
            # The state machine is replaced along with the log, and is synced first.
            self.state = msgspec.msgpack.decode(persist.snapshot.data, type=State)
            self.flushed = self.state
            self.history.check_applied(self.id, self.state)

    def _apply(self, entry: Entry) -> None:
        if entry.index != self.state.index + 1:
            raise Violation(f"entry {entry.index} committed after {self.state.index}")
        if self.disk.durable.last_index() < entry.index:
            raise Violation(f"entry {entry.index} committed before it was durable")
        conf_state = self.state.conf_state
        if entry.type is not EntryType.NORMAL:
            conf_state = self.machine.apply_conf_change(decode_conf_change(entry))
        self.state = self.state.next(entry, conf_state)
        self.history.data[entry.term, entry.index] = entry.data
        self.applied.append((self.role, entry))
        self.history.check_applied(self.id, self.state)

    def _check_reads(self, ready: Ready) -> None:
        for read in ready.read_states:
            committed = self.reads.pop(read.context, None)
            if committed is not None and read.index < committed:
                raise Violation(
                    f"member {self.id} read at {read.index}; {committed} was committed"
                )
            self.reads_served += committed is not None
        for context in ready.dropped_reads:
            self.reads_dropped += self.reads.pop(context, None) is not None

    def _send(self, messages: Iterable[Message]) -> None:
        for message in messages:
            if message.type is MessageType.SNAP:  # Attach the state, as a server does.
                data = Snapshot(self.state.meta(), msgspec.msgpack.encode(self.state))
                message = msgspec.structs.replace(message, snapshot=data)
            self.outbox.append(message)


@dataclass
class ModelCluster:
    """The members and the network between them."""

    plugin: ConsensusPlugin
    size: int
    seed: int = 0
    options: msgspec.Struct | None = None
    election_ticks: int = 10
    snapshots_to_lose: int = 0

    def __post_init__(self) -> None:
        self.history = History()
        self.members: dict[int, ModelMember] = {}
        self.wire: list[Message] = []
        self.cut: set[tuple[int, int]] = set()
        """The (sender, target) pairs whose messages are dropped."""
        conf_state = ConfState(voters=tuple(range(1, self.size + 1)))
        for id in conf_state.voters:
            self.add(id, conf_state)

    def add(self, id: int, conf_state: ConfState = NO_MEMBERS) -> ModelMember:
        member = self.members[id] = ModelMember(id, self)
        member.start(conf_state)
        return member

    def collect(self) -> None:
        for member in self.members.values():
            self.wire += member.outbox
            member.outbox.clear()

    def deliver(self, message: Message) -> None:
        """Deliver a message, unless its target is down or unreachable."""
        target = self.members.get(message.to)
        is_cut = (message.sender, message.to) in self.cut
        arrives = target is not None and target.up and not is_cut
        is_snapshot = message.type is MessageType.SNAP
        if is_snapshot and self.snapshots_to_lose:
            self.snapshots_to_lose -= 1
            arrives = False
        if target is not None and arrives:
            target.step(message)
        sender = self.members.get(message.sender)
        if is_snapshot and sender is not None and sender.up:
            sender.machine.report_snapshot(message.to, arrives)

    def deliver_all(self) -> bool:
        """Deliver the pending messages in order; return False if there were none."""
        self.collect()
        wire, self.wire = self.wire, []
        for message in wire:
            self.deliver(message)
        return bool(wire)

    def settle(self, rounds_max: int = 1000) -> None:
        """Run, without ticking, until the cluster is idle."""
        for _ in range(rounds_max):
            for member in self.members.values():
                if member.up:
                    member.settle()
            if not self.deliver_all():
                return
        raise Violation(f"the cluster is still busy after {rounds_max} rounds")

    def run(self, ticks: int) -> None:
        for _ in range(ticks):
            for member in self.members.values():
                if member.up:
                    member.machine.tick()
            self.settle()

    def wait_for_leader(self, ticks_max: int, above_term: int = 0) -> ModelMember:
        """Run until there is a leader with a term higher than ``above_term``."""
        self.settle()
        for _ in range(ticks_max):
            leader = self.leader()
            if leader is not None and leader.machine.status().term > above_term:
                return leader
            self.run(1)
        raise Violation(f"no new leader was elected within {ticks_max} ticks")

    def isolate(self, id: int) -> None:
        self.split({id})

    def split(self, group: set[int]) -> None:
        for id in group:
            for other in set(self.members) - group:
                self.cut |= {(id, other), (other, id)}

    def heal(self) -> None:
        self.cut.clear()

    def elect(self, id: int) -> ModelMember:
        member = self.members[id]
        if member.machine.status().role is not Role.LEADER:
            member.machine.campaign()
        self.settle()
        if member.machine.status().role is not Role.LEADER:
            raise Violation(f"member {id} was not elected")
        return member

    def leader(self) -> ModelMember | None:
        up = [m for m in self.members.values() if m.up and m.role is Role.LEADER]
        return max(up, key=lambda m: m.machine.status().term, default=None)

    def check_logs(self) -> None:
        """Check that logs agree up to any shared entry (Raft paper, figure 3)."""
        for a, b in combinations(self.members.values(), 2):
            others = {entry.index: entry for entry in b.disk.live.entries}
            matched = False
            for entry in reversed(a.disk.live.entries):
                if (other := others.get(entry.index)) is not None:
                    matched = matched or entry.term == other.term
                    if matched and entry != other:
                        raise Violation(f"{a.id} and {b.id} differ at {entry.index}")

    def propose_change(self, change: ConfChange) -> bool:
        """Propose a membership change to the leader; return True if it was accepted."""
        leader = self.leader()
        if leader is None:
            return False
        try:
            leader.machine.propose_conf_change(change)
        except (ProposalDropped, UsageError):
            return False
        return True
