"""Runs an ``external_log`` consensus on its real log, one step at a time.

The members' calls run on the caller's thread, when the cluster says so. A seed
therefore decides their order, and which of them fail before or after taking effect.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from random import Random
from typing import Any, TypeVar, cast

import msgspec

from revstore.errors import Unavailable
from revstore.interfaces.consensus import (
    Consensus,
    ConsensusStart,
    LogReader,
    Message,
    MessageType,
    ProposalDropped,
    Ready,
    Role,
    Snapshot,
)
from revstore.interfaces.external_log import (
    ExternalLog,
    LogHead,
    LogSnapshot,
    LostEntriesError,
)
from revstore.types import ConfState, Entry, EntryType, HardState, SnapshotMeta
from revstore_conformance.consensus.wire import transmit
from revstore_conformance.failures import ClauseError
from revstore_member.replica.peers.codec import MessageEncoder
from revstore_member.state.apply.cluster import decode_conf_change

T = TypeVar("T")

CLUSTER_ID = (1 << 64) - 7
ELECTION_TICKS = 5
TICKS_MAX = 20 * ELECTION_TICKS
WRITES = frozenset({"claim", "append", "confirm", "mark_lost", "confirm_loss"})

READS = frozenset({"head", "read"})


class Fate(Enum):
    """The outcome of a write. All but the first raise Unavailable."""

    SUCCEEDS = auto()
    NEVER_ARRIVES = auto()
    LOSES_REPLY = auto()
    ARRIVES_LATE = auto()


class Service:
    """The plugin's log and consensus factories, for a store that does not exist yet."""

    def __init__(
        self,
        open_log: Callable[[], ExternalLog],
        make_consensus: Callable[[ConsensusStart], Consensus],
        seed: int,
        another: Callable[[], Service] | None = None,
    ) -> None:
        self._another = another
        self.open_log = open_log
        self.make_consensus = make_consensus
        self.seed = seed

    def another(self) -> Service:
        """Return the factories for a second store, which does not exist yet either."""
        assert self._another is not None
        return self._another()

    def created(self) -> ExternalLog:
        """Create the store and return a client."""
        log = self.open_log()
        assert log.create(CLUSTER_ID), "create returned False for a new store"
        return log


class _UnreliableLog:
    """Applies a member's ``fate`` to its writes, and its ``replica`` to its reads."""

    def __init__(self, member: ExternalMember) -> None:
        self._member = member

    def __getattr__(self, name: str) -> Any:
        replica = self._member.replica() if name in READS else None
        method = getattr(replica or self._member.cluster.log, name)
        return partial(self._write, method) if name in WRITES else method

    def _write(self, method: Callable[..., T], *args: Any, **kwargs: Any) -> T:
        fate, write = self._member.fate(), partial(method, *args, **kwargs)
        if fate is Fate.SUCCEEDS:
            return write()
        if fate is Fate.LOSES_REPLY:
            write()
        elif fate is Fate.ARRIVES_LATE:
            self._member.cluster.late_writes.append(write)
        raise Unavailable(f"injected fault: {fate.name}")


class ExternalMember:
    """A consensus instance, its ``LogAccess``, and the entries that it has applied."""

    cluster_id = CLUSTER_ID

    def __init__(
        self, cluster: ExternalCluster, member_id: int, entries: Iterable[Entry] = ()
    ) -> None:
        self.cluster = cluster
        self.id = member_id
        self.entries = list(entries)
        self.fate: Callable[[], Fate] = lambda: Fate.SUCCEEDS
        self.replica: Callable[[], ExternalLog | None] = lambda: None
        """Returns a log that answers the next read instead of the real one."""
        self.is_paused = False
        self.role, self.leader = Role.FOLLOWER, 0
        self.failure: LostEntriesError | None = None
        self.confirmed: set[bytes] = set()
        self.inbox: deque[Message] = deque()
        self._steps: deque[Callable[[], None]] = deque()
        self._loaded: list[Entry] = []
        self._encoder = MessageEncoder()
        term = self.entries[-1].term if self.entries else 0
        self.consensus = cluster.service.make_consensus(
            ConsensusStart(
                id=member_id,
                hard_state=HardState(term, 0, len(self.entries)),
                conf_state=ConfState((1, 2, 3)),
                applied=len(self.entries),
                log=cast(LogReader, None),
                random=Random(cluster.random.getrandbits(64)),
                election_ticks=ELECTION_TICKS,
                external_log=self,
            )
        )

    @property
    def is_running(self) -> bool:
        return not self.is_paused and self.failure is None

    def has(self, data: bytes) -> bool:
        return any(entry.data == data for entry in self.entries)

    # ----- LogAccess

    def call(
        self, work: Callable[[ExternalLog], T], done: Callable[[T | Exception], None]
    ) -> None:
        def run() -> None:
            result: T | Exception
            try:
                result = work(cast(ExternalLog, _UnreliableLog(self)))
            except Unavailable as exc:
                result = exc
            # The reply is a step of its own, so that it can be stale when it arrives.
            self._steps.append(partial(done, result))

        self._steps.append(run)

    def save_snapshot(self) -> None:
        if self.entries:
            self.cluster.log.save_snapshot(to_snapshot(self.entries))

    def load_snapshot(self) -> None:
        data = b"".join(self.cluster.log.load_snapshot())
        self._loaded = msgspec.msgpack.decode(data, type=list[Entry])
        last = self._loaded[-1]
        snapshot = Snapshot(SnapshotMeta(last.index, last.term, ConfState((1, 2, 3))))
        self.inbox.appendleft(Message(MessageType.SNAP, self.id, snapshot=snapshot))

    # ----- the shell

    def propose(self, data: bytes) -> None:
        with suppress(ProposalDropped):
            if position := self.consensus.propose([data]):
                self.cluster.promised[position] = data

    def read(self, context: bytes) -> None:
        with suppress(ProposalDropped):
            self.cluster.reads[context] = len(self.cluster.history)
            self.consensus.read_index(context)

    def step(self) -> bool:
        """Handle one message, call or reply; return False if there was none."""
        has_work = bool(self.inbox or self._steps) or self.consensus.has_ready()
        if not self.is_running or not has_work:
            return False
        try:
            if self.inbox and not (self._steps and self.cluster.random.random() < 0.5):
                with suppress(ProposalDropped):
                    self.consensus.step(self.inbox.popleft())
            elif self._steps:
                self._steps.popleft()()
            while self.consensus.has_ready():
                self._handle(self.consensus.ready())
        except LostEntriesError as exc:
            self.failure = exc
        return True

    def _handle(self, ready: Ready) -> None:
        cluster = self.cluster
        if cluster.transcript is not None:
            cluster.transcript.append(ready)
        if ready.role is not None:
            self.role, self.leader = ready.role, ready.leader or 0
        if ready.persist is not None:
            if ready.persist.snapshot is not None:
                self.entries = self._loaded[: ready.persist.snapshot.meta.index]
            self.consensus.persisted(ready.persist.sequence)
        for message in (*ready.messages, *ready.messages_after_persist):
            received = transmit(self._encoder, self.id, message)
            if cluster.random.random() >= cluster.message_loss:
                cluster.deliver(received)
        for state in ready.read_states:
            self.confirmed.add(state.context)
            if state.index < (needed := cluster.reads[state.context]):
                raise ClauseError(f"read index {state.index}", f"{needed}", "C-26")
        for entry in ready.committed:
            self.entries.append(entry)
            cluster.check_commit(self, entry)
        for entry in ready.committed:
            if entry.type is not EntryType.NORMAL:
                self.consensus.apply_conf_change(decode_conf_change(entry))
        if ready.committed:
            self.consensus.applied(len(self.entries))


class ExternalCluster:
    """Three members on a new store. Every commit is checked as it happens."""

    def __init__(self, service: Service, log: ExternalLog | None = None) -> None:
        """With ``log``, use that existing store."""
        self.service = service
        self.random = Random(service.seed)
        self.log = log or service.created()
        self.transcript: list[Ready] | None = None
        """Collects all output, if it is set."""
        self.bystanders: list[ExternalCluster] = []
        """Other clusters, whose members get this one's messages too."""
        self.message_loss = 0.0
        self.history: list[Entry] = []
        self.promised: dict[tuple[int, int], bytes] = {}
        """Proposals by the (term, index) that ``propose`` returned."""
        self.reads: dict[bytes, int] = {}
        """The commit index when each read began."""
        self.late_writes: list[Callable[[], object]] = []
        self.members = {number: ExternalMember(self, number) for number in (1, 2, 3)}

    def deliver(self, message: Message) -> None:
        for cluster in (self, *self.bystanders):
            if message.to in cluster.members:
                cluster.members[message.to].inbox.append(message)

    def copy_log(self) -> ExternalLog:
        """Return a new store with the same entries, term and leader."""
        copy, after = self.service.another().created(), 0
        source = cast(LogHead, self.log.head())
        while batches := self.log.read(after, 1 << 20)[1]:
            for batch in batches:
                head = cast(LogHead, copy.head())
                if head.term < batch.term:
                    assert copy.claim(head, batch.term, source.leader)
                assert copy.append(batch.term, after, batch) is not None
                assert copy.append(batch.term, batch.last_index, None) is not None
                after = batch.last_index
        return copy

    def check_commit(self, member: ExternalMember, entry: Entry) -> None:
        """Raise ClauseError unless the entry extends the one history."""
        history, found = self.history, f"member {member.id} committed {entry}"
        if entry.index != len(member.entries):
            raise ClauseError(found, f"index {len(member.entries)}", "C-25")
        if entry.index <= len(history):
            if entry != history[entry.index - 1]:
                raise ClauseError(found, f"{history[entry.index - 1]}", "C-25")
            return
        is_proposal = entry.data and entry.type is EntryType.NORMAL
        if is_proposal and any(entry.data == other.data for other in history):
            raise ClauseError(f"{found} a second time", clause="C-25")
        if entry.data != self.promised.get((entry.term, entry.index), entry.data):
            raise ClauseError(found, "the proposal with that position", "C-06")
        if entry.data and (not history or history[-1].term != entry.term):
            raise ClauseError(found, "an empty first entry in the term", "C-11")
        history.append(entry)

    def restart(self, member_id: int, keep: int) -> ExternalMember:
        """Restart a member with only its first ``keep`` entries."""
        entries = self.members[member_id].entries[:keep]
        self.members[member_id] = ExternalMember(self, member_id, entries)
        return self.members[member_id]

    def settle(self) -> None:
        """Run until nothing happens without a tick."""
        for _ in range(10_000):
            if not sum(member.step() for member in self.members.values()):
                return
        raise ClauseError("the members keep calling the log without a tick", "", "C-10")

    def tick(self, count: int = 1) -> None:
        for _ in range(count):
            for member in self.members.values():
                if member.is_running:
                    member.consensus.tick()
            self.settle()

    def wait_for(self, condition: Callable[[], object], goal: str) -> None:
        for _ in range(TICKS_MAX):
            if condition():
                return
            self.tick()
        raise ClauseError(f"no {goal} after {TICKS_MAX} ticks")

    def elect(self) -> ExternalMember:
        """Wait until all running members follow one running leader, and return it."""

        def find() -> ExternalMember | None:
            running = [m for m in self.members.values() if m.is_running]
            leaders = [m for m in running if m.role is Role.LEADER]
            is_agreed = {m.leader for m in running} == {m.id for m in leaders}
            return leaders[0] if is_agreed and len(leaders) == 1 else None

        self.wait_for(find, "leader")
        return cast(ExternalMember, find())

    def commit(self, data: bytes) -> None:
        """Propose on the leader, and wait until all running members have the entry."""
        self.elect().propose(data)
        members = self.members.values()
        self.wait_for(
            lambda: all(m.has(data) for m in members if m.is_running), "commit"
        )


def to_snapshot(entries: list[Entry]) -> LogSnapshot:
    last = entries[-1]
    return LogSnapshot(last.index, last.term, [msgspec.msgpack.encode(entries)])
