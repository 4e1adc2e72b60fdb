"""``--restore-if-empty`` on a member whose flags are older than its peers."""

import shutil

import pytest

from revstore.interfaces.listener import LogPosition
from revstore_archive.headers import SegmentHeader
from revstore_archive.history import ArchivedHistory
from tests.support.cluster import Cluster, free_host
from tests.support.etcdctl import ETCDCTL, NO_ETCDCTL
from tests.support.process import wait_for
from tests.support.refusals import peer_transports, refusal
from tests.support.stores.archives import spans

pytestmark = pytest.mark.skipif(ETCDCTL is None, reason=NO_ETCDCTL)


def lose_disk(cluster, member, url):
    member.kill()
    shutil.rmtree(member.data_dir)
    alone = f"--initial-cluster={member.name}={member.peer_url}"
    member.command = cluster.command(
        member, alone, f"--archive={url}", "--restore-if-empty"
    )


@pytest.mark.slow
def test_archive_records_peers(tmp_path, url):
    """An idle store archives that it grows or shrinks, even if no peer ever starts."""

    def add(*options):
        urls = f"--peer-urls=http://{free_host()}:2380"
        return cluster.ctl("member", "add", "b", urls, *options)

    def wait_for_archive(had_peers):
        wait_for(lambda: ArchivedHistory(url, {}).had_peers == had_peers, "an upload")

    flags = [f"--archive={url}", "--archive-interval=50ms"]
    with Cluster(tmp_path, ["lmdb"], flags) as cluster:
        cluster.start()
        member = cluster.members["a"]
        wait_for(lambda: "started archiving" in member.run_log_text, "a timeline")
        wait_for(lambda: spans(url)[0].has_base, "a base backup")
        learner = add("--learner").split()[1]
        wait_for_archive(True)
        cluster.ctl("member", "remove", learner)
        wait_for_archive(False)
        add()  # This voter leaves the leader without a quorum.
        wait_for_archive(True)
        lose_disk(cluster, member, url)
        assert "from a cluster of several members" in refusal(member)
        assert not member.data_dir.exists()


@pytest.mark.slow
def test_running_peer_is_noticed(tmp_path, url, long_run):
    """A peer that the archive does not know stops the member by calling it."""
    (tmp_path / "archive").mkdir()
    for name in peer_transports(long_run):
        (tmp_path / name).mkdir()
        with Cluster(
            tmp_path / name, ["lmdb"], [f"--peer-transport={name}"]
        ) as cluster:
            cluster.start()
            peer = cluster.add("b", "lmdb", learner=False)
            lose_disk(cluster, cluster.members["a"], url)
            assert f"{peer.member_id} has this member" in refusal(cluster.members["a"])


@pytest.mark.parametrize(("ids", "expected"), [({1}, False), ({1, 2}, True)])
def test_older_archives_count_store_ids(ids, expected):
    """Releases before 0.5 recorded only one ID for each member."""
    header = SegmentHeader(1, LogPosition(1, 1, 1), 1, 1, frozenset(ids))
    assert header.is_from_cluster == expected
