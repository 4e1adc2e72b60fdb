"""Runs clusters with random network faults, crashes and membership changes.

In each step, ``ModelCluster`` checks election safety, leader completeness, state machine
safety, durability of applied entries and votes, and linearizable reads.
``REVSTORE_RAFT_SEEDS=a-b`` selects other seeds."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from random import Random

import pytest

from revstore.errors import UsageError
from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ProposalDropped,
)
from revstore_conformance.consensus.cluster import ModelCluster, ModelMember
from revstore_raft.config import RaftOptions
from tests.plugins.raft.support import ADD, PLUGIN, REMOVE

STEPS = 2500
MEMBERS_MAX = 6


REGRESSION_SEEDS = (1653,)
"""Seeds that have found bugs."""


def seeds() -> Sequence[int]:
    seed_range = os.environ.get("REVSTORE_RAFT_SEEDS")
    if seed_range is None:
        return [*range(20), *REGRESSION_SEEDS]
    first, _, last = seed_range.partition("-")
    return range(int(first), int(last or first) + 1)


def random_options(random: Random) -> RaftOptions:
    """Return options that exercise rare paths, such as full windows."""
    use_small_limits = random.random() < 0.5
    lease_reads = random.random() < 0.3
    return RaftOptions(
        pre_vote=random.random() < 0.7,
        check_quorum=lease_reads or random.random() < 0.7,
        lease_reads=lease_reads,
        step_down_on_removal=random.random() < 0.5,
        message_bytes_max=100 if use_small_limits else 1 << 20,
        inflight_messages_max=random.choice((1, 2, 16)),
        inflight_bytes_max=300 if use_small_limits else 1 << 26,
        uncommitted_bytes_max=500 if use_small_limits else 1 << 28,
        committed_bytes_max=200 if use_small_limits else 1 << 24,
    )


class RandomRun:
    """A cluster with random faults and requests."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        random = self.random
        self.tick_probability, election_ticks = random.choice(
            ((0.02, 3), (0.03, 5), (0.1, 10))
        )
        """Probability of a clock tick in each step."""
        self.cluster = ModelCluster(
            PLUGIN,
            random.choice((3, 3, 5)),
            seed,
            random_options(random),
            election_ticks=election_ticks,
        )
        self.loss_probability = random.choice((0.0, 0.02, 0.1))
        self.sync_probability = random.choice((0.05, 0.3))
        self.heal_probability = random.choice((0.08, 0.3))
        self.number = 0
        self.counts: Counter[str] = Counter()

    def up(self) -> list[ModelMember]:
        return [m for m in self.cluster.members.values() if m.up]

    def step(self) -> None:
        """Perform a random action and process the resulting work."""
        random, cluster = self.random, self.cluster
        member = random.choice(self.up())
        if random.random() < self.tick_probability:
            # All clocks run at the same rate, as required by lease reads.
            for running in self.up():
                running.machine.tick()
            return
        action = random.random()
        if action < 0.55:
            self.deliver()
        elif action < 0.76:
            member.sync()
        elif action < 0.86:
            self.propose(member)
        elif action < 0.92:
            self.read(member)
        elif action < 0.96:
            self.inject_fault(member)
        else:
            member.flush()
            if random.random() < 0.5:
                member.compact()
        for running in self.up():
            if random.random() < 0.9:
                running.work()
            if random.random() < self.sync_probability:
                running.sync()
        cluster.collect()

    def deliver(self) -> None:
        wire, random = self.cluster.wire, self.random
        for _ in range(min(len(wire), random.randrange(1, 8))):
            position = random.randrange(min(len(wire), 12))
            message = wire[position]
            if random.random() > 0.05:
                wire.pop(position)
            if random.random() >= self.loss_probability:
                self.cluster.deliver(message)

    def read(self, member: ModelMember) -> None:
        self.number += 1
        index = member.machine.read_index_now()
        if index is not None:
            committed = self.cluster.history.committed
            assert index >= committed, f"{member.id} read {index}, not {committed}"
            self.counts["reads served immediately"] += 1
        elif member.request_read(b"r%d" % self.number):
            self.counts["reads requested"] += 1

    def propose(self, member: ModelMember) -> None:
        self.number += 1
        size = self.random.choice((0, 3, 60))
        data = [b"%d " % self.number + bytes(size)] * self.random.randrange(1, 5)
        try:
            if member.machine.propose(data) is not None:
                self.counts["proposals"] += 1
        except ProposalDropped:
            self.counts["proposals dropped"] += 1

    def inject_fault(self, member: ModelMember) -> None:
        """Crash a member, cut links, transfer leadership or change the membership."""
        random, cluster = self.random, self.cluster
        if random.random() < self.heal_probability:
            cluster.heal()
        kind = random.randrange(6)
        if kind == 0:
            member.crash()
            self.counts["crashes"] += 1
            member.start()
        elif kind == 1:
            members = sorted(cluster.members)
            group = random.sample(members, random.randrange(1, len(members)))
            cluster.split(set(group))
            self.counts["partitions"] += 1
        elif kind == 2:
            target = random.choice(list(cluster.members))
            with suppress(UsageError):
                member.machine.transfer_leader(target)
                self.counts["transfers"] += 1
        elif kind == 3:
            member.machine.report_unreachable(random.choice(list(cluster.members)))
            member.machine.report_snapshot(random.choice(list(cluster.members)), False)
        elif cluster.propose_change(self.change()):
            self.counts["changes"] += 1

    def change(self) -> ConfChange:
        random = self.random
        transition = random.choice(list(ConfChangeTransition))
        if random.random() < 0.3:
            return ConfChange()
        steps = []
        for _ in range(random.choice((1, 1, 2, 5))):
            id = random.randrange(1, MEMBERS_MAX + 1)
            kind = random.choice((ADD, ADD, ConfChangeType.ADD_LEARNER_NODE, REMOVE))
            if kind is not REMOVE and id not in self.cluster.members:
                self.cluster.add(id)
            steps.append(ConfChangeSingle(kind, id))
        return ConfChange(tuple(steps), transition)

    def check_recovery(self) -> None:
        """Heal the network and check that all members agree on a new entry."""
        cluster = self.cluster
        cluster.heal()
        for round in range(400):
            for member in self.up():
                member.machine.tick()
            cluster.settle()
            leader = cluster.leader()
            if leader is None or round < 60:
                continue
            conf = leader.state.conf_state
            if leader.id not in (*conf.voters, *conf.voters_outgoing):
                # Stop a leader that was removed, and restart one that was demoted.
                leader.crash()
                if leader.id in conf.learners:
                    leader.start()
                continue
            state = leader.machine.status()
            for row in state.progress:
                if row.state == "snapshot":
                    # All messages are delivered, so this snapshot was lost.
                    leader.machine.report_snapshot(row.id, False)
            if state.transferring_to:
                continue
            try:
                position = leader.machine.propose([b"final"])
            except ProposalDropped:
                continue
            cluster.settle()
            assert position is not None
            expected = [*conf.voters, *conf.learners]
            if all(cluster.members[id].state.index >= position[1] for id in expected):
                return
        raise AssertionError(f"no progress: {[m.machine.status() for m in self.up()]}")


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds())
def test_random_faults(seed: int) -> None:
    """Members stay consistent under faults and recover afterwards."""
    command = f"REVSTORE_RAFT_SEEDS={seed} pytest {__file__}"
    run = RandomRun(seed)
    try:
        for number in range(STEPS):
            run.step()
            if number % 50 == 0:
                run.cluster.check_logs()
        run.check_recovery()
        run.cluster.check_logs()
    except Exception as exc:
        raise AssertionError(f"seed {seed}, replay with: {command}\n{exc!r}") from exc
    history = run.cluster.history
    assert history.committed > 3, f"seed {seed}: {run.counts}"
