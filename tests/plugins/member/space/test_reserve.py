"""Members on real, small volumes, and on virtual time: none stops for lack of space."""

from contextlib import contextmanager

import pytest

from revstore import errors
from revstore.errors import StorageError
from revstore.proto.rpc_pb2 import NOSPACE, DeleteRangeRequest, PutRequest
from revstore_member.replica.settings import PluginChoice
from revstore_member.replica.space.intake import UNAPPLIED_BYTES_MAX
from tests.plugins.member.space.filling import (
    alarms,
    delete_and_compact,
    put,
    record_alarm_changes,
)
from tests.support.faults.volumes import FILE_SYSTEMS, leave_free, small_volume
from tests.support.members.virtual_cluster import VirtualCluster, copy_snapshot

pytestmark = pytest.mark.slow

VALUE_BYTES = 500_000
LOG = PluginChoice("segment", {"segment_bytes": 4 << 20})


@contextmanager
def cluster_with_small_member(path, file_system, megabytes, backend="lmdb", **settings):
    """Yield a cluster that "a" leads, and the volume of its member "c"."""
    with small_volume(path / "disk", file_system, megabytes) as disk:
        (disk / "c").mkdir()
        (path / "c").symlink_to(disk / "c")
        backends = {"a": "lmdb", "b": "lmdb", "c": backend}
        with VirtualCluster(path, 3, backends, wal=LOG, **settings) as cluster:
            cluster.elect("a")
            yield cluster, disk
            assert [member.replica.failure for member in cluster.up] == [None] * 3


def fill_in_real_proportion(leader):
    """Write about 20 MB per second of the clock, and return the number of keys."""
    for number in range(2000):
        if put(leader, b"fill/%05d" % number, VALUE_BYTES) == errors.NO_SPACE:
            return number
        if number % 4 == 0:
            leader.cluster.advance(0.1)
    raise AssertionError("no write was refused")


def catch_up(cluster):
    leader, follower = cluster["a"].replica, cluster["c"].replica
    cluster.until(lambda: follower.applied == leader.applied, 60)


@pytest.mark.sample("xfs-lmdb", "btrfs-rocksdb")
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_follower_raises_and_clears_the_alarm(tmp_path, file_system, backend):
    """Clients use only the leader, whose own disk is large. The follower restarts."""
    with cluster_with_small_member(tmp_path, file_system, 100, backend) as (cluster, _):
        leader, follower = cluster["a"], cluster["c"]
        changes = record_alarm_changes(leader)
        count = fill_in_real_proportion(leader)
        assert count * VALUE_BYTES > (25 << 20 if backend == "lmdb" else 8 << 20)
        assert alarms(leader) == [(follower.id, NOSPACE)]
        follower.crash()
        follower.start()
        cluster.advance(5)
        catch_up(cluster)
        assert changes == ["ACTIVATE"]
        delete_and_compact(leader, kept=count // 10)
        cluster.until(lambda: not alarms(leader), 120)
        for number in range(count // 4):
            assert isinstance(put(leader, b"again/%d" % number, VALUE_BYTES), bytes)
            cluster.advance(0.1)
        catch_up(cluster)
        assert changes == ["ACTIVATE", "DEACTIVATE"]


@pytest.mark.sample("btrfs-lmdb", "ext4-rocksdb")
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_neighbor_takes_every_byte(tmp_path, file_system, backend):
    """The member applies deletions and wins an election, and recovers by itself."""
    with cluster_with_small_member(tmp_path, file_system, 100, backend) as made:
        cluster, disk = made
        leader, follower = cluster["a"], cluster["c"]
        for number in range(3):
            put(leader, b"%d" % number, VALUE_BYTES)
        leave_free(disk / "neighbor", 0)
        cluster.advance(5)
        assert alarms(leader) == [(follower.id, NOSPACE)]
        leader.request("KV/DeleteRange", DeleteRangeRequest(key=b"0"))
        catch_up(cluster)
        leader.replica.consensus.transfer_leader(follower.id)
        cluster.until(lambda: follower.replica.is_leader)
        (disk / "neighbor").unlink()
        cluster.until(lambda: not alarms(leader), 120)
        follower.write(b"again")


def test_log_on_its_own_volume(tmp_path):
    """It is purged in time, even of the entries kept for slow followers."""
    with (
        small_volume(tmp_path / "disk", "tmpfs", 24) as disk,
        VirtualCluster(tmp_path, 3, dict.fromkeys("abc", "lmdb"), wal=LOG) as cluster,
    ):
        follower = cluster["c"]
        follower.close()
        (disk / "wal").mkdir()
        for path in (follower.path / "member" / "wal").iterdir():
            (disk / "wal" / path.name).write_bytes(path.read_bytes())
            path.unlink()
        (follower.path / "member" / "wal").rmdir()
        (follower.path / "member" / "wal").symlink_to(disk / "wal")
        follower.start()
        leader = cluster.elect("a")
        for _ in range(60):
            assert isinstance(put(leader, size=VALUE_BYTES), bytes)
            cluster.advance(0.1)
        leave_free(disk / "neighbor", 0)
        cluster.until(lambda: alarms(leader) or put(leader, size=VALUE_BYTES) is None)
        assert alarms(leader) == [(follower.id, NOSPACE)]
        (disk / "neighbor").unlink()
        cluster.until(lambda: not alarms(leader))
        catch_up(cluster)


@pytest.mark.parametrize("needs", ["entries", "a snapshot"])
def test_follower_that_has_missed_too_much_stays_behind(tmp_path, needs):
    """It takes only what fits, and the rest once it has room."""
    purging = {"snapshot_count": 10, "catchup_entries": 1}
    settings = purging if needs == "a snapshot" else {}
    with cluster_with_small_member(tmp_path, "tmpfs", 120, **settings) as made:
        cluster, disk = made
        leader, follower = cluster["a"], cluster["c"]
        leave_free(disk / "neighbor", 24 << 20)
        cluster.partition("c")
        for number in range(64):
            # A snapshot of these is small, so only its install lacks room.
            leader.write(b"%d" % number, bytes(VALUE_BYTES))
        cluster.advance(3)
        rejections = []

        def deliver(sender, outgoing):
            snapshots = follower.replica.snapshots
            incoming = snapshots.accept_offer(sender.id, outgoing.offer)
            try:
                copy_snapshot(outgoing, incoming)
            except StorageError as error:
                rejections.append(f"{error}")
                snapshots.discard(incoming)
                sender.replica.snapshots.finish_sending(outgoing, f"{error}")
            else:
                snapshots.finish_receiving(incoming)
                sender.replica.snapshots.finish_sending(outgoing)

        cluster.deliver = deliver
        cluster.heal()
        cluster.advance(3)
        assert follower.replica.failure is None
        assert follower.replica.applied < leader.replica.applied
        assert bool(rejections) == (needs == "a snapshot")
        assert all("free up space" in text for text in rejections)
        (disk / "neighbor").unlink()
        catch_up(cluster)
        cluster.until(lambda: not alarms(leader))


def test_deposed_leader_at_the_reserve_catches_up(tmp_path):
    """Its log is far ahead with writes that never commit, so waiting frees nothing."""
    with cluster_with_small_member(tmp_path, "tmpfs", 120) as (cluster, disk):
        old = cluster["c"]
        cluster["a"].replica.consensus.transfer_leader(old.id)
        cluster.until(lambda: old.replica.is_leader)
        cluster.advance(0.2)
        cluster.partition("c")
        for _ in range(3):
            for _ in range(12):
                old.call("KV/Put", PutRequest(key=b"lost", value=bytes(VALUE_BYTES)))
            cluster.advance(0.1)
        assert old.replica.reserve.budget.unapplied_bytes > UNAPPLIED_BYTES_MAX
        leave_free(disk / "neighbor", 24 << 20)
        cluster.until(lambda: cluster["a"].replica.leader not in (0, old.id))
        cluster["a"].write(b"kept")
        cluster.heal()
        catch_up(cluster)
        cluster.advance(10)
        assert not alarms(cluster["a"])
        old.write(b"again")
