"""Checks of the consensus contract, by clause (C-01 to C-09).

Checks with several members are unsupported by plugins for a single member.
"""

from __future__ import annotations

from collections.abc import Callable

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
from revstore_conformance.consensus.cluster import Cluster, Member

Check = Callable[[ConsensusPlugin], None]

TICKS_MAX = 200
"""Maximum number of ticks that a check waits for an event."""


def needs_members(check: Check) -> Check:
    """Mark a check that needs several members."""
    check.needs_members = True  # type: ignore[attr-defined] # marks the function
    return check


def vote_request(plugin_term: int, sender: int, to: int) -> Message:
    """Return a vote request from a candidate with the most up-to-date log."""
    return Message(
        MessageType.VOTE,
        to=to,
        sender=sender,
        term=plugin_term,
        log_term=plugin_term - 1,
        index=1 << 20,
    )


def is_grant(message: Message) -> bool:
    return message.type is MessageType.VOTE_RESP and not message.reject


def all_output(member: Member) -> list[Ready]:
    """Return all output of a member, without making anything durable."""
    out: list[Ready] = []
    while (ready := member.work()) is not None:
        out.append(ready)
    return out


def lead_alone(plugin: ConsensusPlugin) -> Cluster:
    """Return a cluster with a single member, which has committed an entry as leader."""
    cluster = Cluster(plugin, 1)
    cluster.elect(1)
    return cluster


@needs_members
def check_c01_votes_once(plugin: ConsensusPlugin) -> None:
    """C-01: a member votes for only one candidate per term."""
    cluster = Cluster(plugin, 3)
    member = cluster.members[3]
    member.step(vote_request(7, 1, 3))
    member.step(vote_request(7, 2, 3))
    member.settle()
    assert [message.to for message in member.outbox if is_grant(message)] == [1]


@needs_members
def check_c01_vote_is_remembered(plugin: ConsensusPlugin) -> None:
    """C-01: a vote that was sent is remembered after a crash."""
    cluster = Cluster(plugin, 3)
    member = cluster.members[3]
    member.step(vote_request(7, 1, 3))
    member.settle()
    assert any(is_grant(message) for message in member.outbox)
    member.crash()
    member.start()
    member.step(vote_request(7, 2, 3))
    member.settle()
    assert not any(is_grant(message) for message in member.outbox)


@needs_members
def check_c01_vote_waits_for_disk(plugin: ConsensusPlugin) -> None:
    """C-01: a vote is sent only after its batch is durable."""
    cluster = Cluster(plugin, 3)
    member = cluster.members[3]
    member.step(vote_request(7, 1, 3))
    output = all_output(member)
    assert not any(is_grant(message) for message in member.outbox)
    ready_with_vote = [
        r for r in output if any(map(is_grant, r.messages_after_persist))
    ]
    assert len(ready_with_vote) == 1
    persist = ready_with_vote[0].persist
    assert persist is not None
    assert persist.hard_state is not None
    assert (persist.hard_state.term, persist.hard_state.vote) == (7, 1)
    assert persist.must_sync


@needs_members
def check_c01_own_vote_waits_for_disk(plugin: ConsensusPlugin) -> None:
    """C-01: a candidate requests votes only after its own vote is durable."""
    cluster = Cluster(plugin, 1)
    for id in (2, 3):
        cluster.add(id)
    cluster.elect(1)
    for id in (2, 3):
        change = ConfChange((ConfChangeSingle(ConfChangeType.ADD_NODE, id),))
        assert cluster.propose_change(change)
        cluster.settle()
    member = cluster.members[2]
    for other in (1, 3):
        cluster.members[other].crash()
    for _ in range(TICKS_MAX):
        member.machine.tick()
        for ready in all_output(member):
            assert all(m.type is not MessageType.VOTE for m in ready.messages)
        member.sync()
        cluster.collect()
        # Grant the pre-vote, so that the member requests votes.
        for message in cluster.wire:
            if message.type is MessageType.PRE_VOTE:
                member.step(
                    Message(
                        MessageType.PRE_VOTE_RESP,
                        to=2,
                        sender=message.to,
                        term=message.term,
                    )
                )
        if any(message.type is MessageType.VOTE for message in cluster.wire):
            assert member.disk.durable.hard_state.vote == 2
            return
        cluster.wire.clear()
    raise AssertionError(f"no campaign within {TICKS_MAX} ticks")


@needs_members
def check_c02_acknowledged_is_durable(plugin: ConsensusPlugin) -> None:
    """C-02: a follower acknowledges entries only after they are durable."""
    cluster = Cluster(plugin, 3)
    cluster.elect(1)
    leader, follower = cluster.members[1], cluster.members[2]
    for number in range(5):
        leader.machine.propose([b"%d" % number])
        leader.settle()
        cluster.collect()
        for message in [m for m in cluster.wire if m.to == 2]:
            cluster.deliver(message)
        cluster.wire.clear()
        all_output(follower)
        assert acknowledged(follower) <= follower.disk.durable.last_index()
    durable_index = follower.disk.durable.last_index()
    assert durable_index < follower.disk.seen.last_index()
    while follower.sync() or follower.work() is not None:
        assert acknowledged(follower) <= follower.disk.durable.last_index()
    assert acknowledged(follower) == follower.disk.seen.last_index()


def acknowledged(member: Member) -> int:
    """Return the highest index that a member's messages acknowledge."""
    return max(
        (
            message.index
            for message in member.outbox
            if message.type is MessageType.APP_RESP and not message.reject
        ),
        default=0,
    )


def check_c03_batches_do_not_wait_for_disk(plugin: ConsensusPlugin) -> None:
    """C-03: batches are numbered, and returned before earlier ones are durable."""
    cluster = lead_alone(plugin)
    machine = cluster.members[1].machine
    sequences: list[int] = []
    for number in range(3):
        machine.propose([b"%d" % number])
        persist = machine.ready().persist
        assert persist is not None
        cluster.members[1].disk.write(persist)
        sequences.append(persist.sequence)
    assert sequences == list(range(sequences[0], sequences[0] + 3))
    machine.persisted(sequences[1])
    with pytest.raises(InvariantViolation):
        machine.persisted(sequences[0])
    with pytest.raises(InvariantViolation):
        machine.persisted(sequences[2] + 1)
    machine.persisted(sequences[2])


def check_c04_committed_is_durable(plugin: ConsensusPlugin) -> None:
    """C-04: a single member commits entries once, in order, when they are durable."""
    cluster = lead_alone(plugin)
    member = cluster.members[1]
    previous_index = member.state.index
    for number in range(3):
        member.machine.propose([b"%d" % number, b"more"])
        assert all(not ready.committed for ready in all_output(member))
    for count in range(3):
        member.sync()
        committed = [e for ready in all_output(member) for e in ready.committed]
        first = previous_index + 1 + 2 * count
        assert [entry.index for entry in committed] == [first, first + 1]
    assert all_output(member) == []


@needs_members
def check_c04_committed_is_on_a_quorum(plugin: ConsensusPlugin) -> None:
    """C-04: a leader does not commit an entry that only its own disk has."""
    cluster = Cluster(plugin, 3)
    leader = cluster.elect(1)
    previous_index = leader.state.index
    cluster.isolate(1)
    leader.machine.propose([b"lonely"])
    cluster.settle()
    assert leader.state.index == previous_index
    assert leader.disk.durable.last_index() == previous_index + 1


def check_c04_replayed_after_restart(plugin: ConsensusPlugin) -> None:
    """C-04: entries after ``applied`` are committed again after a restart."""
    cluster = lead_alone(plugin)
    member = cluster.members[1]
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


def check_c05_reads_wait_for_first_commit(plugin: ConsensusPlugin) -> None:
    """C-05: a new leader confirms no read before it has committed in its term."""
    cluster = lead_alone(plugin)
    member = cluster.members[1]
    member.machine.propose([b"a"])
    member.settle()
    member.crash()
    member.start()
    for _ in range(TICKS_MAX):
        if member.machine.status().role is Role.LEADER:
            break
        member.machine.tick()
        all_output(member)
        if member.machine.status().role is not Role.LEADER:
            member.sync()
    assert member.request_read(b"early")
    # The empty entry of the term may be committed, but is not durable.
    assert all(not ready.read_states for ready in all_output(member))
    assert member.machine.read_index_now() is None
    member.settle()
    assert member.reads_served == 1


@needs_members
def check_c05_deposed_leader_confirms_no_reads(plugin: ConsensusPlugin) -> None:
    """C-05: a leader without a quorum never confirms reads, and drops them."""
    cluster = Cluster(plugin, 3)
    deposed = cluster.elect(1)
    cluster.isolate(1)
    assert deposed.request_read(b"stale")
    for _ in range(TICKS_MAX):
        for member in cluster.members.values():
            member.machine.tick()
        cluster.settle()
    leader = cluster.leader()
    assert leader is not None
    assert leader.id != 1
    leader.machine.propose([b"newer"])
    cluster.settle()
    assert deposed.reads_served == 0
    cluster.heal()
    for _ in range(TICKS_MAX):
        for member in cluster.members.values():
            member.machine.tick()
        cluster.settle()
    assert deposed.reads_served == 0
    assert deposed.reads_dropped == 1


@needs_members
def check_c05_followers_read(plugin: ConsensusPlugin) -> None:
    """C-05: a follower gets a read index that includes all committed entries."""
    cluster = Cluster(plugin, 3)
    leader = cluster.elect(1)
    leader.machine.propose([b"a"])
    cluster.settle()
    assert cluster.members[2].request_read(b"same context")
    assert leader.request_read(b"same context")
    cluster.settle()
    assert cluster.members[2].reads_served == leader.reads_served == 1


def check_c06_returns_term_and_index(plugin: ConsensusPlugin) -> None:
    """C-06: proposals are committed at the term and index that ``propose`` returned."""
    cluster = lead_alone(plugin)
    member = cluster.members[1]
    proposed: dict[tuple[int, int], bytes] = {}
    for number in range(3):
        position = member.machine.propose([b"%d" % number, b"more"])
        assert position is not None
        proposed[position] = b"%d" % number
    committed: dict[tuple[int, int], bytes] = {}
    while (ready := member.work()) is not None or member.sync():
        if ready is not None:
            committed |= {(e.term, e.index): e.data for e in ready.committed}
    assert proposed.items() <= committed.items()


@needs_members
def check_c06_followers_forward_proposals(plugin: ConsensusPlugin) -> None:
    """C-06: a follower returns None and forwards the proposal to its leader."""
    cluster = Cluster(plugin, 3)
    leader = cluster.elect(1)
    previous_index = leader.state.index
    assert cluster.members[2].machine.propose([b"a", b"b"]) is None
    cluster.settle()
    assert leader.state.index == previous_index + 2


@needs_members
def check_c07_dropped_proposal_has_no_effect(plugin: ConsensusPlugin) -> None:
    """C-07: without a leader a proposal is dropped and has no effect."""
    cluster = Cluster(plugin, 3)
    member = cluster.members[2]
    status = member.machine.status()
    with pytest.raises(ProposalDropped):
        member.machine.propose([b"a"])
    with pytest.raises(ProposalDropped):
        member.machine.read_index(b"r")
    change = ConfChange((ConfChangeSingle(ConfChangeType.ADD_NODE, 4),))
    with pytest.raises(ProposalDropped):
        member.machine.propose_conf_change(change)
    assert member.machine.status() == status
    assert not member.machine.has_ready()


@needs_members
def check_c07_one_change_at_a_time(plugin: ConsensusPlugin) -> None:
    """C-07: a second membership change is dropped until the first one is applied."""
    cluster = Cluster(plugin, 3)
    leader = cluster.elect(1)
    first = ConfChange((ConfChangeSingle(ConfChangeType.ADD_LEARNER_NODE, 4),))
    second = ConfChange((ConfChangeSingle(ConfChangeType.ADD_LEARNER_NODE, 5),))
    position = leader.machine.propose_conf_change(first)
    assert position is not None
    with pytest.raises(ProposalDropped):
        leader.machine.propose_conf_change(second)
    cluster.settle()
    assert leader.machine.status().conf_state.learners == (4,)
    leader.machine.propose_conf_change(second)
    cluster.settle()
    assert leader.machine.status().conf_state.learners == (4, 5)


def check_c08_same_inputs_same_outputs(plugin: ConsensusPlugin) -> None:
    """C-08: the same inputs cause the same outputs."""
    first = transcript(plugin)
    # Runs with their own randomness are equal by chance about once in 20 times.
    for _ in range(5):
        assert transcript(plugin) == first


def transcript(plugin: ConsensusPlugin) -> list[Ready]:
    """Return all output of the members of a cluster during some ticks."""
    cluster = Cluster(plugin, 3 if plugin.capabilities.multi_member else 1, seed=8)
    output: list[Ready] = []
    for number in range(60):
        for member in cluster.members.values():
            member.machine.tick()
        leader = cluster.leader()
        if leader is not None and number % 3 == 0:
            try:
                leader.machine.propose([b"%d" % number])
            except ProposalDropped:
                pass
        for member in cluster.members.values():
            output += all_output(member)
            member.sync()
            output += all_output(member)
        cluster.collect()
        wire, cluster.wire = cluster.wire, []
        for message in wire:
            cluster.deliver(message)
    assert any(ready.committed for ready in output)
    return output


def check_c09_applied_is_checked(plugin: ConsensusPlugin) -> None:
    """C-09: ``applied`` rejects an index that decreases or was not committed."""
    cluster = lead_alone(plugin)
    member = cluster.members[1]
    applied = member.state.index
    assert member.machine.status().applied == applied
    with pytest.raises(InvariantViolation):
        member.machine.applied(applied - 1)
    with pytest.raises(InvariantViolation):
        member.machine.applied(applied + 1)
    member.machine.applied(applied)


CHECKS: tuple[Check, ...] = (
    check_c01_votes_once,
    check_c01_vote_is_remembered,
    check_c01_vote_waits_for_disk,
    check_c01_own_vote_waits_for_disk,
    check_c02_acknowledged_is_durable,
    check_c03_batches_do_not_wait_for_disk,
    check_c04_committed_is_durable,
    check_c04_committed_is_on_a_quorum,
    check_c04_replayed_after_restart,
    check_c05_reads_wait_for_first_commit,
    check_c05_deposed_leader_confirms_no_reads,
    check_c05_followers_read,
    check_c06_returns_term_and_index,
    check_c06_followers_forward_proposals,
    check_c07_dropped_proposal_has_no_effect,
    check_c07_one_change_at_a_time,
    check_c08_same_inputs_same_outputs,
    check_c09_applied_is_checked,
)
