"""Members of a consensus plugin in one process, on simulated disks.

Invariants:

1. Nothing happens automatically. The test decides which member ticks, works, syncs or
   crashes, and which message is delivered, lost or duplicated. So a run is determined
   by its seed.
2. A member sends messages that depend on a batch only when the batch is durable.
3. The state of a member is a hash chain over all applied entries. ``History`` has the
   hash at each index; a member with a different one has diverged.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from hashlib import blake2b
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


class Violation(AssertionError):  # noqa: N818 - a result, not an error of the test
    """A member violated the contract."""


class Image(msgspec.Struct):
    """Content of a disk: hard state, and entries after a base."""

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
        """Return the term at an index; None if there is no entry."""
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
        self.seen = Image()
        """Content that reads return."""
        self.durable = Image()
        """Content that survives a crash."""
        self._unsynced: deque[Persist] = deque()

    def first_index(self) -> int:
        return self.seen.base.index + 1

    def last_index(self) -> int:
        return self.seen.last_index()

    def term(self, index: int) -> int | None:
        return self.seen.term(index)

    def read(self, lo: int, hi: int, bytes_max: int = 0) -> list[Entry]:
        if not self.first_index() <= lo <= hi <= self.last_index() + 1:
            raise UsageError(f"[{lo}, {hi}) is not within the log")
        first = self.first_index()
        return self.seen.entries[lo - first : hi - first]

    def write(self, persist: Persist) -> None:
        """Write a batch without making it durable."""
        self.seen.write(persist)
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
        self.seen = self.durable.copy()

    def restart_after(self, meta: SnapshotMeta) -> None:
        for image in (self.seen, self.durable):
            image.base, image.entries = meta, []

    def compact(self, meta: SnapshotMeta) -> None:
        """Drop entries up to ``meta``, which are applied and durable elsewhere."""
        for image in (self.seen, self.durable):
            count = meta.index - image.base.index
            if count > 0:
                image.entries = image.entries[count:]
                image.base = meta


class State(msgspec.Struct, frozen=True):
    """State of a state machine."""

    index: int = 0
    term: int = 0
    digest: bytes = b""
    conf_state: ConfState = ConfState()

    def meta(self) -> SnapshotMeta:
        return SnapshotMeta(self.index, self.term, self.conf_state)

    def next(self, entry: Entry, conf_state: ConfState) -> State:
        """Return the state after one more entry."""
        text = b"%d %d %d %s" % (entry.index, entry.term, entry.type, entry.data)
        digest = blake2b(self.digest + text, digest_size=16).digest()
        return State(entry.index, entry.term, digest, conf_state)


class History:
    """Everything that any member has applied, and all leaders."""

    def __init__(self) -> None:
        self.states: dict[int, State] = {}
        self.leaders: dict[int, int] = {}
        self.committed = 0

    def check_applied(self, member: int, state: State) -> None:
        """Check state machine safety: members apply equal entries (paper, figure 3)."""
        known = self.states.setdefault(state.index, state)
        self.committed = max(self.committed, state.index)
        if known.digest != state.digest:
            raise Violation(f"member {member} applied a different entry {state.index}")

    def check_leader(self, member: int, term: int, image: Image) -> None:
        """Check election safety and leader completeness (paper, figure 3)."""
        if self.leaders.setdefault(term, member) != member:
            raise Violation(f"{member} and {self.leaders[term]} lead term {term}")
        newest = self.states.get(self.committed)
        if newest is None or newest.term >= term:
            return
        if image.base.index < newest.index and image.term(newest.index) != newest.term:
            raise Violation(f"leader {member} lacks entry {newest.index}")


class Member:
    """A member with its disk, state machine and shell."""

    def __init__(
        self,
        id: int,
        plugin: ConsensusPlugin,
        history: History,
        seed: int,
        options: msgspec.Struct | None = None,
        election_ticks: int = 10,
    ) -> None:
        self.id = id
        self.history = history
        self.disk = Disk()
        self.state = State()
        self.flushed = State()
        """State that survives a crash; never ahead of the applied index."""
        self.outbox: list[Message] = []
        self.reads: dict[bytes, int] = {}
        """Pending reads, and the commit index when they were requested."""
        self.reads_served = 0
        self.reads_dropped = 0
        self._plugin = plugin
        self._options = options if options is not None else plugin.options()
        self._seed = seed
        self._election_ticks = election_ticks
        self._starts = 0
        self._waiting: deque[tuple[int, tuple[Message, ...]]] = deque()
        self.role = Role.FOLLOWER
        self.machine: Consensus
        self.up = False

    def start(self, conf_state: ConfState | None = None) -> None:
        """Start the member from its disk."""
        if conf_state is not None and conf_state != NO_MEMBERS:
            # The first membership is part of a snapshot, which later members receive.
            self.flushed = State(1, 1, b"", conf_state)
            image = Image(HardState(1, 0, 1), SnapshotMeta(1, 1, conf_state))
            self.disk.seen, self.disk.durable = image, image.copy()
        self._starts += 1
        self.state = self.flushed
        if self.state.index > self.disk.seen.last_index():
            # The member crashed after installing a snapshot, before the log recorded
            # it.
            self.disk.restart_after(self.state.meta())
        self.role = Role.FOLLOWER
        start = ConsensusStart(
            id=self.id,
            hard_state=self.disk.durable.hard_state,
            conf_state=self.state.conf_state,
            applied=self.state.index,
            log=self.disk,
            random=Random(f"{self._seed}/{self.id}/{self._starts}"),
            election_ticks=self._election_ticks,
        )
        self.machine = recordable(self._plugin.factory(start, self._options))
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
        """Drop the log up to the durable state."""
        state = self.flushed
        if state.index > self.disk.seen.base.index:
            self.disk.compact(state.meta())

    def request_read(self, context: bytes) -> bool:
        """Request a read; return False if no leader is known."""
        try:
            self.machine.read_index(context)
        except ProposalDropped:
            return False
        self.reads[context] = self.history.committed
        return True

    def step(self, message: Message) -> None:
        """Process a message; ignore dropped proposals."""
        try:
            self.machine.step(message)
        except ProposalDropped:
            pass

    def work(self) -> Ready | None:
        """Process one ``Ready``; return None if there is none."""
        if not self.machine.has_ready():
            return None
        ready = self.machine.ready()
        if ready.persist is not None:
            self._write(ready.persist)
            self._waiting.append((ready.persist.sequence, ready.messages_after_persist))
        else:
            self.outbox += self._with_snapshots(ready.messages_after_persist)
        self.outbox += self._with_snapshots(ready.messages)
        if ready.role is not None:
            self.role = ready.role
            if ready.role is Role.LEADER:
                term = self.machine.status().term
                self.history.check_leader(self.id, term, self.disk.seen)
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
            self.outbox += self._with_snapshots(self._waiting.popleft()[1])
        return True

    def settle(self) -> None:
        """Work and sync until nothing is left to do."""
        while self.work() is not None or self.sync():
            pass

    def _write(self, persist: Persist) -> None:
        state, previous = persist.hard_state, self.disk.seen.hard_state
        if state is not None and state.term < previous.term:
            raise Violation(f"member {self.id} went back from {previous} to {state}")
        same_term = state is not None and state.term == previous.term
        if state is not None and same_term and previous.vote not in (0, state.vote):
            raise Violation(f"member {self.id} voted twice in term {state.term}")
        self.disk.write(persist)
        if persist.snapshot is not None:
            # The state machine is replaced together with the log, and is durable first.
            self.state = msgspec.msgpack.decode(persist.snapshot.data, type=State)
            self.flushed = self.state
            self.history.check_applied(self.id, self.state)

    def _apply(self, entry: Entry) -> None:
        if entry.index != self.state.index + 1:
            raise Violation(f"entry {entry.index} committed after {self.state.index}")
        if self.disk.durable.last_index() < entry.index:
            raise Violation(
                f"entry {entry.index} was committed before it was durable here"
            )
        conf_state = self.state.conf_state
        if entry.type is not EntryType.NORMAL:
            conf_state = self.machine.apply_conf_change(decode_conf_change(entry))
        self.state = self.state.next(entry, conf_state)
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

    def _with_snapshots(self, messages: Iterable[Message]) -> list[Message]:
        """Add the current state to snapshot messages, as a server does."""
        out: list[Message] = []
        for message in messages:
            if message.type is MessageType.SNAP:
                state = self.state
                data = Snapshot(state.meta(), msgspec.msgpack.encode(state))
                message = msgspec.structs.replace(message, snapshot=data)
            out.append(message)
        return out


class Cluster:
    """Members and the network between them."""

    def __init__(
        self,
        plugin: ConsensusPlugin,
        size: int,
        seed: int = 0,
        options: msgspec.Struct | None = None,
        election_ticks: int = 10,
    ) -> None:
        self.plugin = plugin
        self.seed = seed
        self.options = options
        self.election_ticks = election_ticks
        self.history = History()
        self.members: dict[int, Member] = {}
        self.wire: list[Message] = []
        self.cut: set[tuple[int, int]] = set()
        """Pairs (sender, target) whose messages are lost."""
        conf_state = ConfState(voters=tuple(range(1, size + 1)))
        for id in range(1, size + 1):
            self.add(id, conf_state)

    def add(self, id: int, conf_state: ConfState = NO_MEMBERS) -> Member:
        """Add and start a member."""
        member = Member(
            id, self.plugin, self.history, self.seed, self.options, self.election_ticks
        )
        member.start(conf_state)
        self.members[id] = member
        return member

    def collect(self) -> None:
        for member in self.members.values():
            self.wire += member.outbox
            member.outbox.clear()

    def deliver(self, message: Message) -> None:
        """Deliver a message, unless its target is down."""
        target = self.members.get(message.to)
        lost = (message.sender, message.to) in self.cut
        if target is not None and target.up and not lost:
            target.step(message)

    def settle(self, rounds_max: int = 1000) -> None:
        """Deliver all messages, in order, until nothing is left to do."""
        for _ in range(rounds_max):
            for member in self.members.values():
                if member.up:
                    member.settle()
            self.collect()
            if not self.wire:
                return
            wire, self.wire = self.wire, []
            for message in wire:
                self.deliver(message)
        raise Violation(f"the cluster is still busy after {rounds_max} rounds")

    def isolate(self, id: int) -> None:
        self.split({id})

    def split(self, group: set[int]) -> None:
        for id in group:
            for other in set(self.members) - group:
                self.cut |= {(id, other), (other, id)}

    def heal(self) -> None:
        self.cut.clear()

    def elect(self, id: int) -> Member:
        member = self.members[id]
        if member.machine.status().role is not Role.LEADER:
            member.machine.campaign()
        self.settle()
        if member.machine.status().role is not Role.LEADER:
            raise Violation(f"member {id} was not elected")
        return member

    def leader(self) -> Member | None:
        up = [m for m in self.members.values() if m.up and m.role is Role.LEADER]
        return max(up, key=lambda m: m.machine.status().term, default=None)

    def check_logs(self) -> None:
        """Check log matching (paper, figure 3)."""
        images = [(m.id, m.disk.seen) for m in self.members.values()]
        for position, (id, image) in enumerate(images):
            for other_id, other_image in images[:position]:
                must_match(id, image, other_id, other_image)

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


def must_match(id: int, image: Image, other_id: int, other: Image) -> None:
    """Check log matching: if an entry is equal in two logs, so are all before it.

    Raises: Violation.
    """
    lo = max(image.base.index, other.base.index) + 1
    hi = min(image.last_index(), other.last_index())
    matched = False
    for index in range(hi, lo - 1, -1):
        left = image.entries[index - image.base.index - 1]
        right = other.entries[index - other.base.index - 1]
        matched = matched or left.term == right.term
        if matched and left != right:
            raise Violation(f"members {id} and {other_id} differ at {index}")
