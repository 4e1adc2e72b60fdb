"""Consensus checks for membership changes, learners and catching up."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from revstore.errors import UsageError
from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    Role,
)
from revstore_conformance.consensus.clauses import needs
from revstore_conformance.consensus.cluster import (
    TICKS_MAX,
    ModelCluster,
    ModelMember,
    conf_change,
)
from revstore_conformance.consensus.leadership import progress
from revstore_member.state.apply.cluster import NO_CHANGE, decode_conf_change


def check_c15_voters_are_added_and_removed(cluster: ModelCluster) -> None:
    """C-15: after each change, the new voters and only they form the quorum."""
    leader = cluster.elect(1)
    cluster.add(4)
    _change(cluster, conf_change(ConfChangeType.ADD_NODE, 4))
    assert _voters(cluster.members[4]) == _voters(leader) == {1, 2, 3, 4}
    assert not _commits(cluster, leader, {1, 2})
    assert _commits(cluster, leader, {1, 2, 4})
    _change(cluster, conf_change(ConfChangeType.REMOVE_NODE, 2))
    assert _voters(leader) == {1, 3, 4}
    assert not _commits(cluster, leader, {1, 2})
    assert _commits(cluster, leader, {1, 4})
    _change(cluster, conf_change(ConfChangeType.REMOVE_NODE, 1))
    term = leader.machine.status().term
    for id in (1, 2):
        cluster.members[id].crash()
    assert _voters(cluster.wait_for_leader(TICKS_MAX, above_term=term)) == {3, 4}


def check_c15_changes_reach_the_shell_intact(cluster: ModelCluster) -> None:
    """C-15: a committed change keeps its context, and the shell can cancel it."""
    leader = cluster.elect(1)
    steps = (ConfChangeSingle(ConfChangeType.UPDATE_NODE, 2),)
    change = ConfChange(steps, context=b'{"id":2,"peerURLs":["http://m2:2380"]}')
    _change(cluster, change)
    assert decode_conf_change(leader.applied[-1][1]) == change
    members = leader.machine.status().conf_state
    assert set(members.voters) == {1, 2, 3}
    assert leader.machine.apply_conf_change(NO_CHANGE) == members


def check_c15_lagging_member_gets_a_snapshot(cluster: ModelCluster) -> None:
    """C-15: a member that needs purged entries catches up through a snapshot."""
    leader, lagging = cluster.elect(1), cluster.members[3]
    lagging.crash()
    leader.machine.propose([b"a", b"b"])
    cluster.run_until_applied(leader)
    leader.flush()
    leader.compact()
    lagging.start()
    cluster.snapshots_to_lose = 1
    cluster.run(3 * cluster.election_ticks)
    cluster.wait_for_leader(TICKS_MAX).machine.propose([b"c"])
    cluster.run(2)
    assert lagging.state == leader.state


@needs("learner")
def check_c16_learner_follows_but_does_not_count(cluster: ModelCluster) -> None:
    """C-16: a learner gets every entry, but never counts, leads or campaigns."""
    leader, learner = cluster.elect(1), cluster.add(4)
    _change(cluster, conf_change(ConfChangeType.ADD_LEARNER_NODE, 4))
    assert learner.state == leader.state
    assert learner.state.conf_state.learners == (4,)
    rows = {id: (row.learner, row.match) for id, row in progress(leader).items()}
    assert rows == {id: (id == 4, leader.state.index) for id in (2, 3, 4)}
    assert _commits(cluster, leader, {1, 2})
    assert not _commits(cluster, leader, {1, 4})
    with pytest.raises(UsageError):
        leader.machine.transfer_leader(4)
    cluster.split({1, 4})
    leader.is_late = True  # Ends a lease, which could confirm the read.
    assert leader.request_read(b"confirmed only by the learner")
    cluster.run_until(lambda: leader.reads_served)
    assert leader.reads_served == 0
    cluster.isolate(4)
    for _ in range(5 * cluster.election_ticks):
        cluster.run(1)
        assert learner.machine.status().role == Role.FOLLOWER


@needs("learner")
def check_c16_learner_is_promoted(cluster: ModelCluster) -> None:
    """C-16: a promoted learner counts toward the quorum and can be elected.

    Usual cause: a learner that stays one; or a leader that removes itself, and steps
    down without sending the commit index of that change.
    """
    leader, promoted = cluster.elect(1), cluster.add(4)
    _change(cluster, conf_change(ConfChangeType.ADD_LEARNER_NODE, 4))
    _change(cluster, conf_change(ConfChangeType.ADD_NODE, 4))
    assert promoted.state.conf_state.learners == ()
    assert not progress(leader)[4].learner
    assert not _commits(cluster, leader, {1, 2})
    assert _commits(cluster, leader, {1, 2, 4})
    for id in (2, 3):
        _change(cluster, conf_change(ConfChangeType.REMOVE_NODE, id))
        cluster.members[id].crash()
    _change(cluster, conf_change(ConfChangeType.REMOVE_NODE, 1))
    leader.crash()
    assert cluster.wait_for_leader(TICKS_MAX) is promoted


@needs("joint")
def check_c18_joint_change_needs_both_quorums(cluster: ModelCluster) -> None:
    """C-18: until the joint phase is left, the old and the new voters must agree."""
    leader = cluster.elect(1)
    steps = tuple(ConfChangeSingle(ConfChangeType.ADD_NODE, id) for id in (4, 5))
    steps += tuple(ConfChangeSingle(ConfChangeType.REMOVE_NODE, id) for id in (2, 3))
    for id in (4, 5):
        cluster.add(id)
    _change(cluster, ConfChange(steps, ConfChangeTransition.JOINT_EXPLICIT))
    assert set(leader.state.conf_state.voters_outgoing) == {1, 2, 3}
    assert not _commits(cluster, leader, {1, 2, 3})
    assert not _commits(cluster, leader, {1, 4, 5})
    assert _commits(cluster, leader, {1, 2, 4})
    _change(cluster, ConfChange())
    assert _commits(cluster, leader, {1, 4})
    # With the default transition, the leader leaves the joint phase by itself.
    cluster.add(6)
    removal = ConfChangeSingle(ConfChangeType.REMOVE_NODE, 5)
    _change(
        cluster, ConfChange((ConfChangeSingle(ConfChangeType.ADD_NODE, 6), removal))
    )
    assert (_voters(leader), leader.state.conf_state.voters_outgoing) == ({1, 4, 6}, ())


@needs("learner")
def check_c16_learner_survives_restarts(cluster: ModelCluster) -> None:
    """C-16: a learner is still one after the membership is restored in any way."""
    cluster.elect(1)
    cluster.add(4)
    change = conf_change(ConfChangeType.ADD_LEARNER_NODE, 4)
    for leader in _restorations(cluster, change):
        assert not _commits(cluster, leader, {leader.id, 4})
        assert _commits(cluster, leader, {leader.id, leader.id % 3 + 1})


@needs("joint")
def check_c18_joint_phase_survives_restarts(cluster: ModelCluster) -> None:
    """C-18: both quorums are still needed after the membership is restored in any way.

    Usual cause: only some fields of ``ConfState`` are read at a start or in a snapshot.
    """
    cluster.elect(1)
    steps = tuple(ConfChangeSingle(ConfChangeType.ADD_NODE, id) for id in (4, 5))
    for step in steps:
        cluster.add(step.node_id)
    if cluster.plugin.capabilities.learner:  # Demoted when the joint phase ends.
        steps += (ConfChangeSingle(ConfChangeType.ADD_LEARNER_NODE, 2),)
    change = ConfChange(steps, ConfChangeTransition.JOINT_EXPLICIT)
    for leader in _restorations(cluster, change):
        assert not _commits(cluster, leader, {leader.id, 4, 5})
        assert _commits(cluster, leader, {leader.id, 1, 3, 4})


@needs("rebuild")
def check_c31_member_with_a_new_log_is_refilled(cluster: ModelCluster) -> None:
    """C-31: a member's old acknowledgements stop counting, and it is sent everything."""
    for is_compacted in (False, True):
        cluster = ModelCluster(cluster.plugin, 5, cluster.seed)
        leader = cluster.elect(1)
        committed = leader.state.index
        cluster.split({1, 3})
        leader.machine.propose([b"on two of five members"])
        cluster.run_until_applied(leader)
        if is_compacted:
            leader.flush()
            leader.compact()
        rebuilt = cluster.add(3)
        leader.machine.report_new_log(3)
        assert progress(leader)[3].match == 0
        cluster.heal()
        cluster.split({1, 2})
        cluster.run(3)
        assert leader.state.index == committed, "a lost copy counted toward the quorum"
        cluster.heal()
        cluster.run(3 * cluster.election_ticks)
        assert rebuilt.state == leader.state
        assert rebuilt.state.index > committed


def _restorations(cluster: ModelCluster, change: ConfChange) -> Iterator[ModelMember]:
    """Make a change, and yield the leader after each way of restoring it.

    The ways are a snapshot, a replay of the log, and ``ConsensusStart.conf_state``.
    """
    first, lagging = cluster.members[1], cluster.members[3]
    lagging.crash()
    _change(cluster, change)
    expected = first.state.conf_state
    first.flush()
    first.compact()
    lagging.start()
    cluster.run(3 * cluster.election_ticks)
    for source in ("snapshot", "log", "start"):
        for member in cluster.members.values():
            if source == "start":
                member.flush()
            if source != "snapshot" or member is not lagging:
                member.crash()
                member.start()
        # The callers' groups assume that one of the original voters leads.
        for _ in range(TICKS_MAX):
            if (leader := cluster.leader()) is not None and leader.id <= 3:
                break
            if leader is not None:
                leader.crash()
                leader.start()
            cluster.run(1)
        else:
            raise AssertionError(f"no original voter led within {TICKS_MAX} ticks")
        cluster.run(3)
        for member in cluster.members.values():
            assert member.machine.status().conf_state == expected
        yield leader


def _change(cluster: ModelCluster, change: ConfChange) -> None:
    assert cluster.propose_change(change), f"the leader rejected {change}"
    cluster.run(3)


def _voters(member: ModelMember) -> set[int]:
    return set(member.machine.status().conf_state.voters)


def _commits(cluster: ModelCluster, leader: ModelMember, group: set[int]) -> bool:
    """Return True if the leader commits an entry that only ``group`` receives."""
    previous_index = leader.state.index
    cluster.split(group)
    leader.machine.propose([b"probe"])
    has_committed = cluster.run_until(lambda: leader.state.index > previous_index)
    cluster.heal()
    cluster.run(3)
    return has_committed
