"""The snapshot stream: framing, consistency, bounded memory, permissions."""

from __future__ import annotations

import hashlib
from pathlib import Path

import pytest

from revstore import errors
from revstore.api.inprocess import DirectStream
from revstore.api.read_views import READ_VIEWS_MAX
from revstore.api.snapshot_stream import BLOB_BYTES
from revstore.backup.bolt.reader import BoltFile
from revstore.proto import kv_pb2
from revstore.proto import rpc_pb2 as r
from tests.api.member import FakeMember
from tests.api.test_kv import allow, fill


def drain(member: FakeMember, stream: DirectStream) -> list[r.SnapshotResponse]:
    """All messages of a snapshot."""
    responses = []
    while not stream.over or stream.queue:
        member.run()
        responses += [
            r.SnapshotResponse.FromString(message) for message in stream.take_all()
        ]
    assert stream.error is None
    return responses


@pytest.mark.parametrize("count", [0, 3, 3000])
def test_stream_framing(member: FakeMember, count: int) -> None:
    """Blobs of at most 32 KiB count down the remaining bytes, then the SHA-256 follows.

    There are no headers, and etcd's client accepts the total length.
    """
    fill(member, count, 50)
    responses = drain(
        member, member.stream("Maintenance/Snapshot", r.SnapshotRequest())
    )
    data = b"".join(message.blob for message in responses[:-1])
    assert responses[-1].blob == hashlib.sha256(data).digest()
    assert (len(data) + 32) % 512 == 32
    left = len(data)
    for message in responses:
        assert not message.HasField("header")
        assert message.version == "3.6.0"
        assert len(message.blob) <= BLOB_BYTES
        left -= len(message.blob) if message is not responses[-1] else 0
        assert message.remaining_bytes == left
    assert left == 0


def test_snapshot_is_point_in_time(member: FakeMember, tmp_path: Path) -> None:
    """Writes, flushes and compactions while the file is sent do not show in it."""
    fill(member, 5000, 100)
    stream = member.stream("Maintenance/Snapshot", r.SnapshotRequest())
    for _ in range(20):
        member.turn()
    for number in range(200):
        member.put(b"key%06d" % number, b"new")
    member.call("KV/Compact", r.CompactionRequest(revision=5100), r.CompactionResponse)
    member.store.flush()
    path = tmp_path / "db"
    path.write_bytes(b"".join(message.blob for message in drain(member, stream)))
    with BoltFile(path) as file:
        pairs = [pair for part in file.rows(b"key") for pair in part]
    rows = [kv_pb2.KeyValue.FromString(row) for _, row in pairs]
    assert len(rows) == 5000
    assert max(row.mod_revision for row in rows) == 5001


def test_slow_client_uses_bounded_memory(member: FakeMember) -> None:
    """Only a few blobs are queued for a stalled client; a disconnect frees the rest."""
    fill(member, 5000, 1000)
    stream = member.stream(
        "Maintenance/Snapshot", r.SnapshotRequest(), queue_messages_max=4
    )
    member.run()
    assert 4 <= len(stream.queue) < 30
    stream.cancel()
    assert member.run() == 0


def test_snapshot_needs_root(member: FakeMember) -> None:
    """With auth enabled, only root can take a snapshot."""
    ann, root = allow(member)
    path, request = "Maintenance/Snapshot", r.SnapshotRequest()
    assert member.stream(path, request).error == errors.USER_EMPTY
    assert member.stream(path, request, ann).error == errors.PERMISSION_DENIED
    assert drain(member, member.stream(path, request, root))


def test_clients_cannot_use_up_the_read_views(member: FakeMember) -> None:
    """Calls beyond the limit wait until others have ended or were canceled.

    Regression: 2,100 concurrent Hash calls left LMDB no reader for a flush, which
    stopped the member.
    """
    fill(member, 2000, 100)
    path, request = "Maintenance/Snapshot", r.SnapshotRequest()
    many = range(READ_VIEWS_MAX)
    for call in [member.begin("Maintenance/Hash", r.HashRequest()) for _ in many]:
        call.cancel()
    streams = [member.stream(path, request, queue_messages_max=1) for _ in many]
    waiting = member.begin("Maintenance/Hash", r.HashRequest())
    member.run()
    assert all(stream.queue for stream in streams)
    assert waiting.outcome is None
    streams[0].cancel()
    member.run()
    assert waiting.result()
