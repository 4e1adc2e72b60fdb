"""The number of requests that archiving and restoring make."""

from random import Random

import pytest

from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from revstore_archive import downloads
from revstore_archive.commit_times import FILE, SPARE_RECORDS
from tests.plugins.archive.simulation import MemoryBucket, World, denied
from tests.plugins.archive.support import follower_listings_max

pytestmark = pytest.mark.slow


def run_for(world, seconds):
    """Write five values of 400 bytes a second."""
    request, random = InternalRaftRequest(), Random(1)
    for _ in range(seconds):
        for _ in range(5):
            request.header.ID += 1
            request.put.key = b"lease/%d" % (request.header.ID % 20)
            request.put.value = random.randbytes(20) * 20
            world.commit(request.SerializeToString())
        world.sleep(1 - 50e-6)
        for member in world.members:
            member.step(member.archiver.workers)


@pytest.mark.timeout(0)
@pytest.mark.long
@pytest.mark.parametrize(
    ("interval_s", "may_delete"), [(1, True), (60, True), (1, False)]
)
def test_a_day(interval_s, may_delete, tmpfs_path, monkeypatch, long_run):
    """The day ends just before the next base. Without ``--long``, it has 30 minutes."""

    def link(actor, kind, name, action):
        if kind == "DELETE" and not may_delete:
            raise denied(kind)
        return action()

    # A directory costs nothing, so the leader looks at it every second.
    monkeypatch.setattr(MemoryBucket, "is_remote", True)
    flags = {"archive_interval": f"{interval_s}s", "archive_retention": "7d"}
    world = World(1, tmpfs_path, monkeypatch, **flags)
    world.link, seconds = link, 86_000 if long_run else 1800
    with world.store:
        run_for(world, 130)
        world.requests.clear()
        run_for(world, seconds)
        counts = world.requests.copy()
        world.leader.stop()
        monkeypatch.setattr(downloads, "DOWNLOADS", 6)
        assert world.restore()[0] == world.store.hashes()
    fetched = world.requests["restore", "GET"] + world.requests["restore", "LIST"]
    billed = (counts["a", "PUT"] + counts["a", "LIST"]) * interval_s / seconds
    print(counts, f"{billed=:.3f} {fetched=} stored={len(world.objects)}")  # noqa: T201
    for follower in "bc":
        assert {kind for actor, kind in counts if actor == follower} == {"GET", "LIST"}
        assert counts[follower, "LIST"] <= follower_listings_max(seconds)
    assert 0.95 < billed <= 1.1
    assert fetched <= 500
    assert len(world.objects) <= 500 or not may_delete
    assert (tmpfs_path / "a" / FILE).stat().st_size < 50 * (SPARE_RECORDS + 1000)
