"""``--auto-membership`` on servers whose flags are older than their cluster."""

from __future__ import annotations

import json
import shutil

import pytest

from tests.support.cluster import Cluster, MemberProcess, free_host
from tests.support.releases import RELEASE, release

pytestmark = [pytest.mark.etcd, pytest.mark.slow]


def spawn_second(cluster):
    member = MemberProcess("b", cluster.path, "lmdb", free_host())
    cluster.members["b"] = member
    member.command = cluster.command(member)
    member.spawn()
    return member


def wait_for_text(member, text):
    member.wait_for_log(lambda log: text in log or None)


@pytest.mark.long
def test_founder_that_lists_only_itself_never_restores_alone(tmp_path):
    """A peer votes only once it is archived, so it counts even if it is unreachable."""
    archive = tmp_path / "archive"
    archive.mkdir()
    flags = ["--auto-membership", f"--archive=file://{archive}", "--restore-if-empty"]
    with Cluster(tmp_path, ("lmdb",), flags) as cluster:
        cluster.start()
        founder = cluster.members["a"]
        command = founder.command
        founder.stop()
        # Its uploads now fail, as if the bucket were away.
        (tmp_path / "file").touch()
        founder.command = [*command, f"--archive=file://{tmp_path}/file/archive"]
        founder.start()
        second = spawn_second(cluster)
        wait_for_text(second, "its archive does not show yet")
        founder.command = command
        founder.restart(kill=True)
        cluster.await_ready(second)
        cluster.kill()
        shutil.rmtree(founder.data_dir)
        founder.spawn()
        assert founder.wait() != 0
        assert "from a cluster of several members" in founder.run_log_text


def test_unlisted_member_leaves(tmp_path):
    """It exits cleanly, each change is logged, and its directory joins no other cluster."""
    with Cluster(tmp_path, ("lmdb",), ["--auto-membership"]) as cluster:
        cluster.start()
        founder = cluster.members["a"]
        second = spawn_second(cluster)
        cluster.await_ready(second)
        second.stop()
        second.command.append(f"--initial-cluster=a={founder.peer_url}")
        for _ in range(2):
            second.spawn()
            assert second.wait() == 0
        assert cluster.ctl("member", "list", on=founder).count("started") == 1
        lines = [line for line in founder.run_log_text.splitlines() if '"port"' in line]
        changes = [json.loads(line) for line in lines]
        assert [(each["logger"], each["msg"]) for each in changes] == [
            ("revstore.security", "requested a new member"),
            ("revstore.security", "requested the promotion of a member"),
            ("revstore.security", "requested the removal of a member"),
        ]
        assert all(each["remote"].startswith("127.") for each in changes)
        assert len({each["member"] for each in changes}) == 1
        founder.kill()
        shutil.rmtree(founder.data_dir)
        founder.start()
        wait_for_text(spawn_second(cluster), "the data directory is from cluster")
        assert not (second.data_dir / "damaged").exists()


def test_founder_restores_the_archive(tmp_path):
    """If all members are empty, the new cluster has the archived writes."""
    archive = tmp_path / "archive"
    archive.mkdir()
    flags = ["--auto-membership", f"--archive=file://{archive}", "--restore-if-empty"]
    with Cluster(tmp_path, ("lmdb",), flags) as cluster:
        cluster.start()
        cluster.ctl("put", "kept", "1")
        cluster.members["a"].stop()
        shutil.rmtree(cluster.members["a"].data_dir)
        cluster.start()
        assert cluster.ctl("get", "kept") == "kept\n1\n"


def lose_directory(member):
    member.kill()
    shutil.rmtree(member.data_dir)
    member.spawn()


@pytest.mark.long
def test_forcing_once(tmp_path):
    """A request that stays in the flags splits nothing, even on the wrong member."""
    with Cluster(tmp_path, ("lmdb", "lmdb"), ["--auto-membership"]) as cluster:
        cluster.start()
        survivor, lost = cluster.members.values()
        cluster.ctl("put", "kept", "1")
        for member in (survivor, lost):
            member.command.append("--force-new-cluster-once=0")
        for number in (1, 2):
            for member in (survivor, lost):
                member.command[-1] = f"--force-new-cluster-once={number}"
            lose_directory(lost)
            wait_for_text(survivor, "has not joined yet")
            survivor.restart(kill=True)
            cluster.await_ready(lost)
            assert "left over" not in survivor.run_log_text
        members = cluster.ctl("member", "list")
        cluster.kill()
        cluster.start()
        for member in (survivor, lost):
            assert cluster.ctl("member", "list", on=member) == members
            assert cluster.ctl("get", "kept", on=member) == "kept\n1\n"
            assert "refusing a member" not in member.log_text


@pytest.mark.long
def test_adoption_in_a_rolling_upgrade(tmp_path):
    """Members of a release keep their seats, despite lost disks and stale flags."""
    old_program = release(RELEASE, tmp_path / "release")
    with Cluster(tmp_path, ("lmdb",) * 3) as cluster:
        for member in cluster.members.values():
            member.command[:1] = old_program
        cluster.start()
        cluster.ctl("put", "kept", "1")
        members = cluster.ctl("member", "list")
        leader = cluster.leader()
        follower, lost = cluster.followers()
        for member in cluster.members.values():
            member.command = cluster.command(member, "--auto-membership")
        follower.restart()
        lose_directory(lost)
        wait_for_text(lost, "has a leader, but it does not respond")
        leader.restart()
        cluster.await_ready(lost)

        last = cluster.members["c"]
        last.command.append("--force-new-cluster-once=1")
        last.restart(kill=True)
        assert "because the peers have a leader" in last.run_log_text

        last.command[-1] = f"--initial-cluster=c={last.peer_url}"
        lose_directory(last)
        cluster.await_ready(last)
        for member in cluster.members.values():
            assert cluster.ctl("member", "list", on=member) == members
            assert cluster.ctl("get", "kept", on=member) == "kept\n1\n"
