"""A replica returns results only after entries are durable and applied."""

from __future__ import annotations

import errno
import os
from typing import Any
from unittest.mock import Mock, patch

import pytest

from revstore import errors
from revstore.errors import ApiError, ConfigError, CorruptionError, StorageError
from revstore.proto import membership_pb2, rpc_pb2
from revstore.types import ApplyResult
from revstore_member.replica.settings import PluginChoice
from revstore_member.state.requests import Tag
from tests.support.members.virtual_shell import VirtualShell


def test_results_wait_for_log_sync(shell: VirtualShell) -> None:
    """Even a single member syncs its log before acknowledging (etcd #14370)."""
    shell.serve()
    results = shell.put(b"k", b"v")
    shell.replica.pump()
    assert results == []
    assert shell.replica.store.get(b"k") is None
    shell.sync()
    assert results == [ApplyResult(2)]
    assert shell.replica.store.get(b"k") is not None


def test_proposals_during_a_sync_are_appended_later(shell: VirtualShell) -> None:
    """Proposals that arrive during a sync are appended in order after it."""
    shell.serve()
    first = shell.put(b"a")
    shell.replica.pump()
    second = shell.put(b"b")
    third = shell.put(b"c")
    shell.sync()
    revisions = [result[0].revision for result in (first, second, third)]
    assert revisions == [2, 3, 4]


def test_reads_wait_for_log_replay(shell: VirtualShell) -> None:
    """After a crash, reads wait until the log is replayed."""
    shell.serve()
    shell.wait(shell.put(b"k", b"v"))
    shell.crash()
    replica = shell.open(shell.path)
    reads: list[Any] = []
    replica.read(lambda error: reads.append((error, replica.store.get(b"k"))))
    replica.pump()
    assert reads == []
    shell.settle()
    assert reads[0][0] is None
    assert reads[0][1] is not None


@pytest.mark.parametrize("backend", ["memory", "lmdb", "rocksdb"])
def test_acknowledged_writes_survive_a_crash(shell: VirtualShell, backend: str) -> None:
    """All acknowledged writes survive a crash, whether or not they were flushed."""
    shell.serve(backend=backend)
    for number in range(50):
        shell.wait(shell.put(b"k%d" % number, b"v"))
        if number == 20:
            shell.advance(0.3)
    before = shell.replica.store.hash_kv(0)
    term = shell.replica.term
    shell.crash()
    replica = shell.serve(backend=backend)
    assert replica.store.revision == 51
    assert replica.store.hash_kv(0) == before
    assert replica.term == term + 1


def test_ids_match_etcd(shell: VirtualShell) -> None:
    """With default settings, the member and cluster IDs are the same as etcd's."""
    replica = shell.open(shell.path)
    assert replica.member_id == 0x8E9E05C52164694D
    assert replica.cluster_id == 0xCDF818194E3A8C32


def test_rejects_oversized_request(shell: VirtualShell) -> None:
    """A proposal that exceeds ``max_request_bytes`` is rejected."""
    shell.serve(max_request_bytes=1000)
    results = shell.put(b"k", b"v" * 1000)
    assert results == [errors.REQUEST_TOO_LARGE]
    shell.settle()
    assert shell.replica.store.revision == 1


@pytest.mark.skipif(not hasattr(os, "fdatasync"), reason="needs fdatasync")
def test_failed_sync_stops_replica(shell: VirtualShell) -> None:
    """After a failed sync, both pending and new requests fail."""
    replica = shell.serve()
    results = shell.put(b"k")
    error = OSError(errno.EIO, "disk gone")
    with patch.object(os, "fdatasync", side_effect=error), pytest.raises(StorageError):
        shell.sync()
    replica.pump()
    assert replica.stopped
    assert isinstance(results[0], ApiError)
    assert results[0].code == errors.Code.UNAVAILABLE
    assert "disk gone" in results[0].message
    later = shell.put(b"l")
    assert isinstance(later[0], ApiError)


def test_expired_lease_is_revoked(shell: VirtualShell) -> None:
    """The leader revokes an expired lease, which deletes its keys."""
    shell.serve()
    shell.wait(shell.propose(Tag.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(TTL=5, ID=7)))
    shell.wait(shell.put(b"k", b"v", lease=7))
    shell.advance(4.0)
    assert shell.replica.store.get(b"k") is not None
    shell.advance(3.0)
    assert shell.replica.store.get(b"k") is None
    assert not shell.replica.store.system.lease_exists(7)


def test_leases_are_extended_after_a_restart(shell: VirtualShell) -> None:
    """After a restart, each lease gets its full TTL again."""
    shell.serve()
    shell.wait(shell.propose(Tag.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(TTL=5, ID=7)))
    shell.advance(4.0)
    shell.crash()
    shell.serve()
    shell.advance(4.5)
    assert shell.replica.store.system.lease_exists(7)
    shell.advance(4.0)
    assert not shell.replica.store.system.lease_exists(7)


def test_nospace_alarm_rejects_puts(shell: VirtualShell) -> None:
    """Puts are rejected until the alarm is cleared, even after a restart."""
    shell.serve()
    alarm = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=3, alarm="NOSPACE")
    shell.wait(shell.propose(Tag.ALARM, alarm))
    assert shell.wait(shell.put(b"k")) == errors.NO_SPACE
    shell.crash()
    shell.serve()
    assert shell.wait(shell.put(b"k")) == errors.NO_SPACE
    alarm.action = alarm.DEACTIVATE
    shell.propose(Tag.ALARM, alarm)
    assert shell.wait(shell.put(b"k")) == ApplyResult(2)


def test_alarm_precedes_nospace_error(shell: VirtualShell) -> None:
    """A client that gets NO_SPACE also sees the alarm."""
    replica = shell.serve(quota_bytes=1000)
    assert replica.has_space(10)
    assert not replica.has_space(2000)
    rejections: list[tuple[ApiError, list[int]]] = []

    def on_rejected(error: ApiError) -> None:
        alarms = [alarm.memberID for alarm in replica.alarms.members()]
        rejections.append((error, alarms))

    replica.reject_over_quota(on_rejected)
    replica.reject_over_quota(on_rejected)
    assert not rejections
    shell.settle()
    replica.reject_over_quota(on_rejected)
    assert rejections == [(errors.NO_SPACE, [replica.member_id])] * 3


def test_unsynced_entries_are_not_purged(shell: VirtualShell) -> None:
    """The log keeps all entries that the backend may need after a crash."""
    shell.serve(backend="lmdb", snapshot_count=20, catchup_entries=5)
    for number in range(100):
        shell.wait(shell.put(b"k%d" % number))
        shell.clock.time += 0.2
        shell.replica.tick()
        shell.settle()
    recovered = shell.replica.store.flushes.durable_index
    assert recovered >= 80
    assert shell.replica.wal.first_index() <= recovered - 5
    shell.crash()
    replica = shell.serve(backend="lmdb")
    assert replica.store.revision == 101


def test_rejects_truncated_log(shell: VirtualShell) -> None:
    """A member does not start if the log lacks entries that the backend has applied."""
    shell.serve(backend="lmdb")
    for number in range(5):
        shell.wait(shell.put(b"k%d" % number))
    shell.close()
    for file in (shell.path / "member" / "wal").glob("*.wal"):
        file.unlink()
    with pytest.raises(CorruptionError, match=r"\.wal is missing"):
        VirtualShell().open(shell.path, backend="lmdb")


def test_rejects_wrong_backend(shell: VirtualShell) -> None:
    """A data directory can only be opened with the backend that created it."""
    shell.open(shell.path, backend="lmdb")
    shell.close()
    with pytest.raises(ConfigError, match="created with backend 'lmdb'"):
        VirtualShell().open(shell.path, backend="rocksdb")


def test_proposals_time_out(shell: VirtualShell) -> None:
    """A proposal that never becomes durable fails with etcd's timeout error."""
    shell.serve()
    results = shell.put(b"k")
    shell.replica.pump()
    shell.clock.time += 8.0
    shell.replica.tick()
    assert results == [errors.TIMEOUT]


@pytest.mark.parametrize(
    ("mode", "retention", "expected"), [("revision", 3, 8), ("periodic", 100, 11)]
)
def test_auto_compaction(
    shell: VirtualShell, mode: str, retention: int, expected: int
) -> None:
    """History is compacted once it falls outside the retention window."""
    shell.serve(
        auto_compaction_mode=mode, auto_compaction_retention=retention, heartbeat_s=10.0
    )
    for number in range(10):
        shell.wait(shell.put(b"k%d" % number))
    shell.advance(90.0)
    assert shell.replica.store.compact_revision < 1
    shell.advance(220.0)
    assert shell.replica.store.compact_revision == expected


def test_election_on_slow_disk(shell: VirtualShell) -> None:
    """Regression: a single voter restarted its campaign on every tick."""
    replica = shell.open(shell.path, consensus=PluginChoice("raft"))
    replica.pump()
    for _ in range(5):
        shell.clock.time += 0.1
        replica.tick()
    assert replica.consensus.status().term == 2
    shell.settle()
    assert replica.is_leader
    assert shell.wait(shell.put(b"k")) == ApplyResult(2)


def test_leader_loss_is_reported(shell: VirtualShell) -> None:
    """The callback fires once, after three election timeouts without a leader."""
    replica = shell.open(
        shell.path,
        consensus=PluginChoice("raft"),
        name="a",
        initial_cluster={"a": ("http://a:1",), "b": ("http://b:1",)},
        peer_urls=("http://a:1",),
    )
    calls: list[float] = []
    replica.events.leader_lost.add(lambda: calls.append(shell.clock.time))
    start = shell.clock.time
    shell.advance(10.0)
    assert len(calls) == 1
    assert 3.0 <= calls[0] - start <= 3.3


def test_downgrade_survives_restart(shell: VirtualShell) -> None:
    """The status reports the downgrade target until the downgrade is canceled."""
    shell.serve()
    begin = membership_pb2.DowngradeInfoSetRequest(enabled=True, ver="3.5.0")
    shell.wait(shell.propose(Tag.DOWNGRADE_INFO_SET, begin))
    shell.crash()
    shell.serve()
    assert shell.replica.status().downgrade_target == "3.5.0"
    end = membership_pb2.DowngradeInfoSetRequest(enabled=False)
    shell.wait(shell.propose(Tag.DOWNGRADE_INFO_SET, end))
    assert shell.replica.status().downgrade_target == ""


def test_apply_error_stops_replica(shell: VirtualShell) -> None:
    """The entry is applied in full after a restart."""
    replica = shell.serve()
    results = shell.put(b"k", b"v")
    with patch.object(replica.machine, "begin", side_effect=KeyError("bug")):
        shell.sync()
    assert replica.stopped
    assert isinstance(results[0], ApiError)
    shell.crash()
    assert shell.serve().store.get(b"k") is not None


def test_callback_errors_are_isolated(shell: VirtualShell) -> None:
    """An exception in one request's callback does not affect other requests."""
    replica = shell.serve()
    request, broken = rpc_pb2.PutRequest(key=b"a"), Mock(side_effect=KeyError("bug"))
    replica.propose(Tag.PUT, request.SerializeToString(), request, broken)
    assert shell.wait(shell.put(b"b")) == ApplyResult(3)
    assert not replica.stopped


def test_cluster_version_has_no_patch_number(shell: VirtualShell) -> None:
    """Regression: the initial version was too high for etcd members to join."""
    shell.serve().cluster.version = ""
    assert shell.replica.cluster_version.endswith(".0")


def test_failed_tick_stops_replica(shell: VirtualShell) -> None:
    """A member must not keep running without heartbeats and timeouts."""
    with patch.object(shell.serve().space, "tick", side_effect=ZeroDivisionError):
        shell.replica.tick()
    assert isinstance(shell.replica.failure, ZeroDivisionError)


def test_members_flush_at_different_times(cluster) -> None:
    """A quorum is then free of flushes, and none exceeds the interval of 2 seconds."""
    cluster.advance(2.5)
    cluster["a"].write(b"key")
    unflushed = set()
    for _ in range(22):
        cluster.advance(0.1)
        unflushed.add(sum(m.replica.store.layers.active.dirty for m in cluster.up))
    assert unflushed == {3, 2, 1, 0}
