"""A member whose committed entries were overwritten elsewhere stops."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from revstore.errors import DivergedError, OutdatedError
from revstore.proto import rpc_pb2
from tests.support.members.virtual_cluster import (
    MakeCluster,
    VirtualCluster,
    VirtualMember,
)

pytestmark = pytest.mark.slow


def take_copy(member: VirtualMember, copy: Path) -> None:
    member.close()
    shutil.copytree(member.path, copy)
    member.start()


def restore_copy(member: VirtualMember, copy: Path) -> None:
    member.crash()
    shutil.rmtree(member.path)
    shutil.move(copy, member.path)
    member.start()


def restart_and_elect(cluster: VirtualCluster, name: str) -> None:
    for member in cluster.up:
        member.close()
        member.start()
    cluster.elect(name)


@pytest.mark.sample("*-2-*")
@pytest.mark.parametrize("knows_commit", [True, False])
@pytest.mark.parametrize("later_writes", [0, 2, 5])
@pytest.mark.parametrize("history", ["later term", "same term", "same term, then more"])
def test_overwritten_entries_are_never_served(
    make_cluster: MakeCluster,
    tmp_path: Path,
    history: str,
    later_writes: int,
    knows_commit: bool,
) -> None:
    """After a stale copy's vote, "a" stops or returns what the others return."""
    cluster = make_cluster(backend="lmdb")
    a, b, c = cluster.members.values()
    a.write(b"x", b"old")
    b.close()
    take_copy(c, tmp_path / "copy")
    if history != "later term":
        restart_and_elect(cluster, "a")
    if not knows_commit:
        cluster.should_drop = lambda sender, to, data: to == a.id
    for _ in range(2):
        a.put(b"x", b"lost")
    cluster.settle()
    cluster.stop_dropping()
    a.close()
    restore_copy(c, tmp_path / "copy")
    b.start()
    cluster.elect("b")
    for _ in range(later_writes):
        b.write(b"y")
    if history == "same term, then more":
        restart_and_elect(cluster, "b")
    a.start()
    outcomes = []
    for _ in range(5):
        outcomes.append(
            cluster.wait(a.call("KV/Range", rpc_pb2.RangeRequest(key=b"x")))
        )
        cluster.advance(0.2)
    assert not [
        item for item in outcomes if isinstance(item, bytes) and b"lost" in item
    ]
    if knows_commit or (later_writes and history != "later term"):
        assert isinstance(a.replica.failure, DivergedError)
    else:
        assert b"old" in outcomes[-1]
    assert not b.replica.stopped
    assert not c.replica.stopped


def test_stale_copy_does_not_commit_replaced_entries(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    """A copy with an uncommitted tail is outdated even though it is long enough."""
    cluster = make_cluster(backend="lmdb")
    a = cluster["a"]
    cluster.partition("a")
    for _ in range(3):
        a.put(b"x", b"never committed")
    cluster.settle()
    take_copy(a, tmp_path / "copy")
    cluster.until(cluster.leaders)
    cluster.heal()
    cluster.advance(1)
    restore_copy(a, tmp_path / "copy")
    cluster.advance(1)
    assert isinstance(a.replica.failure, OutdatedError)
    assert a.replica.store.get(b"x") is None


def test_initial_members_may_name_each_other_differently(tmp_path: Path) -> None:
    """Each member writes the first entries itself, so their data is no evidence."""
    with VirtualCluster(tmp_path) as cluster:
        urls = cluster.urls
        for member in cluster.members.values():
            member.close()
            shutil.rmtree(member.path)
            cluster.urls = {
                name if name == member.name else f"{name} for {member.name}": url
                for name, url in urls.items()
            }
            member.start()
        cluster.settle()
        cluster.elect("a").write(b"x")
        assert [member.replica.failure for member in cluster.up] == [None] * 3
