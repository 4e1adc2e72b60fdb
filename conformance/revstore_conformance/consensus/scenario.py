"""Steers a model cluster into a hazard, without knowing what its messages mean.

A scenario controls links, disks, clocks and crashes. It never asserts that a step had
the intended effect, because another protocol may avoid the hazard in another way. The
verdict comes from the rules in ``history``, and from the recovery that ends each run.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import count, islice
from random import Random
from types import TracebackType
from typing import Self

from revstore.errors import UsageError
from revstore.hookspecs import ConsensusPlugin
from revstore.interfaces.consensus import (
    ConfChangeType,
    Message,
    MessageType,
    ProposalDropped,
    Role,
)
from revstore.interfaces.peers import Lane
from revstore_conformance.checks import STEPS_TITLE
from revstore_conformance.consensus.cluster import (
    ROUNDS_MAX,
    TICKS_MAX,
    ModelCluster,
    ModelMember,
    conf_change,
)
from revstore_conformance.consensus.history import Violation, members_of
from revstore_conformance.consensus.wire import may_be_duplicated
from revstore_conformance.harness import PluginUnderTest
from revstore_member.replica.peers.codec import message_lane

MIB = 1 << 20
BACKLOGS: tuple[Sequence[int], ...] = (
    [0],
    [0] * 20,
    [MIB // 2 + 1] * 5,
    [0] * 1100,
    [4 * MIB + 1] * 3,
)
"""Sizes of entries. Some exceed the usual limits on the count or bytes of a message."""
QUICK_BACKLOGS = 3
INTERRUPTIONS_MAX = 80
CAMPAIGNS_MAX = 4


class Scenario:
    """One run on a new cluster. Members are named by their IDs, which start at 1."""

    def __init__(self, cluster: ModelCluster, steps_max: int | None = None) -> None:
        self.cluster = cluster
        self.members = cluster.members
        self.history = cluster.history
        self.random = Random(cluster.seed)
        self.duplicates = False
        """If set, ``steps`` delivers each message twice."""
        self.steps_taken = 0
        """The number of steps in ``run_partly``."""
        self._steps_max = steps_max
        self._recorded: list[Message] = []
        self._probes: list[bytes] = []
        """The accepted proposals of the current recovery."""
        self._numbers = count(1)

    # ----- running

    def steps(self, ticks: int = 0) -> Iterator[None]:
        """Yield after each delivery and each sync. Batches stay unsynced for long.

        When the cluster is idle, time advances for the members that are not isolated.
        """
        for tick in range(ticks + 1):
            if tick:
                self.cluster.tick(self._connected())
            for _ in range(ROUNDS_MAX):
                if not self._step():
                    break
                yield
            else:
                raise Violation("C-10", f"still busy after {ROUNDS_MAX} steps")

    def run(self, ticks: int = 0) -> None:
        for _ in self.steps(ticks):
            pass

    def run_until(self, condition: Callable[[], object], ticks: int = 0) -> bool:
        """Stop at the first step after which the condition holds, if there is one."""
        return bool(condition()) or any(condition() for _ in self.steps(ticks))

    def run_until_commit(self, ticks: int = 0) -> None:
        """Stop as soon as one member commits a new entry, before the others learn it."""
        committed = self.history.committed
        self.run_until(lambda: self.history.committed > committed, ticks)

    def run_partly(self, ticks: int = 0) -> None:
        """Stop after some number of steps; ``Scenarios.sweep`` tries each number."""
        self.steps_taken = sum(1 for _ in islice(self.steps(ticks), self._steps_max))
        self.note(f"interrupted after {self.steps_taken} steps")

    def _step(self) -> bool:
        cluster = self.cluster
        self.drain()
        if cluster.wire:
            message = cluster.wire.pop(0)
            cluster.deliver(message)
            if self.duplicates and may_be_duplicated(message):
                self.drain()
                cluster.deliver(message)
        elif not any(member.sync() for member in cluster.running()):
            return False
        self.drain()
        return True

    def drain(self) -> None:
        """Handle all output, and put the messages on the links that are open."""
        cluster = self.cluster
        for member in cluster.running():
            member.drain()
            for message in member.outbox:
                if cluster.is_cut(message):
                    cluster.lose(message)
                else:
                    cluster.wire.append(message)
                    self._recorded.append(message)
            member.outbox.clear()

    # ----- the network

    def connect(self, *groups: Sequence[int]) -> None:
        """Open the links within each group, and cut all others with their messages."""
        self.drain()
        cluster = self.cluster
        self.note(f"links only within {', '.join(map(str, groups)) or 'each member'}")
        cluster.cut = {(a, b) for a in self.members for b in self.members}
        cluster.cut -= {(a, b) for group in groups for a in group for b in group}
        for message in filter(cluster.is_cut, cluster.wire):
            cluster.lose(message)
        cluster.wire = [m for m in cluster.wire if not cluster.is_cut(m)]

    def delay(self, is_delayed: Callable[[Message], bool]) -> None:
        """Hold these messages back until ``release``, including those under way."""
        self.drain()
        cluster = self.cluster
        cluster.is_delayed = is_delayed
        cluster.delayed += filter(is_delayed, cluster.wire)
        cluster.wire = [message for message in cluster.wire if not is_delayed(message)]

    def stop_delaying(self) -> None:
        """Let new messages pass those that are held back."""
        self.cluster.is_delayed = None

    def release(self) -> None:
        cluster = self.cluster
        self.note(f"{len(cluster.delayed)} delayed messages are released")
        self.stop_delaying()
        cluster.wire[:0] = cluster.delayed
        cluster.delayed = []

    def sent_so_far(self) -> list[Message]:
        """Return all messages that were put on a link, and may arrive once more."""
        self.drain()
        return list(filter(may_be_duplicated, self._recorded))

    def replay(self, messages: Sequence[Message], to: int) -> None:
        """Deliver late duplicates to one member, whatever links are cut now."""
        self.note(f"member {to} gets old messages again")
        cluster, member = self.cluster, self.members[to]
        cut, cluster.cut = cluster.cut, set()
        is_delayed, cluster.is_delayed = cluster.is_delayed, None
        for message in messages:
            if message.to == to:
                cluster.deliver(message)
                member.settle()
                member.check_immediate_read()
        cluster.cut, cluster.is_delayed = cut, is_delayed

    def _connected(self) -> list[int]:
        cut, ids = self.cluster.cut, self.members
        return [a for a in ids if any(a != b and (a, b) not in cut for b in ids)]

    # ----- members

    def start(self) -> ModelMember:
        """Make member 1 the leader, with its first entry committed everywhere."""
        leader = self.cluster.elect(1)
        self.run(ticks=1)
        return leader

    def prepare_election(self, *group: int) -> None:
        """Connect only a group whose members are ready for a new leader."""
        self.connect()
        self.cluster.expire_timers(group)
        self.connect(group)

    def elect(self, candidate: int, *voters: int) -> bool:
        """Try to elect a member, and stop as soon as it leads. The rest are paused."""
        member = self.members[candidate]
        self.prepare_election(candidate, *voters)
        old_term = member.machine.status().term if member.role is Role.LEADER else 0

        def leads() -> bool:
            is_leader = member.role is Role.LEADER
            return is_leader and member.machine.status().term > old_term

        for _ in range(CAMPAIGNS_MAX):  # The first ones may only reveal a higher term.
            self.note(f"member {candidate} campaigns")
            member.machine.campaign()
            if self.run_until(leads):
                return True
            self.cluster.tick([candidate])
        return False

    def restart(self, *ids: int) -> None:
        self.drain()
        for id in ids:
            self.members[id].crash()
            self.members[id].start()

    def compact(self, *ids: int) -> None:
        for id in ids:
            self.members[id].flush()
            self.members[id].compact()

    # ----- requests

    def propose(self, id: int, sizes: Sequence[int] = (0,)) -> bool:
        """Propose unique entries of at least these sizes, as one batch."""
        data = [(b"%d:" % next(self._numbers)).ljust(size, b".") for size in sizes]
        is_accepted = self.members[id].propose(data)
        self.members[id].drain()
        return is_accepted

    def write(self, id: int, sizes: Sequence[int] = (0,)) -> None:
        """Propose entries, and give them the time to reach the connected members."""
        self.propose(id, sizes)
        self.run(ticks=2)

    def read(self, *ids: int) -> None:
        """Start a read on each of these members, in both ways."""
        for id in ids:
            self.members[id].check_immediate_read()
            self.members[id].request_read(b"read %d" % next(self._numbers))

    def change(self, id: int, kind: ConfChangeType, member: int) -> bool:
        """Propose a membership change; a member that it adds starts without data."""
        if member not in self.members:
            self.cluster.add(member)
            if self.cluster.cut:
                self.cluster.isolate(member)
        with suppress(ProposalDropped, UsageError):
            self.members[id].machine.propose_conf_change(conf_change(kind, member))
            self.note(f"member {id} proposes {kind.name} {member}")
            return True
        return False

    def transfer(self, id: int, target: int) -> None:
        self.members[id].machine.transfer_leader(target)
        self.note(f"member {id} is asked to transfer leadership to {target}")

    def note(self, event: str) -> None:
        self.history.events.append(event)

    # ----- recovery

    def finish(self) -> None:
        """End all faults, and check that every member recovers."""
        self.note("all faults end")
        self.cluster.heal()
        self.release()
        for member in self.members.values():
            member.is_disk_stalled = member.is_apply_stalled = False
            if not member.up:
                member.start()
        self.expect_service()

    def expect_service(self) -> None:
        """Check that the running members catch up, then serve a write and a read."""
        self._wait_for("catch up without a new proposal", self._have_caught_up)
        self._probes.clear()
        for member in self.members.values():
            member.rejection = None
        self._wait_for("commit a proposal", self._probe_write, _describe_rejection)
        self._wait_for("catch up", self._have_caught_up)
        served = {member.id: member.reads_served for member in self.members.values()}

        def have_read() -> bool:
            members = self._current_members()
            self.read(*[m.id for m in members if m.reads_served == served[m.id]])
            self.cluster.settle()
            return all(member.reads_served > served[member.id] for member in members)

        def describe_reads(member: ModelMember) -> str:
            return "" if member.reads_served > served[member.id] else "confirms no read"

        self._wait_for("confirm a read on each member", have_read, describe_reads)
        for member in self._current_members():
            conf_state = member.machine.status().conf_state
            if members_of(conf_state) != members_of(member.state.conf_state):
                text = f"member {member.id} uses {conf_state}, not {member.state}"
                raise Violation("C-15", text)

    def _probe_write(self) -> bool:
        members = self._current_members()
        data = b"probe %d" % next(self._numbers)
        is_accepted = self.random.choice(members).propose([data])
        if is_accepted:
            self._probes.append(data)
        self.cluster.settle()
        return any(self.history.commits_left[probe] == 0 for probe in self._probes)

    def _current_members(self) -> list[ModelMember]:
        voters, outgoing, learners = members_of(self.history.memberships[-1])
        ids = voters | outgoing | learners
        return [member for member in self.cluster.running() if member.id in ids]

    def _have_caught_up(self) -> bool:
        return self.cluster.leader() is not None and all(
            member.state.index == self.history.committed
            for member in self._current_members()
        )

    def _wait_for(
        self,
        goal: str,
        is_reached: Callable[[], bool],
        describe: Callable[[ModelMember], str] = lambda member: "",
    ) -> None:
        """Tick until the goal is reached. Catching up with a backlog extends the limit."""
        self.cluster.settle()
        backlog_end = self.history.committed
        progress, idle_ticks = 0, 0
        while not is_reached():
            indexes = {m.id: m.state.index for m in self._current_members()}
            now = sum(min(index, backlog_end) for index in indexes.values())
            idle_ticks = 0 if now > progress else idle_ticks + 1
            progress = max(progress, now)
            leader = self.cluster.leader()
            is_overdue = idle_ticks > self.cluster.election_ticks
            if is_overdue and leader is not None and leader.id not in indexes:
                self.restart(leader.id)  # A real member stops after its removal.
            if idle_ticks > TICKS_MAX:
                lines = [
                    f"a connected majority does not {goal} within {TICKS_MAX} ticks; "
                    f"leader: {leader and leader.id}, "
                    f"committed: {self.history.committed}",
                    *(f"{m.describe()} {describe(m)}" for m in self._current_members()),
                ]
                raise Violation("C-13", "\n".join(map(str.rstrip, lines)))
            self.cluster.run(1)


class Scenarios:
    """Yields a check's runs, and finishes each. A failure gets the run's last events."""

    def __init__(self, plugin: ConsensusPlugin, harness: PluginUnderTest) -> None:
        self._plugin = plugin
        self._harness = harness
        self._current: Scenario | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if error is not None and self._current is not None:
            cluster = self._current.cluster
            title = f"(the last events of {cluster.size} members, seed {cluster.seed})"
            error.add_note("\n".join([STEPS_TITLE, title, *cluster.history.events]))

    def once(self, size: int, *, starts_from_log: bool = False) -> Iterator[Scenario]:
        yield from self._play(size, self._harness.seed, None, starts_from_log)

    def backlogs(self, size: int) -> Iterator[tuple[Scenario, Sequence[int]]]:
        """Yield a run for each of the ``BACKLOGS``."""
        is_quick = self._harness.subject.quick
        for backlog in BACKLOGS[:QUICK_BACKLOGS] if is_quick else BACKLOGS:
            for scenario in self.once(size):
                yield scenario, backlog

    def sweep(self, size: int) -> Iterator[Scenario]:
        """Yield a run for each point at which ``run_partly`` can stop."""
        seed = self._harness.seed
        yield from self.once(size)
        assert self._current is not None
        points = range(self._current.steps_taken)
        wanted = min(len(points), self._harness.scaled(INTERRUPTIONS_MAX))
        for point in sorted(Random(seed).sample(points, wanted)):
            yield from self._play(size, seed, point, starts_from_log=False)

    def random(self, runs: int, sizes: Sequence[int]) -> Iterator[Scenario]:
        """Yield runs with different seeds, cluster sizes and first logs."""
        for number in range(self._harness.scaled(runs)):
            seed = self._harness.seed * runs + number
            starts_from_log = Random(f"start {seed}").random() < 0.5
            yield from self._play(sizes[seed % len(sizes)], seed, None, starts_from_log)

    def _play(
        self, size: int, seed: int, steps_max: int | None, starts_from_log: bool
    ) -> Iterator[Scenario]:
        cluster = ModelCluster(
            self._plugin, size, seed, starts_from_log=starts_from_log
        )
        self._current = Scenario(cluster, steps_max)
        yield self._current
        self._current.finish()


def is_on_log_lane(message: Message) -> bool:
    """Return True for the lane of large messages, which the others can overtake."""
    return message_lane(message) is Lane.LOG


def is_snapshot(message: Message) -> bool:
    return message.type is MessageType.SNAP


def _describe_rejection(member: ModelMember) -> str:
    return "" if member.rejection is None else f"drops proposals: {member.rejection}"
