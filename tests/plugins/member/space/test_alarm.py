"""A member clears the NOSPACE alarm that it has raised itself, and no other."""

import pytest

from revstore import errors
from revstore.proto import rpc_pb2
from revstore.proto.rpc_pb2 import CORRUPT, NOSPACE
from revstore_member.replica.peers.codec import decode_message
from tests.plugins.member.space.filling import (
    alarms,
    delete_and_compact,
    fill,
    put,
    record_alarm_changes,
)
from tests.support.members.virtual_cluster import VirtualCluster

pytestmark = pytest.mark.slow

QUOTA = 2 << 20
VALUE_BYTES = 200_000


def start_alone(path, backend="lmdb"):
    cluster = VirtualCluster(path, 1, {"a": backend}, quota_bytes=QUOTA)
    cluster.elect("a")
    return cluster


def restart(member, how, **settings):
    if how != "not":
        getattr(member, how)()
        member.start(**settings)
        member.cluster.until(lambda: member.replica.leader)


def operate(member, action, member_id, alarm="NOSPACE"):
    request = rpc_pb2.AlarmRequest(action=action, memberID=member_id, alarm=alarm)
    member.request("Maintenance/Alarm", request)


@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
@pytest.mark.parametrize("how", ["not", "close", "crash"])
def test_alarm_lasts_until_there_is_room(tmp_path, backend, how):
    """Twice over, with restarts. RocksDB's rows are merged away without a command."""
    with start_alone(tmp_path, backend) as cluster:
        member = cluster["a"]
        for _ in range(2):
            fill(member, VALUE_BYTES)
            restart(member, how)
            cluster.advance(5)
            assert alarms(member) == [(member.id, NOSPACE)]
            delete_and_compact(member)
            restart(member, how)
            cluster.until(lambda: not alarms(member))
        member.write(b"again")
        assert not (member.path / "nospace.json").exists()


def test_larger_quota_clears_the_alarm(tmp_path):
    """The restart that sets it is enough."""
    with start_alone(tmp_path) as cluster:
        member = cluster["a"]
        fill(member, VALUE_BYTES)
        restart(member, "close", quota_bytes=2 * QUOTA)
        cluster.until(lambda: not alarms(member))


def test_a_little_room_is_not_enough(tmp_path):
    """The next few writes would raise the alarm again."""
    with start_alone(tmp_path) as cluster:
        member = cluster["a"]
        count = fill(member, 20_000)
        delete_and_compact(member, kept=count - 2)
        cluster.advance(10)
        assert member.replica.has_space(20_000)
        assert alarms(member)


def test_write_that_never_fits_is_tried_ever_less_often(tmp_path):
    """The store is empty, so each alarm clears, but after twice the time."""
    with VirtualCluster(tmp_path, 1, quota_bytes=100_000) as cluster:
        member = cluster.elect("a")
        changes = record_alarm_changes(member)
        for _ in range(80):
            assert put(member, size=200_000) == errors.NO_SPACE
            cluster.advance(0.5)
        assert 2 <= changes.count("DEACTIVATE") <= 5


@pytest.mark.parametrize("how", ["not", "close", "crash"])
@pytest.mark.parametrize("past", ["nothing", "cleared", "disarmed", "still raised"])
def test_operators_alarm_in_the_members_name_stays(tmp_path, past, how):
    """That holds whatever became of an earlier alarm of the member's own."""
    with start_alone(tmp_path) as cluster:
        member = cluster["a"]
        if past != "nothing":
            fill(member, VALUE_BYTES)
            delete_and_compact(member)
        if past == "cleared":
            cluster.until(lambda: not alarms(member))
        if past == "disarmed":
            operate(member, "DEACTIVATE", member.id)
        operate(member, "ACTIVATE", member.id)
        restart(member, how)
        cluster.advance(10)
        assert alarms(member) == [(member.id, NOSPACE)]


def test_other_alarms_stay(tmp_path):
    """The member clears only its own, on every member alike."""
    with VirtualCluster(tmp_path) as cluster:
        follower = cluster["c"]
        follower.close()
        follower.start(quota_bytes=QUOTA)
        leader = cluster.elect("a")
        fill(follower, VALUE_BYTES)
        delete_and_compact(leader)
        others = [(7, NOSPACE), (leader.id, NOSPACE), (follower.id, CORRUPT)]
        for member_id, alarm in others:
            operate(leader, "ACTIVATE", member_id, alarm)
        cluster.advance(10)
        assert [alarms(member) for member in cluster.up] == [sorted(others)] * 3


def test_lost_proposal_claims_no_later_alarm(tmp_path):
    """The member's request never reaches the leader; an operator's does, later."""
    with VirtualCluster(tmp_path, quota_bytes=100_000) as cluster:
        leader, follower = cluster.elect("a"), cluster["c"]
        cluster.partition("c")
        assert put(follower, size=200_000) == errors.NO_SPACE
        cluster.heal()
        cluster.until(lambda: not (follower.path / "nospace.json").exists())
        operate(leader, "ACTIVATE", follower.id)
        cluster.advance(5)
        assert alarms(leader) == [(follower.id, NOSPACE)]


@pytest.mark.parametrize("how", ["not", "close", "crash"])
@pytest.mark.parametrize("attempts", [2, 3])
def test_repeated_requests_are_all_its_own(tmp_path, attempts, how):
    """A member that gets no entries asks again, and later applies all its requests."""
    with VirtualCluster(tmp_path, quota_bytes=100_000) as cluster:
        leader, follower = cluster.elect("a"), cluster["c"]

        def has_entries_for_follower(sender, to, data):
            return to == follower.id and data[0] != 0 and decode_message(data).entries

        cluster.should_drop = has_entries_for_follower
        for _ in range(attempts):
            assert put(follower, size=200_000) == errors.NO_SPACE
        assert alarms(leader) == [(follower.id, NOSPACE)]
        restart(follower, how)
        cluster.stop_dropping()
        cluster.until(lambda: not alarms(leader))


def test_rejected_writes_stay_out_of_the_log(tmp_path):
    """Otherwise clients that retry would fill the disk of the member that is full."""
    with VirtualCluster(tmp_path) as cluster:
        leader = cluster.elect("a")
        operate(leader, "ACTIVATE", cluster["c"].id)
        last_index = leader.replica.wal.last_index()
        for member in cluster.up:
            assert put(member) == errors.NO_SPACE
            grant = member.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(TTL=9))
            assert cluster.wait(grant) == errors.NO_SPACE
        assert leader.replica.wal.last_index() == last_index


def test_write_after_disarming_succeeds_on_a_member_that_lags(tmp_path):
    """Its own state still has the alarm when the write arrives."""
    with VirtualCluster(tmp_path) as cluster:
        leader, follower = cluster.elect("a"), cluster["c"]
        operate(leader, "ACTIVATE", 7)
        cluster.partition("c")
        operate(leader, "DEACTIVATE", 7)
        cluster.heal()
        assert alarms(follower)
        follower.write(b"key")


def test_alarm_does_not_return_through_another_member(tmp_path):
    """That member has refused nothing, but its compacted rows still fill its quota."""
    backends = {"a": "lmdb", "b": "rocksdb", "c": "lmdb"}
    with VirtualCluster(tmp_path, 3, backends, quota_bytes=QUOTA) as cluster:
        leader = cluster.elect("a")
        changes = record_alarm_changes(leader)
        fill(leader, VALUE_BYTES)
        delete_and_compact(leader)
        cluster.until(lambda: not alarms(leader))
        assert isinstance(put(cluster["b"], size=VALUE_BYTES), bytes)
        assert changes == ["ACTIVATE", "DEACTIVATE"]
