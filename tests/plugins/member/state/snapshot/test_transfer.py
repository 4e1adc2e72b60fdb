"""Sending and installing snapshots, step by step on a virtual clock."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count, groupby, pairwise
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import msgspec
import pytest

from revstore import errors
from revstore.errors import ApiError, CorruptionError
from revstore.interfaces.consensus import Message, MessageType, Snapshot
from revstore.proto import rpc_pb2
from revstore.types import SnapshotMeta
from revstore_member.replica.settings import PluginChoice
from revstore_member.replica.storage import snapshots
from revstore_member.replica.storage.snapshots import (
    LOG_RETENTION_S,
    IncomingSnapshot,
    Offer,
    OutgoingSnapshot,
    SnapshotRejected,
)
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.snapshot.format import decode_header, encode_header
from tests.plugins.member.state.snapshot.support import assert_same_data, flip_bit
from tests.support.members.virtual_cluster import (
    UNSYNCED_LOG,
    VirtualCluster,
    copy_snapshot,
)

KEYS = 24


class LaggingCluster(VirtualCluster):
    """A cluster whose third member needs a snapshot, which the test delivers."""

    def __init__(self, path: Path) -> None:
        wal = PluginChoice("segment", {**UNSYNCED_LOG, "segment_bytes": 512})
        super().__init__(
            path, snapshot_count=5, catchup_entries=5, backend="lmdb", wal=wal
        )
        self.leader, self.lagging = self.elect("a"), self["c"]
        self.sender = self.leader.replica.snapshots
        self.intercepted: list[OutgoingSnapshot] = []
        self.deliver = lambda sender, outgoing: self.intercepted.append(outgoing)

    @property
    def receiver(self) -> snapshots.Snapshots:
        return self.lagging.replica.snapshots

    def write_keys(self, keys: int) -> None:
        for number in range(keys):
            self.leader.write(b"key%d" % number, b"value")
            self.advance(0.2)

    def fall_behind(self) -> None:
        """Make the third member lag until the leader offers it a snapshot."""
        self.leader.write(b"before")
        self.advance(0.5)
        self.partition("c")
        self.write_keys(KEYS)
        self.heal()
        self.until(lambda: self.intercepted)
        self.outgoing = self.intercepted.pop()

    def accept(self) -> IncomingSnapshot:
        return self.receiver.accept_offer(self.leader.id, self.outgoing.offer)

    def start_install(self, incoming: IncomingSnapshot | None = None) -> int:
        """Deliver the snapshot and return its index."""
        incoming = incoming or self.accept()
        copy_snapshot(self.outgoing, incoming)
        assert self.receiver.finish_receiving(incoming)
        self.sender.finish_sending(self.outgoing)
        return incoming.header.index

    def run_install_steps(self, steps: int) -> None:
        for _ in range(steps):
            self.lagging.thread_work.popleft()()

    def catch_up(self) -> None:
        self.until(lambda: self.lagging.replica.applied == self.leader.replica.applied)

    def spools(self) -> list[Path]:
        return list(self.lagging.path.glob("member/snapshot.*"))


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LaggingCluster]:
    with LaggingCluster(tmp_path) as cluster:
        cluster.fall_behind()
        yield cluster
        for outgoing in (cluster.outgoing, *cluster.intercepted):
            outgoing.close()


def test_lagging_member_gets_a_snapshot(cluster: LaggingCluster) -> None:
    """The member ends up with the leader's data and resumes log replication."""
    cluster.start_install()
    cluster.catch_up()
    cluster.leader.write(b"after")
    cluster.catch_up()
    for member in (cluster.leader, cluster.lagging):
        member.replica.store.flushes.flush()
    assert_same_data(cluster.leader.replica.backend, cluster.lagging.replica.backend)
    assert cluster.spools() == []


def test_reads_are_rejected_during_install(cluster: LaggingCluster) -> None:
    """Partial state is never visible, but the membership stays readable."""
    member, replica = cluster.lagging, cluster.lagging.replica
    everything = rpc_pb2.RangeRequest(key=b"\x00", range_end=b"\x00", serializable=True)
    incoming = cluster.accept()
    assert member.call("KV/Range", everything).result()
    cluster.start_install(incoming)
    steps = 0
    while replica.installing:
        assert member.call("KV/Range", everything).outcome == errors.INSTALLING
        with pytest.raises(ApiError, match="installing a snapshot"):
            replica.store.get(b"before")
        assert len(replica.cluster.members()) == 3
        cluster.run_install_steps(1)
        steps += 1
    assert steps > 9
    cluster.catch_up()
    response = member.call("KV/Range", everything).result()
    assert rpc_pb2.RangeResponse.FromString(response).count == KEYS + 1


def test_range_that_spans_an_install_fails(cluster: LaggingCluster) -> None:
    """A range fails rather than mixing rows from before and after the install."""
    store = cluster.lagging.replica.store
    txn = store.begin()
    txn.put(b"second", b"so that the first chunk is not the last")
    txn.commit()
    chunks = store.range_chunks(RangeQuery(b"\x00", b"\x00"), rows=1)
    assert next(chunks).kvs
    cluster.start_install()
    cluster.catch_up()
    with pytest.raises(ApiError) as raised:
        list(chunks)
    assert raised.value == errors.INSTALLING


def test_heartbeats_during_install(cluster: LaggingCluster) -> None:
    """The leader must not mistake a long install for a dead member."""
    cluster.start_install()
    leader, lagging = cluster.leader.replica, cluster.lagging.replica
    term, last_index = leader.term, lagging.wal.last_index()
    cluster.partition("b")
    with patch.object(cluster.lagging, "run_thread_work"):
        results = cluster.leader.put(b"concurrent")
        cluster.advance(5.0)
    assert lagging.installing
    assert lagging.wal.last_index() == last_index
    assert results == []
    assert (leader.is_leader, leader.term) == (True, term)
    cluster.until(lambda: results)
    assert not isinstance(results[0], ApiError)
    cluster.heal()
    cluster.catch_up()


@pytest.mark.slow
def test_crash_during_install(cluster: LaggingCluster) -> None:
    """A member killed between any two steps catches up after a restart."""
    for steps in count(0, 3):
        with patch.object(snapshots, "LOG_RETENTION_S", 0.0):
            index = cluster.start_install()
        cluster.run_install_steps(steps)
        finished = not cluster.lagging.replica.installing
        cluster.lagging.crash()
        cluster.lagging.start()
        assert cluster.spools() == []
        if steps:  # Only a crash before the first step keeps the old state.
            assert cluster.lagging.replica.applied == index, f"after {steps} steps"
        if finished:
            break
        cluster.fall_behind()
    assert steps > 3, "no crash was in the middle of the install"
    cluster.deliver = cluster.deliver_snapshot
    cluster.catch_up()


def test_close_during_install(cluster: LaggingCluster) -> None:
    """Shutdown neither waits for an install nor marks a partial one as complete."""
    index = cluster.start_install()
    cluster.run_install_steps(4)
    cluster.lagging.replica.stop()
    cluster.lagging.close()
    cluster.lagging.start()
    assert cluster.lagging.replica.applied == index
    cluster.catch_up()
    assert cluster.intercepted == []


def test_write_order(cluster: LaggingCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """An install writes the inbox, log and backend in order, then clears the inbox."""
    incoming, replica, spy = cluster.accept(), cluster.lagging.replica, Mock()
    owners = {
        "commit": incoming.spool,
        "save_snapshot": replica.wal,
        "write": replica.backend,
        "clear": replica.snapshots._inbox,
    }
    for name, owner in owners.items():
        getattr(spy, name).side_effect = getattr(owner, name)
        monkeypatch.setattr(owner, name, getattr(spy, name))
    cluster.start_install(incoming)
    while replica.installing:
        cluster.run_install_steps(1)
    calls = groupby(name for name, _, _ in spy.mock_calls)
    assert [name for name, _ in calls] == list(owners)
    cluster.catch_up()


@pytest.mark.parametrize("fault", ["corrupted", "interrupted"])
def test_failed_transfer_is_retried(cluster: LaggingCluster, fault: str) -> None:
    """The receiver discards the data, and the leader starts over."""
    incoming = cluster.accept()
    if fault == "corrupted":
        incoming.write(flip_bit(b"".join(iter(cluster.outgoing.read, None))))
        with pytest.raises(CorruptionError, match="corrupt"):
            incoming.finish()
    else:
        incoming.write(next(iter(cluster.outgoing.read, None)))
    assert cluster.spools() != []
    cluster.receiver.discard(incoming)
    assert cluster.spools() == []
    cluster.deliver = cluster.deliver_snapshot
    cluster.sender.finish_sending(cluster.outgoing, fault)
    cluster.catch_up()


def test_retries_back_off(cluster: LaggingCluster) -> None:
    """The pause after a failed transfer doubles up to a limit."""
    failed_at: list[float] = []

    def fail(sender: object, outgoing: OutgoingSnapshot) -> None:
        failed_at.append(cluster.clock.time)
        cluster.sender.finish_sending(outgoing, "no space left")

    cluster.deliver = fail
    with patch.object(snapshots, "RETRY_TIMEOUTS_MAX", 2):
        fail(None, cluster.outgoing)
        cluster.until(lambda: len(failed_at) == 9)
    pauses = [later - earlier for earlier, later in pairwise(failed_at)]
    expected = [0, 0.1, 0.2, 0.4, 0.8, 1.6, 2, 2]
    assert pauses == pytest.approx([pause + 0.15 for pause in expected], abs=0.16)
    cluster.deliver = cluster.deliver_snapshot
    cluster.catch_up()


def test_invalid_offers_are_rejected(cluster: LaggingCluster) -> None:
    """The cluster ID, sender, encoding, index and term are all checked."""
    leader, lagging = cluster.leader.id, cluster.lagging
    good = msgspec.msgpack.decode(cluster.outgoing.offer, type=Offer)

    def make_offer(**changes: Any) -> bytes:
        header = msgspec.structs.replace(decode_header(good.header), **changes)
        return msgspec.msgpack.encode(Offer(good.message, encode_header(header)))

    heartbeat = Message(MessageType.HEARTBEAT, to=lagging.id, sender=leader, term=99)
    lagging.replica.consensus.step(heartbeat)
    for sender, offer, reason in (
        (leader, make_offer(cluster_id=0xBAD), "cluster id mismatch: got bad"),
        (leader + 1, make_offer(), "not a snapshot for this member"),
        (leader, b"garbage", "malformed offer"),
        (leader, make_offer(index=10_000), "not a snapshot for this member"),
        (leader, make_offer(), "older than 99"),
    ):
        with pytest.raises(SnapshotRejected, match=reason):
            cluster.receiver.accept_offer(sender, offer)
    assert cluster.spools() == []


@pytest.mark.slow
def test_repeated_offer(cluster: LaggingCluster) -> None:
    """A repeated offer restarts the transfer, unless the install has begun."""
    first, second = cluster.accept(), cluster.accept()
    assert (first.is_obsolete, second.is_obsolete) == (True, False)
    cluster.receiver.discard(first)
    cluster.start_install(second)
    with pytest.raises(SnapshotRejected, match="another snapshot"):
        cluster.accept()
    cluster.catch_up()
    before = len(cluster.wire)
    with pytest.raises(SnapshotRejected, match="already has"):
        cluster.accept()
    cluster.lagging.settle()
    assert len(cluster.wire) > before, "the member should report its position"


def test_inline_snapshot_is_ignored(cluster: LaggingCluster) -> None:
    """A SNAP message whose data was never transferred is safely ignored."""
    replica = cluster.lagging.replica
    meta = SnapshotMeta(10_000, 1, cluster.leader.replica.consensus.status().conf_state)
    for data in (b"", b"1", b"whole"):
        snapshot, request = Snapshot(meta, data), cluster.outgoing.message
        replica.receive([msgspec.structs.replace(request, snapshot=snapshot)])
    replica.pump()
    assert not replica.installing
    assert not replica.stopped


def test_log_is_retained_for_the_receiver(cluster: LaggingCluster) -> None:
    """The leader retains its log so that the receiver needs no second snapshot."""
    needed = cluster.outgoing.first_needed_index
    cluster.write_keys(40)
    # That entry itself is needed too, because the next append carries its term.
    assert cluster.leader.replica.wal.first_index() <= needed
    assert cluster.sender.purgeable(10_000) == needed - 1
    cluster.start_install()
    assert cluster.sender.purgeable(10_000) == needed - 1
    cluster.catch_up()
    assert cluster.intercepted == []
    cluster.clock.time += LOG_RETENTION_S + 1
    assert cluster.sender.purgeable(10_000) == 10_000


def test_deposed_leader_stops_sending(cluster: LaggingCluster) -> None:
    """A deposed leader abandons the transfer, which the receiver would reject."""
    assert cluster.sender.is_current(cluster.outgoing)
    cluster.leader.replica.transfer_leader(cluster["b"].id, lambda error: None)
    cluster.until(lambda: cluster["b"].replica.is_leader)
    assert not cluster.sender.is_current(cluster.outgoing)
    cluster.sender.finish_sending(cluster.outgoing, "canceled")


def test_second_transfer_supersedes_the_first(cluster: LaggingCluster) -> None:
    """There is one transfer per member, and only the latest is reported."""
    first, sender = cluster.outgoing, cluster.sender
    sender.start_sending(first.message, cluster.intercepted.append)
    cluster.settle()
    assert first.is_obsolete
    assert not sender.is_current(first)
    with patch.object(cluster.leader.replica.consensus, "report_snapshot") as report:
        sender.finish_sending(first, "canceled")
        sender.finish_sending(cluster.intercepted.pop())
    report.assert_called_once_with(first.message.to, True)
