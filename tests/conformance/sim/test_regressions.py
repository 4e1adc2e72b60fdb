"""Regression tests for bugs that the simulator found.

The seeds cited here found each bug at the time, but may no longer reproduce it.
"""

from __future__ import annotations

from collections.abc import Iterator
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
)
from revstore.interfaces.peers import REMOVED, Lane
from revstore.proto import membership_pb2, rpc_pb2
from revstore.types import ApplyResult, ConfState
from revstore_member.replica.peers import peering
from revstore_member.replica.peers.peering import CALL, INTRODUCTION, Peering
from revstore_member.state.requests import MemberChange, MemberChangeKind, Tag
from revstore_sim.cluster import SimCluster
from revstore_sim.node import Node
from revstore_sim.peers import SimulatedPeers
from revstore_sim.profile import CALM
from revstore_sim.run import redirect_logs
from revstore_sim.world import World


class StableCluster:
    """Five members with a leader, and no clients or faults."""

    def __init__(self) -> None:
        self.world = World(1, replace(CALM, sizes=(5,)))
        self.run_for = self.world.run_for
        self.cluster = SimCluster(self.world)
        self.cluster.start()
        self.run_for(5.0)

    def leader(self) -> Node:
        leader = self.cluster.leader()
        assert leader is not None
        return leader

    def follower(self) -> Node:
        return next(n for n in self.cluster.running() if not n.replica.is_leader)

    def follower_peers(self) -> SimulatedPeers:
        peers = self.follower().peers
        assert peers is not None
        return peers

    def add_member(self, learner: bool) -> Node:
        urls, leader = ("http://m11:2380",), self.leader().replica
        add = MemberChange(
            kind=MemberChangeKind.ADD, peer_urls=urls, is_learner=learner
        )
        leader.change_members(add, done := Mock())
        self.run_for(0.4)
        done.assert_called_once_with(None)
        id = next(m.ID for m in leader.members() if tuple(m.peerURLs) == urls)
        return self.cluster.join(id, 11)

    def remove_follower(self) -> Node:
        node = self.follower()
        change = MemberChange(kind=MemberChangeKind.REMOVE, member_id=node.member_id)
        self.leader().replica.change_members(change, lambda error: None)
        return node

    def propose(self, change: ConfChange) -> None:
        self.leader().replica.consensus.propose_conf_change(change)
        self.leader().request_pump()

    def shrink(self, transition: ConfChangeTransition) -> tuple[set[int], set[int]]:
        """Remove three voters at once; return those staying and those leaving."""
        staying = {self.leader().member_id, self.follower().member_id}
        leaving = set(self.cluster.by_id) - staying
        steps = [ConfChangeSingle(ConfChangeType.REMOVE_NODE, id) for id in leaving]
        self.propose(ConfChange(tuple(steps), transition))
        return staying, leaving


@pytest.fixture
def sim() -> Iterator[StableCluster]:
    """A cluster whose log output is discarded."""
    with redirect_logs(World(0, CALM)):
        yield StableCluster()


def test_deposed_leader_cannot_revoke_leases(sim: StableCluster) -> None:
    """A paused leader resumed and made its successor revoke a live lease (seed 163)."""
    results: list[ApplyResult | ApiError] = []
    sent = sim.world.counters["messages sent"]
    request = rpc_pb2.LeaseRevokeRequest(ID=7)
    follower = sim.follower()
    follower.replica.proposer.propose_as_leader(
        Tag.LEASE_REVOKE, request, results.append
    )
    follower.replica.pump()
    assert results == [errors.PROPOSAL_DROPPED]
    assert sim.world.counters["messages sent"] == sent


def test_outgoing_voters_keep_voting(sim: StableCluster) -> None:
    """Outgoing voters stopped too early, so joint consensus never ended (seed 11)."""
    staying, leaving = sim.shrink(ConfChangeTransition.JOINT_IMPLICIT)
    sim.run_for(8.0)
    assert sim.leader().conf_state == ConfState(tuple(sorted(staying)))
    assert [sim.cluster.by_id[id].up for id in leaving] == [False] * 3


def test_outgoing_voters_remain_peers(sim: StableCluster) -> None:
    """Links to outgoing voters were closed too early, losing the quorum (seed 14)."""
    staying, leaving = sim.shrink(ConfChangeTransition.JOINT_EXPLICIT)
    sim.run_for(2.0)
    cluster = sim.leader().replica.cluster
    assert {member.ID for member in cluster.members()} == staying
    assert {member.ID for member in cluster.leaving()} == leaving
    # A member that restarts during joint consensus needs these links too.
    sim.leader().crash(power=True)
    sim.run_for(5.0)
    leader = sim.leader()
    sim.propose(ConfChange())
    sim.run_for(1.0)
    assert leader.conf_state == ConfState(tuple(sorted(staying)))
    assert not leader.replica.cluster.leaving()


def test_new_member_can_respond_after_an_early_restart(sim: StableCluster) -> None:
    """A member that restarted with an empty log had no peers (harsh seed 9)."""
    node = sim.add_member(learner=True)
    node.crash(power=False)
    assert node.replica.store.applied_index == 0
    sim.run_for(3.0)
    assert node.serving
    assert node.replica.applied == sim.leader().replica.applied


def test_member_follows_leader_added_while_it_was_down(sim: StableCluster) -> None:
    """The member did not know the leader, so it never caught up (seed 13)."""
    stopped = sim.follower()
    stopped.on_crash = lambda: None
    stopped.crash(power=False)
    added = sim.add_member(learner=False).member_id
    sim.run_for(2.0)
    sim.leader().replica.transfer_leader(added, done := Mock())
    sim.run_for(2.0)
    done.assert_called_once_with(None)
    assert sim.leader().member_id == added
    sim.cluster.restart(stopped)
    sim.run_for(3.0)
    assert sim.leader().member_id == added
    assert stopped.serving
    assert stopped.replica.applied == sim.leader().replica.applied


def test_rejected_member_stops_after_a_delay(sim: StableCluster) -> None:
    """A removed member that stopped immediately broke the old quorum (seed 1)."""
    follower = sim.follower()
    sim.follower_peers().on_rejected(sim.leader().member_id, REMOVED)
    sim.run_for(3.0)
    assert not follower.replica.stopped
    sim.run_for(3.0)
    assert follower.replica.stopped


def test_removed_member_receives_its_removal_from_the_log(sim: StableCluster) -> None:
    """Peers closed their links before they had sent the last entry (seed 1)."""
    follower = sim.remove_follower()
    sim.run_for(0.4)
    assert follower.replica.removed
    assert follower.replica.applied == sim.leader().replica.applied


def test_removed_member_waits_for_peers_to_catch_up(sim: StableCluster) -> None:
    """Peers may need a removed member's commit index (seeds 1, 1383; harsh 169)."""
    follower = sim.remove_follower()
    while not follower.replica.removed:
        sim.run_for(0.001)
    removed = follower.member_id
    others = [n.member_id for n in sim.cluster.nodes if n is not follower]
    routes = [(removed, id) for id in others] + [(id, removed) for id in others]
    restore = sim.cluster.network.cut(routes)
    sim.run_for(20.0)
    assert not follower.replica.stopped
    restore()
    sim.run_for(4.0)
    assert follower.replica.stopped


def test_rejection_waits_for_durable_removal(sim: StableCluster) -> None:
    """A power failure could undo a removal that is not yet durable (harsh seed 169)."""
    follower = sim.remove_follower()
    leader = sim.leader().replica
    while not leader.cluster.is_removed(follower.member_id):
        sim.run_for(0.001)
    gate = Peering(leader)
    assert leader.store.flushes.durable_index < leader.store.applied_index
    assert gate.admit(follower.member_id) == ""
    sim.run_for(1.0)
    assert leader.store.flushes.durable_index == leader.store.applied_index
    assert gate.admit(follower.member_id) == REMOVED


def test_membership_change_survives_a_power_failure(sim: StableCluster) -> None:
    """A member forgot a removal and asked removed members for votes (seed 1)."""
    sim.remove_follower()
    sim.run_for(0.4)
    for node in sim.cluster.running():
        store = node.replica.store
        assert store.flushes.durable_index == store.applied_index


@pytest.mark.slow
def test_read_contexts_differ_between_restarts(sim: StableCluster) -> None:
    """A late response to a read from before a restart must not confirm a newer read."""
    node = sim.follower()
    previous = node.replica.reads._sequence
    node.crash(power=False)
    sim.run_for(2.0)
    assert node.up
    assert abs(node.replica.reads._sequence - previous) > 1_000_000


# Introductions tell unknown peers how to reach a member.

UNKNOWN_MEMBER = 0xABCDEF
PAYLOAD = CALL + b"x"


def introduction(member: int, *urls: str) -> bytes:
    """Encode an introduction from a member with these peer URLs."""
    attributes = membership_pb2.RaftAttributes(peer_urls=urls)
    message = membership_pb2.Member(ID=member, raft_attributes=attributes)
    return INTRODUCTION + message.SerializeToString()


@pytest.mark.slow
def test_introduction_creates_a_link(sim: StableCluster) -> None:
    """Payloads to an unknown member are dropped until it introduces itself."""
    peers = sim.follower_peers()
    assert not peers.send(UNKNOWN_MEMBER, Lane.CONTROL, PAYLOAD)
    peers.on_payload(
        UNKNOWN_MEMBER, Lane.CONTROL, introduction(UNKNOWN_MEMBER, "http://x:1")
    )
    assert peers.send(UNKNOWN_MEMBER, Lane.CONTROL, PAYLOAD)


@pytest.mark.parametrize(
    "payload",
    [
        INTRODUCTION + b"\xff\xff",
        INTRODUCTION,
        introduction(UNKNOWN_MEMBER),
        introduction(UNKNOWN_MEMBER + 1, "http://x:1"),
    ],
    ids=["unreadable", "empty", "without URLs", "wrong sender"],
)
def test_invalid_introductions_are_ignored(sim: StableCluster, payload: bytes) -> None:
    """A member can only introduce itself, with at least one URL."""
    peers = sim.follower_peers()
    peers.on_payload(UNKNOWN_MEMBER, Lane.CONTROL, payload)
    assert not peers.send(UNKNOWN_MEMBER, Lane.CONTROL, PAYLOAD)
    assert not peers.send(UNKNOWN_MEMBER + 1, Lane.CONTROL, PAYLOAD)


def test_number_of_unknown_peers_is_limited(
    sim: StableCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Introductions beyond UNKNOWN_MEMBERS_MAX are ignored."""
    peers = sim.follower_peers()
    monkeypatch.setattr(peering, "UNKNOWN_MEMBERS_MAX", 3)
    for id in range(1, 9):
        peers.on_payload(id, Lane.CONTROL, introduction(id, f"http://x:{id}"))
    accepted = [peers.send(member, Lane.CONTROL, PAYLOAD) for member in range(1, 9)]
    assert accepted.count(True) == 3
