"""The background scrub finds dormant damage, and any damage stops the member."""

from __future__ import annotations

from pathlib import Path

import pytest

from revstore.errors import ApiError, Code, CorruptionError
from revstore.proto import rpc_pb2
from revstore_member.api.inprocess import invoke
from revstore_member.api.service import build_table
from revstore_member.replica.settings import PluginChoice
from tests.support.faults.damage import flip_pattern
from tests.support.members.virtual_cluster import UNSYNCED_LOG
from tests.support.members.virtual_shell import VirtualShell

LOG = PluginChoice("segment", {**UNSYNCED_LOG, "tail_bytes_max": 0})
MARK = b"nobody reads this"


def serve(shell: VirtualShell, keys: int, **settings: object) -> None:
    """Open a member that has ``keys`` values of 1 kB, and one with ``MARK``."""
    shell.serve(backend="lmdb", wal=LOG, **settings)
    shell.put(b"marked", MARK)
    for number in range(keys):
        shell.put(b"k%d" % number, bytes(1000))
    shell.settle()
    shell.replica.flusher.when_flushed(lambda error: None)
    shell.settle()


@pytest.mark.parametrize("pattern", ["member/lmdb/data.mdb", "member/wal/*.wal"])
def test_finds_dormant_damage(
    shell: VirtualShell, tmp_path: Path, pattern: str
) -> None:
    """By default, damage in the backend or the log stops an idle member."""
    serve(shell, 3)
    shell.advance(1)
    replica = shell.replica
    assert (replica.scrubber.passes, replica.scrubber.progress) == (1, 1.0)
    flip_pattern(next(tmp_path.glob(pattern)), MARK)
    shell.clock.time += replica.settings.scrub_interval_s
    shell.advance(1)
    assert isinstance(replica.damage, CorruptionError)
    assert "damaged" in replica.stop_error().message


@pytest.mark.slow
def test_rate_limit(shell: VirtualShell) -> None:
    """A pass takes as long as the rate demands, and is followed by the pause."""
    serve(shell, 1000, scrub_rate_bytes=200_000, scrub_interval_s=5.0)
    scrubber, started_at = shell.replica.scrubber, shell.clock.time
    while not scrubber.passes:
        shell.advance(0.1)
    assert scrubber.bytes > 2_000_000
    duration_s = shell.clock.time - started_at
    assert duration_s == pytest.approx(scrubber.bytes / 200_000, abs=0.5)
    verified = scrubber.bytes
    shell.advance(4.8)
    assert scrubber.bytes == verified
    shell.advance(0.5)
    assert scrubber.bytes > verified


@pytest.mark.parametrize(
    ("path", "request_"),
    [
        ("KV/Range", rpc_pb2.RangeRequest(key=b"marked")),
        ("KV/Range", rpc_pb2.RangeRequest(key=b"a", range_end=b"z")),
        ("KV/Put", rpc_pb2.PutRequest(key=b"marked", prev_kv=True)),
        ("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"marked", prev_kv=True)),
        ("Maintenance/HashKV", rpc_pb2.HashKVRequest()),
        ("Maintenance/Hash", rpc_pb2.HashRequest()),
    ],
)
def test_any_request_stops_a_damaged_member(
    shell: VirtualShell, tmp_path: Path, path: str, request_: object
) -> None:
    """Without the scrub, damage lies dormant until a request reads the row."""
    serve(shell, 3, scrub_interval_s=0)
    shell.close()
    flip_pattern(tmp_path / "member" / "lmdb" / "data.mdb", MARK)
    replica = shell.serve(backend="lmdb", wal=LOG, scrub_interval_s=0)
    shell.advance(0.5)
    assert not replica.stopped
    table, data = build_table(replica), request_.SerializeToString()
    call = invoke(table, f"/etcdserverpb.{path}", data)
    shell.settle()
    assert isinstance(call.outcome, ApiError)
    assert call.outcome.code == Code.UNAVAILABLE
    assert isinstance(replica.damage, CorruptionError)
