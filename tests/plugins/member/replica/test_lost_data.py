"""Members whose data was wiped, rolled back, or copied from another member."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from revstore.errors import ConfigError, OutdatedError
from revstore.proto import rpc_pb2
from revstore_member.replica.cluster.announcement import announce
from tests.support.members.virtual_cluster import MakeCluster, VirtualCluster


@pytest.fixture
def cluster(make_cluster: MakeCluster) -> VirtualCluster:
    """Return a cluster whose members have published their log IDs."""
    cluster = make_cluster(backends={"c": "lmdb"})
    for member in cluster.up:
        announce(member.replica, lambda: None)
        cluster.advance(0.2)
    return cluster


def test_wiped_member_cannot_vote(cluster: VirtualCluster) -> None:
    """A wiped member cannot help elect a stale leader, and later shuts down."""
    cluster["a"].write(b"x", b"0")
    cluster.partition("b")
    cluster["a"].write(b"x", b"1")
    for name in ("a", "c"):
        cluster[name].crash()
    shutil.rmtree(cluster["c"].path)
    cluster.heal()
    cluster["c"].start(unix_time=2000.0)  # A later time gives a new log ID.
    cluster.advance(20)
    assert cluster.leaders() == []
    cluster["a"].start()
    cluster.until(cluster.leaders)
    response = cluster.leaders()[0].request("KV/Range", rpc_pb2.RangeRequest(key=b"x"))
    assert rpc_pb2.RangeResponse.FromString(response).kvs[0].value == b"1"
    wiped = cluster["c"].replica
    cluster.until(lambda: wiped.cluster.member(wiped.member_id))
    announce(wiped, lambda: None)
    assert isinstance(wiped.failure, OutdatedError)


def test_detects_stale_copy(cluster: VirtualCluster, tmp_path: Path) -> None:
    """A member that sees a commit index beyond its log stops and will not restart."""
    member = cluster["c"]
    member.close()
    shutil.copytree(member.path, tmp_path / "copy")
    member.start()
    cluster["a"].write(b"x", b"1")
    member.close()
    shutil.rmtree(member.path)
    shutil.move(tmp_path / "copy", member.path)
    member.start()
    replica = member.replica
    cluster.until(lambda: replica.stopped)
    assert isinstance(replica.failure, OutdatedError)
    assert "Remove the member" in str(replica.stop_error())
    member.close()
    with pytest.raises(OutdatedError, match="is outdated"):
        member.start()
    member.start(force_new_cluster=True)
    member.close()
    member.start()


def test_rejects_another_members_data(cluster: VirtualCluster) -> None:
    """Copied data is rejected, since two members sharing an ID could vote twice."""
    for name in ("b", "c"):
        cluster[name].close()
    shutil.rmtree(cluster["b"].path)
    shutil.copytree(cluster["c"].path, cluster["b"].path)
    with pytest.raises(ConfigError, match="its own directory"):
        cluster["b"].start(backend="lmdb")
