"""Servers form, join, restart and recover a cluster."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.cluster import Cluster, MemberProcess, free_host

pytestmark = [pytest.mark.etcd, pytest.mark.slow]


def start_expecting_failure(member: MemberProcess) -> str:
    """Start a member that is expected to fail, and return its log."""
    member.spawn()
    assert member.wait() != 0
    return member.run_log_text


@pytest.mark.sample("grpc")
@pytest.mark.parametrize("transport", ["tcp", "grpc"])
def test_members_with_different_backends(tmp_path: Path, transport: str) -> None:
    """A write through any member can be read from all others."""
    flags = [f"--peer-transport={transport}"]
    with Cluster(tmp_path, ("lmdb", "rocksdb", "memory"), flags) as cluster:
        cluster.start()
        members = list(cluster.members.values())
        for number, member in enumerate(members):
            cluster.ctl("put", f"key{number}", f"value{number}", on=member)
            for reader in members:
                got = cluster.ctl("get", f"key{number}", on=reader)
                assert got == f"key{number}\nvalue{number}\n"
        assert cluster.ctl("member", "list").count("started") == 3


def test_all_members_restart(cluster: Cluster) -> None:
    """Acknowledged writes survive killing and restarting every member."""
    cluster.ctl("put", "kept", "1")
    ids = {member.member_id for member in cluster.members.values()}
    cluster.kill()
    cluster.start()
    assert cluster.ctl("get", "kept") == "kept\n1\n"
    assert {member.member_id for member in cluster.members.values()} == ids


def test_stopping_leader_transfers_leadership(cluster: Cluster) -> None:
    """The leader transfers leadership on shutdown, so the cluster stays available."""
    old_leader = cluster.leader()
    assert old_leader.stop() == 0
    others = [m for m in cluster.members.values() if m is not old_leader]
    assert "leadership was not transferred" not in old_leader.log_text
    cluster.ctl("put", "after", "1", on=others)


def test_learner_is_added_and_promoted(cluster: Cluster) -> None:
    """A learner rejects writes until it is promoted."""
    cluster.ctl("put", "before", "1")
    learner = cluster.add("d", "rocksdb", learner=True)
    # It calls all its peers at once. Only the leader would announce itself.
    assert learner.log_text.count("discovered a member") == 3
    text = cluster.ctl("put", "no", "1", on=learner, fails=True)
    assert "rpc not supported for learner" in text
    cluster.promote(learner)
    assert cluster.ctl("get", "before", on=learner) == "before\n1\n"
    cluster.ctl("move-leader", learner.member_id, on=cluster.leader())
    assert cluster.leader() is learner


def test_removed_member_stops(cluster: Cluster) -> None:
    """A member that was removed while down exits on startup and logs why."""
    removed = cluster.followers()[0]
    others = [m for m in cluster.members.values() if m is not removed]
    removed.kill()
    cluster.ctl("member", "remove", removed.member_id, on=others)
    removed.spawn()
    removed.wait()
    assert "removed from the cluster" in removed.run_log_text
    cluster.ctl("put", "still", "works", on=others)


def test_member_must_be_added_before_it_joins(tmp_path: Path) -> None:
    """The error contains the command that adds the member."""
    with Cluster(tmp_path, ("memory",)) as cluster:
        cluster.start()
        unknown = MemberProcess("z", tmp_path, "memory", free_host())
        cluster.members["z"] = unknown
        unknown.command = cluster.command(unknown, "--initial-cluster-state=existing")
        text = start_expecting_failure(unknown)
        assert f"member add z --peer-urls={unknown.peer_url}" in text


def test_join_with_wrong_initial_cluster(tmp_path: Path) -> None:
    """``--initial-cluster`` must contain exactly the cluster's members."""
    with Cluster(tmp_path, ("memory",)) as cluster:
        cluster.start()
        new = MemberProcess("b", tmp_path, "memory", free_host())
        cluster.ctl("member", "add", "b", f"--peer-urls={new.peer_url}", "--learner")
        cluster.members["b"] = new
        other = MemberProcess("x", tmp_path, "memory", free_host())
        flags = [
            "--initial-cluster-state=existing",
            f"--initial-cluster={cluster.initial_cluster()},x={other.peer_url}",
        ]
        new.command = cluster.command(new, *flags)
        assert f"x={other.peer_url}, which is not a member" in start_expecting_failure(
            new
        )


def test_member_with_lost_data_does_not_start(cluster: Cluster) -> None:
    """A member that has lost its votes and log must be removed and re-added."""
    member = cluster.followers()[0]
    member.kill()
    for state in ("new", "existing"):
        shutil.rmtree(member.data_dir, ignore_errors=True)
        member.command = cluster.command(member, f"--initial-cluster-state={state}")
        assert "its data is missing" in start_expecting_failure(member)


def test_removed_id_is_not_bootstrapped_again(cluster: Cluster) -> None:
    """With its first flags, an emptied member is refused until it is added, then joins."""
    member = cluster.followers()[0]
    member.kill()
    shutil.rmtree(member.data_dir)
    others = cluster.running()
    cluster.ctl("member", "remove", member.member_id, on=others)
    assert "member add" in start_expecting_failure(member)
    assert not member.data_dir.exists()
    cluster.ctl(
        "member", "add", member.name, f"--peer-urls={member.peer_url}", on=others
    )
    member.start()
    cluster.ctl("put", "back", "1", on=member)


def test_member_with_stale_data_stops(cluster: Cluster) -> None:
    """A member with a stale copy of its data stops unless it may repair itself."""
    stale = cluster.followers()[0]
    stale.stop()
    shutil.copytree(stale.data_dir, cluster.path / "copy")
    stale.start()
    others = [m for m in cluster.members.values() if m is not stale]
    cluster.ctl("put", "more", "1", on=others)
    stale.stop()
    shutil.rmtree(stale.data_dir)
    (cluster.path / "copy").rename(stale.data_dir)
    stale.command = cluster.command(stale, "--self-repair=false")
    for _ in range(2):
        assert "lost or replaced by an old copy" in start_expecting_failure(stale)
    stale.command = cluster.command(stale)
    stale.start()
    assert cluster.ctl("get", "more", "--consistency=s", on=stale) == "more\n1\n"


def test_force_new_cluster(cluster: Cluster) -> None:
    """``--force-new-cluster`` makes a survivor the only member and keeps its data."""
    cluster.ctl("put", "kept", "1")
    cluster.kill()
    survivor = cluster.members["b"]
    survivor.command = cluster.command(survivor, "--force-new-cluster")
    survivor.start()
    assert cluster.ctl("get", "kept", on=survivor) == "kept\n1\n"
    assert cluster.ctl("member", "list", on=survivor).count("started") == 1
    cluster.ctl("put", "kept", "2", on=survivor)
    survivor.command = cluster.command(survivor)
    survivor.restart(kill=True)
    assert cluster.ctl("get", "kept", on=survivor) == "kept\n2\n"
