"""The file format is compatible with etcd in both directions."""

from __future__ import annotations

import os
import shutil
import subprocess
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.message import DecodeError

from revstore.interfaces.wal import WalRecovery
from revstore.proto import raft_internal_pb2, raft_pb2
from revstore.types import Entry, EntryType
from revstore_wal.log import SegmentWal
from revstore_wal.options import SegmentOptions
from tests.support.etcd import start_etcd

EXPECTED = [(f"key{n:02}".encode(), b"v" * n * 20) for n in range(30)]
FAST_ELECTION: dict[str, Any] = {"heartbeat_interval": 20, "election_timeout": 200}
pytestmark = [
    pytest.mark.etcd,
    pytest.mark.slow,
    pytest.mark.skipif(
        not (shutil.which("etcd") and shutil.which("etcdctl")),
        reason="needs etcd and etcdctl",
    ),
]


def etcdctl(url: str, *arguments: str | bytes) -> bytes:
    command = ["etcdctl", f"--endpoints={url}", *arguments]
    env = os.environ | {"ETCDCTL_API": "3"}
    return subprocess.check_output(command, env=env, timeout=30)


@pytest.fixture(scope="module")
def etcd_wal(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return an etcd server's WAL directory after 30 puts."""
    data = tmp_path_factory.mktemp("etcd") / "data"
    with start_etcd(data, **FAST_ELECTION) as etcd:
        for key, value in EXPECTED:
            etcdctl(etcd.url, "put", key, value)
        etcd.stop()
    return data / "member" / "wal"


def read_copy(source: Path, target: Path) -> tuple[WalRecovery, list[Entry]]:
    shutil.copytree(source, target)
    with closing(SegmentWal(target, b"", False)) as wal:
        return wal.recovery(), wal.read(wal.first_index(), wal.last_index() + 1)


def decode_puts(entries: list[Entry]) -> list[tuple[bytes, bytes]]:
    """Return the puts in a log, skipping the v2 requests that etcd 3.4 also writes."""
    puts = []
    for entry in entries:
        if entry.type is EntryType.NORMAL and entry.data:
            try:
                request = raft_internal_pb2.InternalRaftRequest.FromString(entry.data)
            except DecodeError:
                continue
            if request.HasField("put"):
                puts.append((request.put.key, request.put.value))
    return puts


def test_reads_log_written_by_etcd(etcd_wal: Path, tmp_path: Path) -> None:
    """etcd's entries, hard state and metadata are decoded."""
    recovery, entries = read_copy(etcd_wal, tmp_path / "wal")
    assert decode_puts(entries) == EXPECTED
    assert [entry.index for entry in entries] == list(range(1, len(entries) + 1))
    change = raft_pb2.ConfChange.FromString(entries[0].data)
    assert entries[0].type is EntryType.CONF_CHANGE
    assert recovery.hard_state.vote == change.node_id != 0
    assert recovery.hard_state.term == entries[-1].term
    assert recovery.hard_state.commit >= len(entries) - 1
    assert recovery.truncated_bytes == 0
    assert recovery.metadata


def test_appends_to_log_written_by_etcd(etcd_wal: Path, tmp_path: Path) -> None:
    """Entries can be appended to a log that etcd has created."""
    recovery, entries = read_copy(etcd_wal, tmp_path / "wal")
    new_entries = [Entry(recovery.hard_state.term, recovery.last_index + 1, b"ours")]
    with closing(SegmentWal(tmp_path / "wal", b"", False)) as wal:
        wal.append(None, new_entries)
    assert read_copy(tmp_path / "wal", tmp_path / "after")[1] == entries + new_entries


@pytest.mark.parametrize("segment_bytes", [SegmentOptions().segment_bytes, 4096])
def test_etcd_reads_our_log(etcd_wal: Path, tmp_path: Path, segment_bytes: int) -> None:
    """etcd can read and extend our log, with batch headers and multiple segments."""
    recovery, entries = read_copy(etcd_wal, tmp_path / "wal")
    target = tmp_path / "data" / "member" / "wal"
    options = SegmentOptions(segment_bytes=segment_bytes, zero_bytes=1024)
    wal = SegmentWal(target, recovery.metadata, False, options)
    for entry in entries:
        state = recovery.hard_state if entry is entries[-1] else None
        wal.append(state, [entry])
        wal.sync()
    wal.close()
    with start_etcd(tmp_path / "data", **FAST_ELECTION) as etcd:
        lines = etcdctl(etcd.url, "get", "", "--prefix").splitlines()
        assert lines == [line for pair in EXPECTED for line in pair]
        etcdctl(etcd.url, "put", "theirs", "1")
        etcd.stop()
    _, after = read_copy(target, tmp_path / "after")
    assert after[: len(entries)] == entries
    assert decode_puts(after) == [*EXPECTED, (b"theirs", b"1")]
