"""A replica returns results only after entries are durable and applied."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import Any

import pytest

from revstore import errors
from revstore.errors import ApiError, ConfigError, CorruptionError, StorageError
from revstore.proto import membership_pb2, rpc_pb2
from revstore.replica.settings import PluginChoice
from revstore.requests import Tag
from revstore.types import ApplyResult
from tests.replica.virtual import VirtualShell


def test_results_wait_for_the_sync(shell: VirtualShell) -> None:
    """A single member must not acknowledge a write before its log is synced (etcd
    #14370)."""
    shell.serve()
    results = shell.put(b"k", b"v")
    shell.replica.pump()
    assert results == []
    assert shell.replica.store.get(b"k") is None
    shell.replica.wal.sync()
    shell.replica.pump()
    assert results == [ApplyResult(2)]
    assert shell.replica.store.get(b"k") is not None


def test_proposals_during_a_sync_are_appended_later(shell: VirtualShell) -> None:
    """Proposals that arrive during a sync are appended in order after it."""
    shell.serve()
    first = shell.put(b"a")
    shell.replica.pump()
    second = shell.put(b"b")
    third = shell.put(b"c")
    shell.replica.pump()
    shell.replica.wal.sync()
    shell.replica.pump()
    revisions = [result[0].revision for result in (first, second, third)]
    assert revisions == [2, 3, 4]


def test_reads_wait_for_the_replay(shell: VirtualShell, tmp_path: Path) -> None:
    """After a crash, reads wait until the log is replayed."""
    shell.serve()
    shell.put(b"k", b"v")
    shell.settle()
    shell.crash()
    replica = shell.open(tmp_path)
    reads: list[Any] = []
    replica.read(lambda error: reads.append((error, replica.store.get(b"k"))))
    replica.pump()
    assert reads == []
    shell.settle()
    assert reads
    assert reads[0][0] is None
    assert reads[0][1] is not None


@pytest.mark.parametrize("backend", ["memory", "lmdb", "rocksdb"])
def test_acknowledged_writes_survive_a_crash(shell: VirtualShell, backend: str) -> None:
    """All acknowledged writes exist after a crash, whether or not they were flushed."""
    shell.serve(backend=backend)
    for number in range(50):
        shell.put(b"k%d" % number, b"v")
        shell.settle()
        if number == 20:
            shell.advance(0.3)
    before = shell.replica.store.hash_kv(0)
    term = shell.replica.term
    shell.crash()
    replica = shell.serve(backend=backend)
    assert replica.store.revision == 51
    assert replica.store.hash_kv(0) == before
    assert replica.term == term + 1


def test_ids_equal_etcds(shell: VirtualShell, tmp_path: Path) -> None:
    """With default settings, member and cluster have the same ids as in etcd."""
    replica = shell.open(tmp_path)
    assert replica.member_id == 0x8E9E05C52164694D
    assert replica.cluster_id == 0xCDF818194E3A8C32


def test_a_request_that_is_too_large_is_rejected(shell: VirtualShell) -> None:
    """A proposal that exceeds ``max_request_bytes`` is rejected."""
    shell.serve(max_request_bytes=1000)
    results = shell.put(b"k", b"v" * 1000)
    assert results == [errors.REQUEST_TOO_LARGE]
    shell.settle()
    assert shell.replica.store.revision == 1


def test_a_failed_sync_stops_the_replica(
    shell: VirtualShell, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a failed sync, pending and new requests fail."""
    replica = shell.serve()

    def fail(descriptor: int) -> None:
        raise OSError(errno.EIO, "disk gone")

    monkeypatch.setattr(os, "fdatasync", fail)
    results = shell.put(b"k")
    replica.pump()
    with pytest.raises(StorageError):
        replica.wal.sync()
    replica.pump()
    monkeypatch.undo()
    assert replica.stopped
    assert isinstance(results[0], ApiError)
    assert results[0].code == errors.Code.UNAVAILABLE
    assert "disk gone" in results[0].message
    later = shell.put(b"l")
    assert isinstance(later[0], ApiError)


def test_an_expired_lease_is_revoked(shell: VirtualShell) -> None:
    """The leader revokes an expired lease, which deletes its keys."""
    shell.serve()
    shell.propose(Tag.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(TTL=5, ID=7))
    shell.settle()
    shell.put(b"k", b"v", lease=7)
    shell.settle()
    shell.advance(4.0)
    assert shell.replica.store.get(b"k") is not None
    shell.advance(3.0)
    assert shell.replica.store.get(b"k") is None
    assert not shell.replica.store.lease_exists(7)


def test_leases_are_extended_after_a_restart(shell: VirtualShell) -> None:
    """After a restart, each lease is extended by its full TTL."""
    shell.serve()
    shell.propose(Tag.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(TTL=5, ID=7))
    shell.settle()
    shell.advance(4.0)
    shell.crash()
    shell.serve()
    shell.advance(4.5)
    assert shell.replica.store.lease_exists(7)
    shell.advance(4.0)
    assert not shell.replica.store.lease_exists(7)


def test_the_nospace_alarm_rejects_puts(shell: VirtualShell) -> None:
    """Puts are rejected until the alarm is cleared, even after a restart."""
    shell.serve()
    raised = rpc_pb2.AlarmRequest(action=1, memberID=3, alarm=1)  # type: ignore[arg-type]
    shell.propose(Tag.ALARM, raised)
    shell.settle()
    put = shell.put(b"k")
    shell.settle()
    assert put == [errors.NO_SPACE]
    shell.crash()
    shell.serve()
    again = shell.put(b"k")
    shell.settle()
    assert again == [errors.NO_SPACE]
    cleared = rpc_pb2.AlarmRequest(action=2, memberID=3, alarm=1)  # type: ignore[arg-type]
    shell.propose(Tag.ALARM, cleared)
    last = shell.put(b"k")
    shell.settle()
    assert last == [ApplyResult(2)]


def test_the_alarm_is_raised_before_the_error_is_returned(shell: VirtualShell) -> None:
    """A client that gets NO_SPACE finds the alarm in the alarm list."""
    replica = shell.serve(quota_bytes=1000)
    assert replica.has_space(10)
    assert not replica.has_space(2000)
    rejections: list[tuple[ApiError, list[int]]] = []

    def on_rejected(error: ApiError) -> None:
        alarms = [alarm.memberID for alarm in replica.alarms.members()]
        rejections.append((error, alarms))

    replica.reject_for_space(on_rejected)
    replica.reject_for_space(on_rejected)
    assert not rejections
    shell.settle()
    replica.reject_for_space(on_rejected)
    assert rejections == [(errors.NO_SPACE, [replica.member_id])] * 3


def test_unsynced_entries_are_not_purged(shell: VirtualShell) -> None:
    """The log keeps all entries that the backend may need after a crash."""
    shell.serve(backend="lmdb", snapshot_count=20, catchup_entries=5)
    for number in range(100):
        shell.put(b"k%d" % number)
        shell.settle()
        shell.clock.time += 0.2
        shell.replica.tick()
        shell.settle()
    recovered = shell.replica.store.durable_index
    assert recovered >= 80
    assert shell.replica.wal.first_index() <= recovered - 5
    shell.crash()
    replica = shell.serve(backend="lmdb")
    assert replica.store.revision == 101


def test_a_log_without_applied_entries_is_rejected(
    shell: VirtualShell, tmp_path: Path
) -> None:
    """A member does not start if the log lacks entries that the backend has applied."""
    shell.serve(backend="lmdb")
    for number in range(5):
        shell.put(b"k%d" % number)
        shell.settle()
    shell.close()
    for file in (tmp_path / "member" / "wal").glob("*.wal"):
        file.unlink()
    with pytest.raises(CorruptionError, match="write-ahead log ends at"):
        VirtualShell().open(tmp_path, backend="lmdb")


def test_a_directory_of_another_backend_is_rejected(
    shell: VirtualShell, tmp_path: Path
) -> None:
    """A data directory can only be opened with the backend that created it."""
    shell.open(tmp_path, backend="lmdb")
    shell.close()
    with pytest.raises(ConfigError, match="created with backend 'lmdb'"):
        VirtualShell().open(tmp_path, backend="rocksdb")


def test_proposals_time_out(shell: VirtualShell) -> None:
    """A proposal whose entry does not become durable fails with etcd's timeout
    error."""
    shell.serve()
    results = shell.put(b"k")
    shell.replica.pump()
    shell.clock.time += 8.0
    shell.replica.tick()
    assert results == [errors.TIMEOUT]


def test_automatic_compaction(shell: VirtualShell) -> None:
    """In mode "revision", the store is compacted every five minutes, except for the
    newest revisions."""
    shell.serve(
        auto_compaction_mode="revision", auto_compaction_retention=3, heartbeat_s=10.0
    )
    for number in range(10):
        shell.put(b"k%d" % number)
        shell.settle()
    shell.advance(310.0)
    assert shell.replica.store.compact_revision == 8


def test_a_slow_disk_does_not_prevent_an_election(
    shell: VirtualShell, tmp_path: Path
) -> None:
    """Regression: a single voter started a new campaign at each tick, and was never
    elected on a slow disk."""
    replica = shell.open(tmp_path, consensus=PluginChoice("raft"))
    replica.pump()
    for _ in range(5):
        shell.clock.time += 0.1
        replica.tick()
    assert replica.consensus.status().term == 2
    shell.settle()
    assert replica.is_leader
    results = shell.put(b"k")
    shell.settle()
    assert results == [ApplyResult(2)]


def test_a_lost_leader_is_reported_once(shell: VirtualShell, tmp_path: Path) -> None:
    """The callback is called once, after three election timeouts without a leader."""
    replica = shell.open(
        tmp_path,
        consensus=PluginChoice("raft"),
        name="a",
        initial_cluster={"a": ("http://a:1",), "b": ("http://b:1",)},
        peer_urls=("http://a:1",),
    )
    calls: list[float] = []
    replica.on_leader_lost = lambda: calls.append(shell.clock.time)
    start = shell.clock.time
    shell.advance(10.0)
    assert len(calls) == 1
    assert 3.0 <= calls[0] - start <= 3.3


def test_a_downgrade_survives_a_restart(shell: VirtualShell) -> None:
    """The status contains the target version of a downgrade until it is canceled."""
    shell.serve()
    begin = membership_pb2.DowngradeInfoSetRequest(enabled=True, ver="3.5.0")
    shell.propose(Tag.DOWNGRADE_INFO_SET, begin)
    shell.settle()
    shell.crash()
    shell.serve()
    assert shell.replica.status().downgrade_target == "3.5.0"
    end = membership_pb2.DowngradeInfoSetRequest(enabled=False)
    shell.propose(Tag.DOWNGRADE_INFO_SET, end)
    shell.settle()
    assert shell.replica.status().downgrade_target == ""


def test_an_error_during_apply_stops_the_replica(
    shell: VirtualShell, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The entry is applied completely after a restart."""
    replica = shell.serve()

    def broken(tag: int, request: object, info: object) -> ApplyResult:
        raise KeyError("bug")

    monkeypatch.setattr(replica.machine, "begin", broken)
    results = shell.put(b"k", b"v")
    replica.pump()
    replica.wal.sync()
    replica.pump()
    assert replica.stopped
    assert isinstance(results[0], ApiError)
    shell.crash()
    replica = shell.serve()
    assert replica.store.get(b"k") is not None


def test_an_exception_in_a_callback_is_isolated(shell: VirtualShell) -> None:
    """An exception in the callback of one request does not affect other requests."""
    replica = shell.serve()
    request = rpc_pb2.PutRequest(key=b"a")

    def broken(result: object) -> None:
        raise KeyError("bug")

    replica.propose(Tag.PUT, request.SerializeToString(), request, broken)
    results = shell.put(b"b")
    shell.settle()
    assert results == [ApplyResult(3)]
    assert not replica.stopped


def test_the_cluster_version_has_no_patch_number(shell: VirtualShell) -> None:
    """Regression: until the members had agreed, it was too high for etcd to join."""
    shell.serve()
    shell.replica.cluster.version = ""
    assert shell.replica.cluster_version.endswith(".0")


def test_a_failed_tick_stops_the_member(
    shell: VirtualShell, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A member must not continue without heartbeats and timeouts."""
    shell.serve()
    monkeypatch.setattr(shell.replica.space, "measure", lambda: 1 / 0)
    shell.replica.tick()
    assert isinstance(shell.replica.failure, ZeroDivisionError)
