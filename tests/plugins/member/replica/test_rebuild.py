"""A member that has set its files aside catches up before it counts again."""

from __future__ import annotations

from pathlib import Path

import pytest

from revstore.errors import UNHEALTHY, ConfigError
from revstore.interfaces.consensus import Message, MessageType
from revstore.proto import membership_pb2, rpc_pb2
from revstore_member.replica.cluster import ids
from revstore_member.replica.peers.codec import decode_message
from revstore_member.replica.peers.peer_status import (
    decode_peer_status,
    describe_status,
    encode_peer_status,
)
from revstore_member.state.requests import MemberChange, MemberChangeKind, Tag
from tests.support.members.repairs import announced, replace_files, value
from tests.support.members.virtual_cluster import (
    MakeCluster,
    VirtualCluster,
)

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(make_cluster: MakeCluster) -> VirtualCluster:
    return announced(make_cluster(backends={"c": "lmdb"}))


def raft_messages_from(cluster: VirtualCluster, name: str) -> list[Message]:
    sent: list[Message] = []

    def record(sender: int, to: int, data: bytes) -> bool:
        if sender == cluster[name].id and data[0] != 0:
            sent.append(decode_message(data))
        return False

    cluster.should_drop = record
    return sent


@pytest.mark.parametrize("name", ["a", "c"])
def test_rebuilt_member_counts_again(cluster: VirtualCluster, name: str) -> None:
    """A former leader or follower gets all data, and then makes a quorum."""
    cluster["a"].write(b"x", b"1")
    member = cluster[name]
    replace_files(member)
    cluster.until(lambda: not member.replica.rebuild.active)
    cluster.leaders()[0].crash()
    cluster.until(cluster.leaders)
    cluster.advance(0.2)
    member.write(b"y")
    assert value(member, b"x") == b"1"


def test_no_vote_for_a_lagging_member(cluster: VirtualCluster) -> None:
    """Without a leader, the member sends nothing, even after a restart."""
    cluster.partition("b")
    cluster["a"].write(b"x", b"1")
    cluster["a"].crash()
    cluster.heal()
    replace_files(cluster["c"])
    sent = raft_messages_from(cluster, "c")
    for _ in range(2):
        cluster.advance(3)
        assert (sent, cluster.leaders()) == ([], [])
        cluster["c"].close()
        cluster["c"].start()
    cluster["a"].start()
    cluster.until(lambda: not cluster["c"].replica.rebuild.active)
    assert value(cluster["c"], b"x") == b"1"


def test_restart_with_flags_that_imply_another_id(cluster: VirtualCluster) -> None:
    """A restored member may run without its token, even before it has caught up."""
    cluster["a"].write(b"x", b"1")
    member = cluster["c"]
    replace_files(member)
    member.close()
    member.start(cluster_token="not the one that created the cluster")
    cluster.until(lambda: not member.replica.rebuild.active)
    assert value(member, b"x") == b"1"


def test_deposed_leader_gets_no_quorum(cluster: VirtualCluster) -> None:
    """A member that forgot a later term does not acknowledge the old leader."""
    cluster["a"].paused = True
    cluster.until(cluster.leaders)
    cluster.leaders()[0].write(b"x", b"new")
    cluster.partition("b")
    replace_files(cluster["c"])
    cluster["a"].paused = False
    results = cluster["a"].put(b"x", b"old")
    sent = raft_messages_from(cluster, "c")
    cluster.advance(3)
    assert (sent, results) == ([], [])
    cluster.heal()
    cluster.until(lambda: not cluster["c"].replica.rebuild.active)
    assert value(cluster["c"], b"x") == b"new"


def test_leaders_before_the_fence_are_ignored(cluster: VirtualCluster) -> None:
    """Once the fence is committed, only messages from its term onward are admitted."""
    leader, member = cluster["a"], cluster["c"]
    replace_files(member)
    rebuild, term = member.replica.rebuild, leader.replica.term

    def admits(kind: MessageType, term: int) -> bool:
        return rebuild.admits(Message(kind, member.id, leader.id, term))

    assert not admits(MessageType.APP, term)
    cluster.settle()
    assert admits(MessageType.APP, term)
    assert not admits(MessageType.APP, term - 1)
    assert not admits(MessageType.VOTE, term + 1)
    assert not admits(MessageType.TIMEOUT_NOW, term)


@pytest.mark.parametrize("is_rebuilt", [False, True])
def test_delayed_update_of_the_old_log_id(
    cluster: VirtualCluster, is_rebuilt: bool
) -> None:
    """Regression: a proposal from before the damage undid the fence for good."""
    leader, member = cluster["a"], cluster["c"]

    def published() -> membership_pb2.Attributes:
        return leader.replica.cluster.member(member.id).member_attributes

    delayed = membership_pb2.ClusterMemberAttrSetRequest(
        member_ID=member.id, member_attributes=published()
    )
    replace_files(member)
    cluster.until(lambda: published().log_id == member.replica.log_id)
    if is_rebuilt:
        cluster.until(lambda: not member.replica.rebuild.active)
    assert member.replica.rebuild.active != is_rebuilt
    tag = Tag.CLUSTER_MEMBER_ATTR_SET
    leader.replica.proposer.propose_internal(tag, delayed, lambda result: None)
    cluster.settle()
    assert published() == delayed.member_attributes
    cluster.advance(3)
    assert not member.replica.rebuild.active
    member.close()
    member.start()
    assert not member.replica.rebuild.active


def test_lagging_peer_accepts_the_new_log(tmp_path: Path) -> None:
    """A peer that has missed the fence still helps to elect the rebuilt member."""
    with VirtualCluster(tmp_path, count=5) as cluster:
        cluster.settle()
        cluster.elect("a")
        announced(cluster)
        cluster["d"].paused = True
        replace_files(cluster["c"])
        cluster.until(lambda: not cluster["c"].replica.rebuild.active)
        cluster["e"].paused = True
        cluster["a"].write(b"x")
        cluster["a"].crash()
        cluster["b"].crash()
        cluster["d"].paused = cluster["e"].paused = False
        cluster.until(lambda: cluster["c"].replica.is_leader)


def test_rebuild_clears_the_members_alarm(cluster: VirtualCluster) -> None:
    """The CORRUPT alarm for the old data is cleared; other alarms stay."""
    for name in "bc":
        alarm = rpc_pb2.AlarmRequest(
            action="ACTIVATE", memberID=cluster[name].id, alarm="CORRUPT"
        )
        cluster["a"].request("Maintenance/Alarm", alarm)
    replace_files(cluster["c"])
    cluster.until(lambda: not cluster["c"].replica.rebuild.active)
    alarms = cluster["a"].replica.alarms.members()
    assert [alarm.memberID for alarm in alarms] == [cluster["b"].id]


def test_removal_does_not_restart_the_rebuild(cluster: VirtualCluster) -> None:
    """Regression: after a restart, a removed voter withheld votes that were needed."""
    member = cluster["c"]
    replace_files(member)
    cluster.until(lambda: not member.replica.rebuild.active)
    removal = rpc_pb2.MemberRemoveRequest(ID=member.id)
    cluster["a"].request("Cluster/MemberRemove", removal)
    cluster.until(lambda: member.replica.removed)
    member.close()
    member.start()
    assert not member.replica.rebuild.active


def test_removal_is_known_only_to_the_shorter_log(tmp_path: Path) -> None:
    """The two healthy voters are a quorum, but the electable one does not know that."""
    with VirtualCluster(tmp_path, count=4) as cluster:
        cluster.settle()
        cluster.elect("a")
        announced(cluster)
        a, b, c, d = (cluster[name] for name in "abcd")
        cluster.advance(6)
        removal_index = a.replica.applied + 1

        def is_dropped(sender: int, to: int, data: bytes) -> bool:
            if data[0] == 0:
                return False
            message = decode_message(data)
            if to == b.id:  # It gets every entry, but not the news of their commit.
                return message.commit >= removal_index
            return any(entry.index > removal_index for entry in message.entries)

        cluster.should_drop = is_dropped
        removal = MemberChange(kind=MemberChangeKind.REMOVE, member_id=d.id)
        a.replica.change_members(removal, lambda error: None)
        a.replica.pump()
        a.call("KV/Put", rpc_pb2.PutRequest(key=b"x"))
        a.replica.pump()
        cluster.advance(0.3)
        assert [m.replica.cluster.is_removed(d.id) for m in (b, c)] == [False, True]
        assert b.replica.wal.last_index() > c.replica.wal.last_index()
        a.crash()
        d.crash()
        cluster.stop_dropping()
        cluster.until(cluster.leaders)


def test_member_that_cannot_vote_is_not_made_necessary(cluster: VirtualCluster) -> None:
    """Regression: it answered heartbeats, so the only other voter could be removed."""
    member = cluster["c"]
    replace_files(member)

    def is_append(sender: int, to: int, data: bytes) -> bool:
        is_raft = to == member.id and data[0] != 0
        return is_raft and decode_message(data).type is MessageType.APP

    def remove() -> object:
        request = rpc_pb2.MemberRemoveRequest(ID=cluster["b"].id)
        return cluster.wait(cluster["a"].call("Cluster/MemberRemove", request))

    cluster.should_drop = is_append
    cluster.advance(6.5)
    assert member.replica.rebuild.active
    assert remove() == UNHEALTHY
    cluster.stop_dropping()
    cluster.advance(6.5)
    assert isinstance(remove(), bytes)


@pytest.mark.parametrize("name", ["b", "c"])
def test_incomplete_member_cannot_become_a_cluster(
    cluster: VirtualCluster, name: str
) -> None:
    """``--force-new-cluster`` is refused until the log has caught up, on any backend."""
    cluster["a"].write(b"x", b"1")
    member = cluster[name]
    replace_files(member)
    member.close()
    with pytest.raises(ConfigError, match="has not finished its repair"):
        member.start(force_new_cluster=True)
    member.start()
    cluster.until(lambda: not member.replica.rebuild.active)
    for other in cluster.up:
        other.close()
    member.start(force_new_cluster=True)
    cluster.until(cluster.leaders)
    assert value(member, b"x") == b"1"


def test_only_a_leader_with_a_spare_quorum_is_healthy(cluster: VirtualCluster) -> None:
    """A repair needs a leader whose active voters are a quorum without the member."""

    def may_repair(name: str, damaged: str) -> bool:
        health = decode_peer_status(
            encode_peer_status(describe_status(cluster[name].replica))
        )
        return health is not None and health.has_quorum_without(cluster[damaged].id)

    assert may_repair("a", "c")
    assert not may_repair("b", "c")
    assert not may_repair("a", "a")
    cluster["b"].paused = True
    cluster.advance(2.5)
    assert not may_repair("a", "c")
    assert may_repair("a", "b")
    cluster["a"].replica.stop()
    assert not may_repair("a", "b")
    member_list = rpc_pb2.MemberListResponse(members=cluster["c"].replica.members())
    assert decode_peer_status(member_list.SerializeToString()) is None


def test_log_ids_show_replacements() -> None:
    """Replacement logs, and only those, are recognized by their IDs."""
    for unix_time in range(100):
        assert ids.is_replacement(ids.log_id(7, unix_time, replacement=True))
        assert not ids.is_replacement(ids.log_id(7, unix_time))
