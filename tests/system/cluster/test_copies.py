"""Servers that start on copies of a running cluster's directories."""

from __future__ import annotations

import shutil

import pytest

from tests.support.cluster import Cluster
from tests.support.releases import BEFORE_DEPLOYMENTS, release

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

WAITS = "runs on a copy, and leaves its peers alone"


@pytest.fixture
def make_cluster(tmp_path):
    clusters = []

    def make(name, *flags):
        (tmp_path / name).mkdir()
        clusters.append(Cluster(tmp_path / name, ("lmdb",) * 2, flags))
        return clusters[-1]

    yield make
    for cluster in clusters:
        cluster.kill()


def copy_directories(original, copy):
    """Copy a stopped cluster, which had one write."""
    original.start()
    original.ctl("put", "kept", "1")
    for name, member in original.members.items():
        member.stop()
        shutil.copytree(member.data_dir, copy.members[name].data_dir)


def start_waiting(copy):
    for member in copy.members.values():
        member.spawn()
    for member in copy.members.values():
        member.wait_for_log(lambda log: WAITS in log or None)


def assert_undisturbed(original):
    for member in original.members.values():
        original.ctl("put", "original", member.name, on=member)
        assert "rejected" not in member.run_log_text
    assert original.ctl("member", "list").count("started") == 2


@pytest.mark.long
def test_copy_in_another_deployment(make_cluster):
    """It waits even while the original is down, and can become a cluster of its own."""
    original = make_cluster("live", "--auto-membership")
    copy = make_cluster("copy", "--auto-membership", "--initial-cluster-token=copy")
    copy_directories(original, copy)
    start_waiting(copy)
    original.start()

    survivor, other = copy.members.values()
    other.kill()
    shutil.rmtree(other.data_dir)
    survivor.command.append("--force-new-cluster-once=1")
    survivor.restart()
    other.start()
    copy.ctl("put", "kept", "copy", on=other)
    members = copy.ctl("member", "list")
    assert survivor.peer_url in members
    assert all(member.peer_url not in members for member in original.members.values())
    assert original.ctl("get", "kept") == "kept\n1\n"
    assert_undisturbed(original)


@pytest.mark.sample("tcp-False")
@pytest.mark.parametrize(
    ("transport", "is_released"), [("tcp", False), ("grpc", False), ("tcp", True)]
)
def test_copy_with_the_same_token(make_cluster, tmp_path, transport, is_released):
    """It finds the original at its stored URL, and remembers that."""
    original = make_cluster("live", f"--peer-transport={transport}")
    copy = make_cluster("copy", f"--peer-transport={transport}")
    if is_released:
        program = release(BEFORE_DEPLOYMENTS, tmp_path / "release")
        for member in original.members.values():
            member.command[:1] = program
    copy_directories(original, copy)
    original.start()
    start_waiting(copy)
    assert_undisturbed(original)
    original.kill()
    copy.kill()
    start_waiting(copy)


def test_copy_that_starts_first(make_cluster):
    """It cannot know at first, and stops as soon as the original is back."""
    original, copy = make_cluster("live"), make_cluster("copy")
    copy_directories(original, copy)
    member = copy.members["a"]
    member.spawn()
    member.wait_for_log(lambda log: log.count("a peer does not respond") > 1 or None)
    for each in original.members.values():
        each.spawn()
    assert member.wait() == 1
    assert "runs on a copy" in member.run_log_text
    for each in original.members.values():
        original.await_ready(each)
    original.ctl("put", "kept", "2")


def test_forced_copy_that_cannot_tell(make_cluster):
    """It takes its own URLs, although the token is the same and the original is down."""
    original, copy = make_cluster("live"), make_cluster("copy")
    copy_directories(original, copy)
    member = copy.members["a"]
    member.command.append("--force-new-cluster")
    member.start()
    assert member.peer_url in copy.ctl("member", "list", on=member)


def test_moved_member_with_another_token(make_cluster):
    """Its peers call it at its new URL, which shows that it is no copy."""
    original = Cluster(make_cluster("live").path, ("lmdb",) * 3)
    with original:
        original.start()
        moved = original.members["c"]
        member_id = moved.member_id
        moved.stop()
        moved.peer_url = f"http://{original.hosts()}:2380"
        arguments = ("update", member_id, f"--peer-urls={moved.peer_url}")
        original.ctl("member", *arguments, on=original.running())
        moved.command = original.command(moved, "--initial-cluster-token=other")
        moved.start()
        original.ctl("put", "kept", "1", on=moved)
