"""Member removal, with and without joint consensus."""

from __future__ import annotations

import pytest

from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeType,
)
from revstore.proto import membership_pb2
from revstore.state.apply.cluster import Cluster, member_context
from revstore.state.mvcc import tables
from revstore.state.mvcc.options import StoreOptions
from revstore.state.mvcc.store import Store
from revstore.types import ConfState
from revstore_memory.backend import MemoryBackend


@pytest.fixture
def cluster() -> Cluster:
    """Two members."""
    store = Store(MemoryBackend(tables.KEYSPACES), StoreOptions())
    cluster = Cluster(store)
    for number in (1, 2):
        member = membership_pb2.Member(
            ID=number,
            raft_attributes=membership_pb2.RaftAttributes(
                peer_urls=[f"http://m{number}"]
            ),
        )
        step = ConfChangeSingle(ConfChangeType.ADD_NODE, number)
        cluster.apply_change(ConfChange((step,), context=member_context(member)))
    cluster.set_conf_state(ConfState(voters=(1, 2)))
    return cluster


def test_outgoing_voter_is_kept_during_joint_consensus(cluster: Cluster) -> None:
    """A removed voter is no longer a member, but its URLs are kept until the end."""
    remove = ConfChangeSingle(ConfChangeType.REMOVE_NODE, 2)
    cluster.apply_change(ConfChange((remove,)))
    cluster.set_conf_state(ConfState(voters=(1,), voters_outgoing=(1, 2)))
    assert [member.ID for member in cluster.members()] == [1]
    assert [member.raft_attributes.peer_urls[0] for member in cluster.leaving()] == [
        "http://m2"
    ]
    assert cluster.is_removed(2)
    cluster.set_conf_state(ConfState(voters=(1,)))
    assert cluster.leaving() == []


def test_simple_removal_is_immediate(cluster: Cluster) -> None:
    """Without joint consensus, the removed member is dropped immediately."""
    remove = ConfChangeSingle(ConfChangeType.REMOVE_NODE, 2)
    cluster.apply_change(ConfChange((remove,)))
    cluster.set_conf_state(ConfState(voters=(1,)))
    assert cluster.leaving() == []
    assert cluster.is_removed(2)
