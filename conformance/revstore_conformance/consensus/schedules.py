"""Consensus checks with generated proposals, random fault schedules and real members."""

from __future__ import annotations

from contextlib import suppress
from random import Random

from revstore.errors import UsageError
from revstore.interfaces.consensus import ProposalDropped
from revstore_conformance.consensus.clauses import TICKS_MAX
from revstore_conformance.consensus.cluster import ModelCluster, ModelMember
from revstore_conformance.harness import PluginUnderTest
from revstore_conformance.magnitudes import ladder

SCHEDULES = 20
STEPS = 300
PROPOSALS_MAX = 30_000


def check_c12_logs_match_under_random_faults(
    cluster: ModelCluster, harness: PluginUnderTest
) -> None:
    """C-12, C-04, C-05, C-06: logs agree despite crashes, partitions and lost messages."""
    for seed in range(harness.seed, harness.seed + harness.scaled(SCHEDULES)):
        schedule = _Schedule(ModelCluster(cluster.plugin, 3 + seed % 2 * 2, seed), seed)
        for _ in range(STEPS):
            schedule.step()
        schedule.finish()


def check_c12_deposed_leaders_entries_are_replaced(cluster: ModelCluster) -> None:
    """C-12: entries that never reached a quorum are replaced, and never applied."""
    for stranded, newer in ((3, 1), (1, 3), (40, 40)):
        old = cluster.wait_for_leader(TICKS_MAX)
        term = old.machine.status().term
        cluster.isolate(old.id)
        old.machine.propose([b"stranded"] * stranded)
        new = cluster.wait_for_leader(TICKS_MAX, above_term=term)
        new.machine.propose([b"newer"] * newer)
        cluster.settle()
        # A leader that is elected later starts by assuming that the logs are equal.
        new.crash()
        new.start()
        cluster.wait_for_leader(TICKS_MAX, above_term=new.machine.status().term)
        cluster.heal()
        cluster.run(3 * cluster.election_ticks)
        cluster.check_logs()
        assert old.state == new.state


def check_c06_batches_of_any_size(solo: ModelMember, harness: PluginUnderTest) -> None:
    """C-06, C-04: every proposal is committed unchanged, and again after a restart."""
    random, proposed = Random(harness.seed), list[bytes]()
    batches = [
        [b"%d" % number for number in range(count)]
        for count in ladder(random, harness.scaled(PROPOSALS_MAX))
    ]
    for batch in batches + [[b"x" * size] for size in ladder(random, 2 << 20)]:
        position = solo.machine.propose(batch)
        assert position == (solo.state.term, solo.state.index + 1)
        proposed += batch
        solo.settle()
    for _ in range(2):
        assert [entry.data for _, entry in solo.applied if entry.data] == proposed
        solo.crash()
        solo.start()
        if solo.machine.status().leader != solo.id:
            solo.machine.campaign()
        solo.settle()


def check_c30_works_in_members(harness: PluginUnderTest) -> None:
    """C-30: members that use this plugin serve clients, and survive a kill."""
    harness.run_in_members()


class _Schedule:
    """Drives a cluster at random. Its members check the safety rules as they run."""

    def __init__(self, cluster: ModelCluster, seed: int) -> None:
        self._cluster = cluster
        self._random = Random(seed)
        self._members = list(cluster.members.values())
        self._proposed: dict[tuple[int, int], bytes] = {}
        self._steps = 0
        cluster.wait_for_leader(TICKS_MAX)

    def step(self) -> None:
        random, cluster = self._random, self._cluster
        self._steps += 1
        actions = (self._tick, self._propose, self._read, self._disturb)
        random.choices(actions, (10, 4, 2, 1))[0](random.choice(self._members))
        for member in self._members:
            member.work()
            if random.random() < 0.7:
                member.sync()
            member.check_immediate_read()
        cluster.collect()
        wire, cluster.wire = cluster.wire, []
        for message in wire:
            chance = random.random()
            if chance < 0.2:  # Delayed, and sometimes also duplicated.
                cluster.wire.append(message)
            if 0.17 < chance < 0.97:
                cluster.deliver(message)
        if self._steps % 10 == 0:
            cluster.check_logs()

    def finish(self) -> None:
        """Heal the network, and check that all members converge."""
        cluster = self._cluster
        cluster.heal()
        cluster.run(4 * cluster.election_ticks)
        cluster.wait_for_leader(TICKS_MAX).machine.propose([b"last"])
        cluster.run(3)
        cluster.check_logs()
        assert {m.state.index for m in self._members} == {cluster.history.committed}
        for position, data in self._proposed.items():
            assert cluster.history.data.get(position, data) == data, position

    def _tick(self, member: ModelMember) -> None:
        for each in self._members:  # Leases assume that clocks run at the same rate.
            each.machine.tick()

    def _propose(self, member: ModelMember) -> None:
        data = b"%d" % self._steps
        with suppress(ProposalDropped):
            position = member.machine.propose([data] * self._random.randint(1, 3))
            if position is not None:
                self._proposed[position] = data

    def _read(self, member: ModelMember) -> None:
        member.request_read(b"%d" % self._steps)

    def _disturb(self, member: ModelMember) -> None:
        cluster = self._cluster
        leader = cluster.leader() or member
        victim = self._random.choice((member, leader))
        match self._random.randrange(6):
            case 0:
                victim.crash()
                victim.start()
            case 1:
                cluster.heal()
                cluster.split({member.id, victim.id})
            case 2:
                cluster.heal()
                cluster.isolate(leader.id)
            case 3:
                victim.flush()
                victim.compact()
            case 4 if cluster.plugin.capabilities.transfer_leader:
                with suppress(UsageError):
                    leader.machine.transfer_leader(member.id)
            case _:
                cluster.heal()
