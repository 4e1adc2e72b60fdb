"""No reader holds compaction back, and a physical compaction frees the quota."""

from random import Random

import pytest

from revstore import errors
from revstore.proto import rpc_pb2 as r
from revstore_member.api.inprocess import open_stream

pytestmark = pytest.mark.slow

KEYS = 200
VALUE_BYTES = 5000
EVERYTHING = {"key": b"\0", "range_end": b"\0"}
STREAMS = {
    "/etcdserverpb.KV/RangeStream": [
        r.RangeRequest(**EVERYTHING),
        r.RangeRequest(**EVERYTHING, revision=KEYS - 1, serializable=True),
        r.RangeRequest(**EVERYTHING, keys_only=True, limit=KEYS - 1),
    ],
    "/etcdserverpb.Watch/Watch": [
        r.WatchRequest(create_request=EVERYTHING),
        r.WatchRequest(
            create_request={**EVERYTHING, "start_revision": 1, "prev_kv": True}
        ),
    ],
    "/etcdserverpb.Maintenance/Snapshot": [r.SnapshotRequest()],
}


def write_all(member, seed):
    random = Random(seed)
    for number in range(KEYS):
        member.put(b"%03d" % number, random.randbytes(VALUE_BYTES))
    member.cluster.settle()


def compact(member):
    revision = member.replica.store.revision
    member.request("KV/Compact", r.CompactionRequest(revision=revision, physical=True))


def stall(member, path, request, messages):
    """Open a stream and read some messages; return the stream and those."""
    stream = open_stream(member.table, path, queue_messages_max=1)
    stream.push(request)
    return stream, read(member, stream, messages)


def read(member, stream, count):
    messages = []
    member.cluster.settle()
    while len(messages) < count and (message := stream.take()) is not None:
        messages.append(message)
        member.cluster.settle()
    return messages


@pytest.mark.parametrize("backend", ["memory", "lmdb", "rocksdb"])
def test_stalled_streams_do_not_delay_compaction(make_cluster, backend):
    """Every streaming method is stalled after each of its first messages."""
    member = make_cluster(count=1, backends={"a": backend})["a"]
    write_all(member, 1)
    requests = {path: [b""] for path, method in member.table.items() if method.stream}
    for path, samples in STREAMS.items():
        requests[path] += [request.SerializeToString() for request in samples]
    streams = [
        stall(member, path, request, messages)[0]
        for path, samples in requests.items()
        for request in samples
        for messages in range(3)
    ]
    write_all(member, 2)
    compact(member)
    assert member.replica.store.removed_revision == member.replica.store.revision
    for stream in streams:
        stream.cancel()
    member.cluster.settle()


@pytest.mark.parametrize("backend", ["memory", "lmdb", "rocksdb"])
def test_catch_up_waits_for_the_disk_off_the_loop(make_cluster, monkeypatch, backend):
    """Writes and a compaction go on meanwhile, and leave the watcher's rows intact."""
    member = make_cluster(count=1, backends={"a": backend})["a"]
    for value in b"1", b"2", b"3":
        member.write(b"key", value)
    member.request("Maintenance/Defragment", r.DefragmentRequest())
    path = "/etcdserverpb.Watch/Watch"
    jobs = []
    with monkeypatch.context() as patch:
        patch.setattr(member, "run_in_reader", lambda *job: jobs.append(job))
        stream, messages = stall(member, path, STREAMS[path][1].SerializeToString(), 9)
        assert len(messages) == 1
        member.write(b"key", b"4")
        member.request("KV/Compact", r.CompactionRequest(revision=5))
        member.request("Maintenance/Defragment", r.DefragmentRequest())
    for job in jobs:
        member.run_in_reader(*job)
    responses = map(r.WatchResponse.FromString, read(member, stream, 9))
    events = [event for response in responses for event in response.events]
    assert [e.prev_kv.value + e.kv.value for e in events] == [b"1", b"12", b"23", b"4"]
    member.cluster.advance(1)
    assert member.replica.store.removed_revision == 5


@pytest.mark.parametrize("messages", range(4))
@pytest.mark.parametrize("is_overtaken", [False, True])
def test_resumed_range_stream_is_never_wrong(make_cluster, messages, is_overtaken):
    """It fails if its revision is gone, and survives a compaction up to that revision."""
    member = make_cluster(count=1)["a"]
    write_all(member, 1)
    call = (
        "/etcdserverpb.KV/RangeStream",
        r.RangeRequest(**EVERYTHING).SerializeToString(),
    )
    _, expected = stall(member, *call, KEYS)
    stream, received = stall(member, *call, messages)
    compact(member)
    write_all(member, 2)
    if is_overtaken:
        compact(member)
    received += read(member, stream, KEYS)
    assert stream.error == (errors.COMPACTED if is_overtaken else None)
    assert received == (expected[: messages + 1] if is_overtaken else expected)


@pytest.mark.parametrize("backend", ["memory", "lmdb", "rocksdb"])
@pytest.mark.parametrize(("kept", "quota_bytes"), [(0, 1 << 30), (140, 1_900_000)])
def test_quota_reflects_physical_compaction(make_cluster, backend, kept, quota_bytes):
    """The space is free when the call returns, with no time for another flush."""
    cluster = make_cluster(count=1, backends={"a": backend}, quota_bytes=quota_bytes)
    member, space = cluster["a"], cluster["a"].replica.space
    write_all(member, 1)
    member.request("Maintenance/Defragment", r.DefragmentRequest())
    before = space.flushed_bytes
    deletion = r.DeleteRangeRequest(key=b"%03d" % kept, range_end=b"\0")
    member.request("KV/DeleteRange", deletion)
    request = r.CompactionRequest(revision=member.replica.store.revision, physical=True)
    call = member.call("KV/Compact", request)
    sizes = []
    call.on_done = lambda _: sizes.append(space.flushed_bytes)
    assert isinstance(cluster.wait(call), bytes)
    assert before - sizes[0] > 0.9 * (KEYS - kept) * VALUE_BYTES
