"""Readers and former leaders whose objects are merged or expire between two requests."""

from itertools import count

import pytest

from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from revstore_archive import catalog, merging
from revstore_archive.inspection import list_ranges, verify_span
from revstore_archive.options import open_archive
from revstore_archive.selection import read_spans
from revstore_commands.offline.replay import ScratchStore
from tests.plugins.archive.simulation import URL, World

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _small_merges(monkeypatch):
    monkeypatch.setattr(merging, "FAN_IN", 3)
    monkeypatch.setattr(catalog, "SEGMENTS_PER_HEAD", 2)


def put(world):
    request = InternalRaftRequest(put={"key": b"key"})
    request.header.ID = len(world.entries) + 1
    world.commit(request.SerializeToString())


def work(world, seconds):
    for _ in range(seconds):
        world.sleep(1)
        put(world)
        world.leader.step()


def restore(world):
    revision = world.positions[-1].revision
    found, warnings = world.restore()
    assert (found.revision >= revision, warnings) == (True, "")


def verify(world):
    world.actor = "restore"
    archive, path = open_archive(URL, {}), world.directory / "verify"
    path.mkdir(exist_ok=True)
    for span in read_spans(archive):
        problems = list(span.problems)
        list_ranges(archive, span, problems)
        with ScratchStore(path) as store:
            problems += [v.problem for v in verify_span(archive, span, store, path)]
        assert not any(problems)


@pytest.mark.sample("merges-restore", "expiry-verify")
@pytest.mark.parametrize("read", [restore, verify])
@pytest.mark.parametrize(
    "flags",
    [{}, {"archive_base_interval": "8s", "archive_retention": "1s"}],
    ids=["merges", "expiry"],
)
def test_reader_sees_no_damage(read, flags, tmp_path):
    """Before each of its requests in turn, the leader replaces all that it has listed."""
    for step in count(1):
        (directory := tmp_path / f"{step}").mkdir()
        with pytest.MonkeyPatch.context() as patch:
            world, requests = World(1, directory, patch, **flags), count(1)

            def link(actor, kind, name, action, w=world, requests=requests, step=step):
                if actor == "restore" and next(requests) == step:
                    work(w, 12)
                return action()

            with world.store:
                work(world, 7)
                world.link = link
                read(world)
        if next(requests) <= step:
            break
    assert step > 10


def test_former_leader_stops_at_a_freed_name(tmp_path, monkeypatch):
    """It could be a diverged copy, so its segment must not count as archived."""
    world = World(1, tmp_path, monkeypatch)
    with world.store:
        work(world, 2)
        former, archived = world.leader, world.positions[-1].revision
        put(world)
        former.is_cut_off = True
        world.elect(world.members[1])
        work(world, 9)
        before = set(world.objects)
        former.archiver.workers["segments"].step(False)
        assert len(world.objects.keys() - before) == 1
        assert former.metric("revision") == archived
        assert world.restore()[0] == world.store.hashes()
