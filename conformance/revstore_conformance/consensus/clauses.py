"""Consensus checks. See ``ConsensusHarness.perform`` for their arguments."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import pytest

from revstore.errors import InvariantViolation
from revstore.hookspecs import ConsensusPlugin
from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeType,
    Message,
    MessageType,
    ProposalDropped,
    Ready,
    Role,
)
from revstore_conformance.consensus.cluster import ModelCluster, ModelMember
from revstore_conformance.harness import Check

TICKS_MAX = 200
"""Upper bound on any wait in a check."""


def needs(*capabilities: str) -> Callable[[Check], Check]:
    """Mark a check that applies only to plugins with all of these capabilities."""

    def mark(check: Check) -> Check:
        vars(check)["capabilities"] = capabilities
        return check

    return mark


def vote_request(sender: int) -> Message:
    """Ask member 3 for its vote in term 7, with a log that is clearly up to date."""
    return Message(MessageType.VOTE, 3, sender, term=7, log_term=6, index=1 << 20)


def conf_change(kind: ConfChangeType, id: int) -> ConfChange:
    return ConfChange((ConfChangeSingle(kind, id),))


def is_grant(message: Message) -> bool:
    return message.type is MessageType.VOTE_RESP and not message.reject


def drain(member: ModelMember) -> list[Ready]:
    """Process all pending output without syncing anything."""
    return list(iter(member.work, None))


def check_c01_votes_once(cluster: ModelCluster) -> None:
    """C-01: a member votes for only one candidate per term."""
    member = cluster.members[3]
    member.step(vote_request(sender=1))
    member.step(vote_request(sender=2))
    member.settle()
    assert [message.to for message in member.outbox if is_grant(message)] == [1]


def check_c01_vote_is_remembered(cluster: ModelCluster) -> None:
    """C-01: once sent, a vote is remembered across a crash."""
    member = cluster.members[3]
    member.step(vote_request(sender=1))
    member.settle()
    assert any(is_grant(message) for message in member.outbox)
    member.crash()
    member.start()
    member.step(vote_request(sender=2))
    member.settle()
    assert not any(is_grant(message) for message in member.outbox)


def check_c01_vote_waits_for_disk(cluster: ModelCluster) -> None:
    """C-01: a vote is sent only after its batch is durable."""
    member = cluster.members[3]
    member.step(vote_request(sender=1))
    output = drain(member)
    assert not any(is_grant(message) for message in member.outbox)
    (ready,) = [r for r in output if any(map(is_grant, r.messages_after_persist))]
    persist = ready.persist
    assert persist is not None
    assert persist.hard_state is not None
    assert (persist.hard_state.term, persist.hard_state.vote) == (7, 1)
    assert persist.must_sync


def check_c01_own_vote_waits_for_disk(cluster: ModelCluster) -> None:
    """C-01: a candidate requests votes only after its own vote is durable."""
    cluster = ModelCluster(
        cluster.plugin, 1
    )  # Start with one member and grow to three.
    for id in (2, 3):
        cluster.add(id)
    cluster.elect(1)
    for id in (2, 3):
        assert cluster.propose_change(conf_change(ConfChangeType.ADD_NODE, id))
        cluster.settle()
    member = cluster.members[2]
    for other in (1, 3):
        cluster.members[other].crash()
    for _ in range(TICKS_MAX):
        member.machine.tick()
        for ready in drain(member):
            assert all(m.type is not MessageType.VOTE for m in ready.messages)
        member.sync()
        cluster.collect()
        # Grant the pre-vote, so that the member requests votes.
        for message in cluster.wire:
            if message.type is MessageType.PRE_VOTE:
                grant = Message(MessageType.PRE_VOTE_RESP, 2, message.to, message.term)
                member.step(grant)
        if any(message.type is MessageType.VOTE for message in cluster.wire):
            assert member.disk.durable.hard_state.vote == 2
            return
        cluster.wire.clear()
    raise AssertionError(f"no campaign within {TICKS_MAX} ticks")


def check_c02_acknowledged_entries_are_durable(cluster: ModelCluster) -> None:
    """C-02: a follower acknowledges entries only after they are durable."""
    cluster.elect(1)
    leader, follower = cluster.members[1], cluster.members[2]
    for number in range(5):
        leader.machine.propose([b"%d" % number])
        leader.settle()
        cluster.collect()
        for message in [m for m in cluster.wire if m.to == 2]:
            cluster.deliver(message)
        cluster.wire.clear()
        drain(follower)
        assert acked_index(follower) <= follower.disk.durable.last_index()
    durable_index = follower.disk.durable.last_index()
    assert durable_index < follower.disk.live.last_index()
    while follower.sync() or follower.work() is not None:
        assert acked_index(follower) <= follower.disk.durable.last_index()
    assert acked_index(follower) == follower.disk.live.last_index()


def acked_index(member: ModelMember) -> int:
    acks = (m for m in member.outbox if m.type is MessageType.APP_RESP and not m.reject)
    return max((ack.index for ack in acks), default=0)


def check_c03_batches_do_not_wait_for_disk(solo: ModelMember) -> None:
    """C-03: batches are numbered, and returned before earlier ones are durable."""
    machine = solo.machine
    sequences: list[int] = []
    for number in range(3):
        machine.propose([b"%d" % number])
        persist = machine.ready().persist
        assert persist is not None
        solo.disk.write(persist)
        sequences.append(persist.sequence)
    assert sequences == list(range(sequences[0], sequences[0] + 3))
    machine.persisted(sequences[1])
    with pytest.raises(InvariantViolation):
        machine.persisted(sequences[0])
    with pytest.raises(InvariantViolation):
        machine.persisted(sequences[2] + 1)
    machine.persisted(sequences[2])


def check_c03_hard_state_never_regresses(solo: ModelMember) -> None:
    """C-03: the stored commit index does not fall back to ``applied`` in a restart.

    Usual cause: the commit index starts from ``applied`` instead of the hard state.
    """
    for _ in range(3):
        for _ in range(2):
            solo.machine.propose([b"a"])
            solo.settle()
        stored = solo.disk.durable.hard_state
        solo.crash()
        solo.start()
        solo.machine.campaign()
        solo.settle()
        assert solo.disk.durable.hard_state.commit >= stored.commit


def check_c04_committed_entries_are_durable(solo: ModelMember) -> None:
    """C-04: a single member commits entries once, in order, when they are durable."""
    previous_index = solo.state.index
    for number in range(3):
        solo.machine.propose([b"%d" % number, b"more"])
        assert all(not ready.committed for ready in drain(solo))
    for count in range(3):
        solo.sync()
        committed = [e for ready in drain(solo) for e in ready.committed]
        first = previous_index + 1 + 2 * count
        assert [entry.index for entry in committed] == [first, first + 1]
    assert drain(solo) == []


def check_c04_commit_requires_a_quorum(cluster: ModelCluster) -> None:
    """C-04: a leader does not commit an entry that is only on its own disk."""
    leader = cluster.elect(1)
    previous_index = leader.state.index
    cluster.isolate(1)
    leader.machine.propose([b"lonely"])
    cluster.settle()
    assert leader.state.index == previous_index
    assert leader.disk.durable.last_index() == previous_index + 1


def check_c04_replayed_after_restart(plugin: ConsensusPlugin) -> None:
    """C-04: entries after ``applied`` are committed again after a restart."""
    cluster = ModelCluster(plugin, 1)
    member = cluster.elect(1)
    member.flush()
    flushed = member.state
    member.machine.propose([b"a", b"b"])
    member.settle()
    newest = member.state
    member.crash()
    member.start()
    assert member.state == flushed
    cluster.elect(1)
    assert cluster.history.states[newest.index] == newest
    assert member.state.index > newest.index


def check_c05_reads_wait_for_first_commit(solo: ModelMember) -> None:
    """C-05: a new leader confirms no reads until an entry from its term commits."""
    solo.machine.propose([b"a"])
    solo.settle()
    solo.crash()
    solo.start()
    for _ in range(TICKS_MAX):
        if solo.machine.status().role is Role.LEADER:
            break
        solo.machine.tick()
        drain(solo)
        if solo.machine.status().role is not Role.LEADER:
            solo.sync()
    assert solo.request_read(b"early")
    # The new term's empty entry is not durable yet.
    assert all(not ready.read_states for ready in drain(solo))
    assert solo.machine.read_index_now() is None
    solo.settle()
    assert solo.reads_served == 1


def check_c05_deposed_leader_confirms_no_reads(cluster: ModelCluster) -> None:
    """C-05: a leader without a quorum never confirms reads, and drops them."""
    deposed = cluster.elect(1)
    cluster.isolate(1)
    assert deposed.request_read(b"stale")
    cluster.run(TICKS_MAX)
    leader = cluster.leader()
    assert leader is not None
    assert leader.id != 1
    leader.machine.propose([b"newer"])
    cluster.settle()
    assert deposed.reads_served == 0
    cluster.heal()
    cluster.run(TICKS_MAX)
    assert deposed.reads_served == 0
    assert deposed.reads_dropped == 1


def check_c05_follower_reads(cluster: ModelCluster) -> None:
    """C-05: a follower gets a read index that includes all committed entries."""
    leader = cluster.elect(1)
    leader.machine.propose([b"a"])
    cluster.settle()
    assert cluster.members[2].request_read(b"same context")
    assert leader.request_read(b"same context")
    cluster.settle()
    assert cluster.members[2].reads_served == leader.reads_served == 1


def check_c06_returns_term_and_index(solo: ModelMember) -> None:
    """C-06: proposals are committed at the term and index that ``propose`` returned."""
    proposed: dict[tuple[int, int], bytes] = {}
    for number in range(3):
        position = solo.machine.propose([b"%d" % number, b"more"])
        assert position is not None
        proposed[position] = b"%d" % number
    committed: dict[tuple[int, int], bytes] = {}
    while (ready := solo.work()) is not None or solo.sync():
        if ready is not None:
            committed |= {(e.term, e.index): e.data for e in ready.committed}
    assert proposed.items() <= committed.items()


def check_c06_followers_forward_proposals(cluster: ModelCluster) -> None:
    """C-06: a follower returns None and forwards the proposal to its leader."""
    leader = cluster.elect(1)
    previous_index = leader.state.index
    assert cluster.members[2].machine.propose([b"a", b"b"]) is None
    cluster.settle()
    assert leader.state.index == previous_index + 2


def check_c07_dropped_proposal_has_no_effect(cluster: ModelCluster) -> None:
    """C-07: without a leader a proposal is dropped and has no effect."""
    member = cluster.members[2]
    status = member.machine.status()
    with pytest.raises(ProposalDropped):
        member.machine.propose([b"a"])
    with pytest.raises(ProposalDropped):
        member.machine.read_index(b"r")
    change = conf_change(ConfChangeType.ADD_NODE, 4)
    with pytest.raises(ProposalDropped):
        member.machine.propose_conf_change(change)
    assert member.machine.status() == status
    assert not member.machine.has_ready()


def check_c07_one_change_at_a_time(cluster: ModelCluster) -> None:
    """C-07: a second membership change is dropped until the first one is applied."""
    leader = cluster.elect(1)
    first = conf_change(ConfChangeType.ADD_NODE, 4)
    second = conf_change(ConfChangeType.ADD_NODE, 5)
    position = leader.machine.propose_conf_change(first)
    assert position is not None
    with pytest.raises(ProposalDropped):
        leader.machine.propose_conf_change(second)
    cluster.settle()
    assert set(leader.machine.status().conf_state.voters) == {1, 2, 3, 4}
    leader.machine.propose_conf_change(second)
    cluster.settle()
    assert set(leader.machine.status().conf_state.voters) == {1, 2, 3, 4, 5}


def check_c08_same_inputs_same_outputs(plugin: ConsensusPlugin) -> None:
    """C-08: the same inputs produce the same outputs."""
    first = transcript(plugin)
    # Two nondeterministic runs match by chance about one time in twenty.
    for _ in range(5):
        assert transcript(plugin) == first


def transcript(plugin: ConsensusPlugin) -> list[Ready]:
    """Run a cluster for a while and return everything its members output."""
    cluster = ModelCluster(plugin, 3 if plugin.capabilities.multi_member else 1, seed=8)
    output: list[Ready] = []
    for number in range(60):
        for member in cluster.members.values():
            member.machine.tick()
        leader = cluster.leader()
        if leader is not None and number % 3 == 0:
            with suppress(ProposalDropped):
                leader.machine.propose([b"%d" % number])
        for member in cluster.members.values():
            output += drain(member)
            member.sync()
            output += drain(member)
        cluster.deliver_all()
    assert any(ready.committed for ready in output)
    return output


def check_c09_applied_index_is_validated(solo: ModelMember) -> None:
    """C-09: ``applied`` rejects an index that decreases or was not committed."""
    applied = solo.state.index
    assert solo.machine.status().applied == applied
    with pytest.raises(InvariantViolation):
        solo.machine.applied(applied - 1)
    with pytest.raises(InvariantViolation):
        solo.machine.applied(applied + 1)
    solo.machine.applied(applied)
