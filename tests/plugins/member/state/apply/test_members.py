"""Member removal, with and without joint consensus."""

from __future__ import annotations

import pytest

from revstore.interfaces.consensus import ConfChange, ConfChangeSingle, ConfChangeType
from revstore.proto import membership_pb2
from revstore.types import ConfState
from revstore_member.state.apply.cluster import ClusterState, member_context
from tests.support.store import memory_store


@pytest.fixture
def cluster() -> ClusterState:
    """Return a two-member cluster that has just applied the removal of member 2."""
    cluster = ClusterState(memory_store())
    for number in (1, 2):
        member = membership_pb2.Member(ID=number)
        member.raft_attributes.peer_urls.append(f"http://m{number}")
        step = ConfChangeSingle(ConfChangeType.ADD_NODE, number)
        cluster.apply_change(ConfChange((step,), context=member_context(member)))
    cluster.set_conf_state(ConfState(voters=(1, 2)))
    cluster.apply_change(ConfChange((ConfChangeSingle(ConfChangeType.REMOVE_NODE, 2),)))
    return cluster


def test_outgoing_voter_is_kept_during_joint_consensus(cluster: ClusterState) -> None:
    """A removed voter is no longer a member, but keeps its URLs until it leaves."""
    cluster.set_conf_state(ConfState(voters=(1,), voters_outgoing=(1, 2)))
    assert [member.ID for member in cluster.members()] == [1]
    assert [m.raft_attributes.peer_urls[0] for m in cluster.leaving()] == ["http://m2"]
    assert cluster.is_removed(2)
    cluster.set_conf_state(ConfState(voters=(1,)))
    assert cluster.leaving() == []


def test_simple_removal_is_immediate(cluster: ClusterState) -> None:
    """Without joint consensus, the removed member is dropped immediately."""
    cluster.set_conf_state(ConfState(voters=(1,)))
    assert cluster.leaving() == []
    assert cluster.is_removed(2)
