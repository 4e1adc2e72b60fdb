"""No paused backup, snapshot or upload makes a store run out of its quota."""

from contextlib import ExitStack, closing, contextmanager
from random import Random
from types import SimpleNamespace

import pytest

from revstore.errors import ApiError, StorageError, Unavailable
from revstore.interfaces.consensus import Message, MessageType
from revstore.proto import rpc_pb2 as r
from revstore_member.api.inprocess import open_stream
from revstore_member.backup.feed import MemberFeed
from revstore_member.server.external.transfers import snapshot_to_save
from revstore_rocksdb import cutoff
from tests.support.clock import ManualClock
from tests.support.members.virtual_cluster import VirtualCluster

pytestmark = pytest.mark.slow

QUOTA_BYTES = 8_000_000
VALUE_BYTES = 200_000


@contextmanager
def backup_stream(member):
    """Each of these yields a function that reads on, and the error of a cut-off."""
    path = "/etcdserverpb.Maintenance/Snapshot"
    stream = open_stream(member.table, path, queue_messages_max=1)
    stream.push(b"")

    def read():
        for _ in range(20):
            if (message := stream.take()) is not None:
                return message
            member.cluster.settle()
        if stream.error is not None:
            raise stream.error
        return None

    yield read, ApiError
    stream.cancel()


@contextmanager
def peer_snapshot(member):
    ready = []
    message = Message(MessageType.SNAP, 7, member.id, member.replica.term)
    member.replica.snapshots.start_sending(message, ready.append)
    member.cluster.until(lambda: ready)
    with closing(ready[0]) as outgoing:
        yield outgoing.read, StorageError


@contextmanager
def archive_base(member):
    with closing(MemberFeed(member.replica).open_backup()) as stream:
        yield stream.read, StorageError


@contextmanager
def external_log_snapshot(member):
    """Any error but Unavailable would stop the member."""
    member.replica.open_snapshot((views := []).append)
    member.cluster.until(lambda: views)
    with views[0] as view:
        chunks = iter(snapshot_to_save(view, 1).chunks)
        yield lambda: next(chunks, None), Unavailable


def write(member, random, prefix, count):
    for number in range(count):
        member.write(b"%b%d" % (prefix, number), random.randbytes(VALUE_BYTES))
    compact(member)


def compact(member):
    revision = member.replica.store.revision
    member.request("KV/Compact", r.CompactionRequest(revision=revision, physical=True))


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """The clock by which RocksDB tells that a reader has paused."""
    clock = ManualClock()
    monkeypatch.setattr(cutoff, "native", SimpleNamespace(monotonic=clock.now))
    return clock


@pytest.fixture(params=["lmdb", "rocksdb"])
def member(request, tmp_path):
    """A member whose keys take 60% of its quota."""
    options = {"backend": request.param, "quota_bytes": QUOTA_BYTES}
    with VirtualCluster(tmp_path, count=1, **options) as cluster:
        write(cluster.elect("a"), Random(0), b"old", 24)
        yield cluster["a"]


@pytest.mark.sample(
    "lmdb-backup_stream",
    "lmdb-peer_snapshot",
    "rocksdb-archive_base",
    "rocksdb-external*",
)
@pytest.mark.parametrize(
    "copy", [backup_stream, peer_snapshot, archive_base, external_log_snapshot]
)
def test_paused_copy_is_cut_off(member, copy, clock):
    """The store reuses the space of what the copy still needs; only the copy fails."""
    random = Random(1)
    with copy(member) as (read, error):
        while not read():
            pass
        member.request("KV/DeleteRange", r.DeleteRangeRequest(key=b"o", range_end=b"p"))
        compact(member)
        write(member, random, b"new", 24)
        for _ in range(5):
            write(member, random, b"new", 6)
            clock.time += cutoff.PAUSE_S / 2
        assert not member.replica.alarms.members()
        assert member.replica.store.size_bytes < 2 * QUOTA_BYTES
        with pytest.raises(error, match="outgrew its quota"):
            list(iter(read, None))
    assert member.replica.failure is None


def test_copy_survives_moderate_writes(member):
    """A pause alone does not end it."""
    with archive_base(member) as (read, _):
        for number in range(3):
            member.write(b"key", Random(number).randbytes(VALUE_BYTES))
            member.cluster.advance(2.5)
        assert sum(map(len, iter(read, None))) > 24 * VALUE_BYTES


@pytest.mark.parametrize("member", ["rocksdb"], indirect=True)
@pytest.mark.parametrize("copy", [backup_stream, peer_snapshot, archive_base])
def test_running_copy_survives_merges(member, copy, clock):
    """Its bytes are unchanged, although its rows stop counting toward the quota."""
    for value in b"1", b"2", b"3":
        member.write(b"key", value)
        member.request("KV/DeleteRange", r.DeleteRangeRequest(key=b"old" + value))
    with copy(member) as (read, _):
        expected = list(iter(read, None))
    with copy(member) as (read, _):
        chunks = [read()]
        member.request("KV/DeleteRange", r.DeleteRangeRequest(key=b"k", range_end=b"p"))
        compact(member)
        assert member.replica.space.flushed_bytes < VALUE_BYTES
        write(member, Random(1), b"new", 24)
        for _ in range(3):
            chunks += [read() for _ in range(len(expected) // 5)]
            clock.time += cutoff.PAUSE_S * 0.9
            member.write(b"key", b"")
            member.request("Maintenance/Defragment", r.DefragmentRequest())
        assert [*chunks, *iter(read, None)] == expected


@pytest.mark.parametrize("member", ["rocksdb"], indirect=True)
def test_old_files_are_bounded(member):
    """Each copy keeps other files, and none has paused for long."""
    with ExitStack() as copies:
        for _ in range(9):
            copies.enter_context(archive_base(member))
            write(member, Random(1), b"key", 1)
            size = member.replica.store.size_bytes
            assert size < (cutoff.FILE_QUOTAS_MAX + 1) * QUOTA_BYTES
