"""The snapshot stream: framing, consistency, bounded memory, permissions."""

from __future__ import annotations

import hashlib
from pathlib import Path
from unittest.mock import patch

import pytest

from revstore import errors
from revstore.proto import kv_pb2
from revstore.proto import rpc_pb2 as r
from revstore_member.api.read_views import READ_VIEWS_MAX, ReadViews
from revstore_member.api.snapshot_stream import BLOB_BYTES
from revstore_member.backup.bolt.reader import BoltFile
from tests.plugins.member.api.content import fill, set_up_auth
from tests.support.members.fake import FakeMember

PATH, REQUEST = "Maintenance/Snapshot", r.SnapshotRequest()


@pytest.mark.parametrize("count", [0, 3, 3000])
def test_stream_framing(member: FakeMember, count: int) -> None:
    """Each blob is at most 32 KiB and reports the bytes left. The SHA-256 comes last.

    There are no headers, and etcd's client accepts the total length.
    """
    fill(member, count, 50)
    responses = member.drain(member.stream(PATH, REQUEST), r.SnapshotResponse)
    data = b"".join(message.blob for message in responses[:-1])
    assert responses[-1].blob == hashlib.sha256(data).digest()
    assert (len(data) + 32) % 512 == 32
    remaining = len(data)
    for message in responses:
        assert not message.HasField("header")
        assert message.version == "3.6.0"
        assert len(message.blob) <= BLOB_BYTES
        remaining -= len(message.blob) if message is not responses[-1] else 0
        assert message.remaining_bytes == remaining
    assert remaining == 0


def test_snapshot_is_point_in_time(member: FakeMember, tmp_path: Path) -> None:
    """Writes, flushes and compactions during the transfer do not affect the file."""
    fill(member, 5000, 100)
    stream = member.stream(PATH, REQUEST)
    for _ in range(20):
        member.turn()
    for number in range(200):
        member.put(b"key%06d" % number, b"new")
    member.rpc("KV/Compact", revision=5100)
    member.store.flushes.flush()
    path = tmp_path / "db"
    responses = member.drain(stream, r.SnapshotResponse)
    path.write_bytes(b"".join(message.blob for message in responses))
    with BoltFile(path) as file:
        pairs = [pair for part in file.rows(b"key") for pair in part]
    rows = [kv_pb2.KeyValue.FromString(row) for _, row in pairs]
    assert len(rows) == 5000
    assert max(row.mod_revision for row in rows) == 5001


def test_slow_client_uses_bounded_memory(member: FakeMember) -> None:
    """A stalled client has only a few blobs queued; disconnecting ends the transfer."""
    fill(member, 5000, 1000)
    stream = member.stream(PATH, REQUEST, capacity=4)
    member.run()
    assert 4 <= len(stream.queue) < 30
    with patch.object(ReadViews, "close", autospec=True) as close_view:
        stream.cancel()
        assert member.run() == 0
    close_view.assert_called_once()
    close_view.call_args.args[1].close()


def test_snapshot_needs_root(member: FakeMember) -> None:
    """With auth enabled, only root can take a snapshot."""
    ann, root = set_up_auth(member)
    assert member.stream(PATH, REQUEST).error == errors.USER_EMPTY
    assert member.stream(PATH, REQUEST, ann).error == errors.PERMISSION_DENIED
    assert member.drain(member.stream(PATH, REQUEST, root), r.SnapshotResponse)


@pytest.mark.slow
def test_read_views_are_limited(member: FakeMember) -> None:
    """Calls beyond the limit wait until others finish or are canceled.

    Regression: 2,100 concurrent Hash calls used up LMDB's reader slots, so a flush
    failed and stopped the member.
    """
    fill(member, 2000, 100)
    slots = range(READ_VIEWS_MAX)
    for call in [member.begin("Maintenance/Hash", r.HashRequest()) for _ in slots]:
        call.cancel()
    streams = [member.stream(PATH, REQUEST, capacity=1) for _ in slots]
    waiting = member.begin("Maintenance/Hash", r.HashRequest())
    member.run()
    assert all(stream.queue for stream in streams)
    assert waiting.outcome is None
    streams[0].cancel()
    member.run()
    assert waiting.result()
