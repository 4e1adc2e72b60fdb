"""Sending and installing snapshots, step by step on a virtual clock."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

import msgspec
import pytest

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.backend import Backend
from revstore.interfaces.consensus import Message, MessageType, Snapshot
from revstore.proto import rpc_pb2
from revstore.replica import snapshots
from revstore.replica.settings import PluginChoice
from revstore.replica.snapshots import (
    LOG_RETENTION_S,
    IncomingSnapshot,
    Offer,
    OutgoingSnapshot,
    SnapshotRejected,
)
from revstore.state.apply.kv import apply_range
from revstore.state.mvcc.query import RangeQuery
from revstore.state.snapshot.format import decode_header, encode_header
from revstore.state.snapshot.install import Installation
from revstore.types import SnapshotMeta
from tests.replica.cluster import UNSYNCED_LOG, VirtualCluster
from tests.snapshot.support import content

KEYS = 24


class Stage:
    """Three members, one of which needs entries that the others have purged."""

    def __init__(self, path: Path) -> None:
        self.cluster = VirtualCluster(
            path,
            3,
            snapshot_count=5,
            catchup_entries=5,
            backend="lmdb",
            wal=PluginChoice("segment", {**UNSYNCED_LOG, "segment_bytes": 512}),
        )
        self.leader = self.cluster.elect("a")
        self.lagging = self.cluster["c"]
        self.intercepted: list[OutgoingSnapshot] = []
        self.real_deliver = self.cluster.deliver
        self.cluster.deliver = lambda sender, outgoing: self.intercepted.append(
            outgoing
        )

    def lag(self) -> None:
        """Partition the third member and write until it is too far behind."""
        self.put(b"before")
        self.cluster.advance(0.5)
        self.cluster.partition("c")
        for number in range(KEYS):
            self.put(b"key%d" % number)
            self.cluster.advance(0.2)

    def put(self, key: bytes) -> None:
        """One acknowledged write."""
        results = self.leader.put(key, b"value")
        self.cluster.until(lambda: results)
        assert not isinstance(results[0], ApiError)

    def wait_for_offer(self) -> OutgoingSnapshot:
        """Heal the partition and return the snapshot that the leader sends."""
        self.cluster.heal()
        self.cluster.until(lambda: self.intercepted)
        return self.intercepted.pop()

    def spools(self) -> list[Path]:
        """Return the snapshot files in the lagging member's directory."""
        return sorted((self.lagging.path / "member").glob("snapshot.*"))

    def transfer(self, outgoing: OutgoingSnapshot) -> IncomingSnapshot:
        """Transfer a snapshot, stopping short of ``finish_receiving``."""
        receiver = self.lagging.replica.snapshots
        incoming = receiver.accept_offer(self.leader.replica.member_id, outgoing.offer)
        while (piece := outgoing.read()) is not None:
            incoming.write(piece)
        incoming.finish()
        return incoming

    def start_install(self) -> IncomingSnapshot:
        """Deliver a snapshot, so that the lagging member starts to install it."""
        outgoing = self.wait_for_offer()
        incoming = self.transfer(outgoing)
        self.lagging.replica.snapshots.finish_receiving(incoming)
        finish_sending(self, outgoing)
        return incoming

    def caught_up(self) -> bool:
        """Whether the lagging member has applied what the leader has."""
        return self.lagging.replica.applied == self.leader.replica.applied


@pytest.fixture
def stage(tmp_path: Path) -> Iterator[Stage]:
    """A stage whose third member lags."""
    stage = Stage(tmp_path)
    stage.lag()
    yield stage
    for outgoing in stage.intercepted:
        outgoing.close()
    stage.cluster.close()


def finish_sending(stage: Stage, outgoing: OutgoingSnapshot, failure: str = "") -> None:
    """Report the outcome of a transfer to the leader."""
    stage.leader.replica.snapshots.finish_sending(outgoing, failure)


def test_lagging_member_gets_a_snapshot(stage: Stage) -> None:
    """It ends up with the leader's data and resumes log replication."""
    stage.cluster.deliver = stage.real_deliver
    stage.cluster.heal()
    stage.cluster.until(stage.caught_up)
    stage.put(b"after")
    stage.cluster.until(stage.caught_up)
    for member in (stage.leader, stage.lagging):
        member.replica.store.flush()
    theirs = content(stage.lagging.replica.backend)
    ours = content(stage.leader.replica.backend)
    assert {**theirs, "meta": []} == {**ours, "meta": []}
    assert stage.spools() == []


def test_reads_are_rejected_during_install(stage: Stage) -> None:
    """Partial state is never visible, but the membership stays readable."""
    outgoing = stage.wait_for_offer()
    incoming = stage.transfer(outgoing)
    replica = stage.lagging.replica
    everything = rpc_pb2.RangeRequest(key=b"\x00", range_end=b"\x00", serializable=True)
    assert apply_range(replica.store, everything).body
    assert replica.snapshots.finish_receiving(incoming)
    finish_sending(stage, outgoing)
    assert replica.installing
    steps = 0
    while replica.installing:
        call = stage.lagging.call("KV/Range", everything)
        with pytest.raises(ApiError, match="installing a snapshot"):
            call.result()
        with pytest.raises(ApiError, match="installing a snapshot"):
            replica.store.get(b"before")
        assert len(replica.cluster.members()) == 3
        stage.lagging.thread_work.popleft()()
        steps += 1
    assert steps > 9
    stage.cluster.until(stage.caught_up)
    response = stage.lagging.call("KV/Range", everything).result()
    assert rpc_pb2.RangeResponse.FromString(response).count == KEYS + 1


def test_range_that_spans_an_install_fails(stage: Stage) -> None:
    """Otherwise it would mix rows from the old and the new state."""
    outgoing = stage.wait_for_offer()
    incoming = stage.transfer(outgoing)
    store = stage.lagging.replica.store
    chunks = store.range_chunks(RangeQuery(b"\x00", b"\x00"), rows=1)
    first = next(chunks)
    assert first.kvs
    stage.lagging.replica.snapshots.finish_receiving(incoming)
    finish_sending(stage, outgoing)
    stage.cluster.until(stage.caught_up)
    with pytest.raises(ApiError) as raised:
        list(chunks)
    assert raised.value == errors.INSTALLING


def test_member_responds_to_heartbeats_during_install(stage: Stage) -> None:
    """The leader must not mistake a long install for a dead member."""
    stage.start_install()
    paused_work, stage.lagging.thread_work = (
        stage.lagging.thread_work,
        type(stage.lagging.thread_work)(),
    )
    before = stage.leader.replica.term
    stage.cluster.partition("b")
    stage.cluster.cut_links = {
        link
        for link in stage.cluster.cut_links
        if stage.cluster["b"].replica.member_id in link
    }
    log = stage.lagging.replica.wal
    end = log.last_index()
    results = stage.leader.put(b"meanwhile", b"1")
    stage.cluster.advance(5.0)
    assert stage.lagging.replica.installing
    assert log.last_index() == end, "entries were appended during the install"
    assert results == []
    assert stage.leader.replica.is_leader
    assert stage.leader.replica.term == before
    stage.lagging.thread_work = paused_work
    stage.cluster.until(lambda: results)
    assert not isinstance(results[0], ApiError)
    stage.cluster.heal()
    stage.cluster.until(stage.caught_up)


def test_a_kill_at_any_step_is_finished_by_the_next_start(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A member killed between any two steps catches up after a restart."""
    installations: list[Installation] = []

    def begin(backend: Backend, file: BinaryIO) -> Installation:
        installations.append(Installation(backend, file))
        return installations[-1]

    monkeypatch.setattr(snapshots, "Installation", begin)
    monkeypatch.setattr(snapshots, "LOG_RETENTION_S", 0.0)
    steps = 0
    while True:
        incoming = stage.start_install()
        for _ in range(steps):
            stage.lagging.thread_work.popleft()()
        finished = not stage.lagging.replica.installing
        stage.lagging.crash()
        for installation in installations:
            installation.close()
        stage.lagging.start()
        assert stage.spools() == []
        applied = stage.lagging.replica.applied
        if steps:
            # Only a kill before the first step keeps the old state.
            assert applied == incoming.header.index, f"after {steps} steps"
        if finished:
            break
        steps += 3
        stage.lag()
    stage.cluster.deliver = stage.real_deliver
    stage.cluster.until(stage.caught_up)


def test_inbox_then_log_then_backend(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each step waits for the previous one to be durable; the inbox is cleared last."""
    outgoing = stage.wait_for_offer()
    incoming = stage.transfer(outgoing)
    replica = stage.lagging.replica
    calls: list[str] = []

    def spy_on(owner: object, method: str) -> None:
        original = getattr(owner, method)

        def spy(*arguments: object) -> object:
            if not calls or calls[-1] != method:
                calls.append(method)
            return original(*arguments)

        monkeypatch.setattr(owner, method, spy)

    spy_on(incoming.spool, "commit")
    spy_on(replica.wal, "save_snapshot")
    spy_on(replica.backend, "write")
    spy_on(replica.snapshots._inbox, "clear")
    replica.snapshots.finish_receiving(incoming)
    finish_sending(stage, outgoing)
    while replica.installing:
        stage.lagging.thread_work.popleft()()
    assert calls == ["commit", "save_snapshot", "write", "clear"]
    stage.cluster.until(stage.caught_up)


def test_corrupt_snapshot_is_rejected_and_resent(stage: Stage) -> None:
    """The receiver discards it, and the leader starts over."""
    outgoing = stage.wait_for_offer()
    receiver = stage.lagging.replica.snapshots
    incoming = receiver.accept_offer(stage.leader.replica.member_id, outgoing.offer)
    pieces = list(iter(outgoing.read, None))
    damaged = bytearray(pieces[0])
    damaged[len(damaged) // 2] ^= 1
    incoming.write(bytes(damaged))
    for piece in pieces[1:]:
        incoming.write(piece)
    with pytest.raises(Exception, match="damaged"):
        incoming.finish()
    assert stage.spools() != []
    receiver.discard(incoming)
    assert stage.spools() == []
    stage.cluster.deliver = stage.real_deliver
    finish_sending(stage, outgoing, "damaged")
    stage.cluster.until(stage.caught_up)


def test_interrupted_transfer_is_discarded(stage: Stage) -> None:
    """The receiver drops the partial snapshot and accepts the next one."""
    outgoing = stage.wait_for_offer()
    receiver = stage.lagging.replica.snapshots
    incoming = receiver.accept_offer(stage.leader.replica.member_id, outgoing.offer)
    piece = outgoing.read()
    assert piece
    incoming.write(piece)
    receiver.discard(incoming)
    assert stage.spools() == []
    stage.cluster.deliver = stage.real_deliver
    finish_sending(stage, outgoing, "cut")
    stage.cluster.until(stage.caught_up)


def rejection(stage: Stage, sender: int, offer: bytes) -> str:
    """Return the lagging member's reason for rejecting an offer."""
    with pytest.raises(SnapshotRejected) as raised:
        stage.lagging.replica.snapshots.accept_offer(sender, offer)
    return f"{raised.value}"


def test_invalid_offers_are_rejected(stage: Stage) -> None:
    """Wrong cluster, wrong sender, undecodable, or a mismatched index."""
    outgoing = stage.wait_for_offer()
    leader = stage.leader.replica.member_id
    good = msgspec.msgpack.decode(outgoing.offer, type=Offer)
    header = msgspec.structs.replace(decode_header(good.header), cluster_id=0xBAD)
    foreign = msgspec.msgpack.encode(Offer(good.message, encode_header(header)))
    assert "it belongs to cluster bad" in rejection(stage, leader, foreign)
    assert "not a snapshot for this member" in rejection(
        stage, leader + 1, outgoing.offer
    )
    assert "cannot be decoded" in rejection(stage, leader, b"what is this")
    moved = msgspec.structs.replace(decode_header(good.header), index=10_000)
    other = msgspec.msgpack.encode(Offer(good.message, encode_header(moved)))
    assert "not a snapshot for this member" in rejection(stage, leader, other)
    assert stage.spools() == []
    finish_sending(stage, outgoing, "rejected")


def test_offer_is_rejected_during_install(stage: Stage) -> None:
    """The leader gets the rejection and retries later."""
    outgoing = stage.wait_for_offer()
    incoming = stage.transfer(outgoing)
    stage.lagging.replica.snapshots.finish_receiving(incoming)
    leader = stage.leader.replica.member_id
    assert "another snapshot" in rejection(stage, leader, outgoing.offer)
    finish_sending(stage, outgoing)
    stage.cluster.until(stage.caught_up)


def test_new_offer_replaces_an_incoming_snapshot(stage: Stage) -> None:
    """The sender has started over, so the abandoned transfer must not block it."""
    outgoing = stage.wait_for_offer()
    receiver = stage.lagging.replica.snapshots
    leader = stage.leader.replica.member_id
    first = receiver.accept_offer(leader, outgoing.offer)
    second = receiver.accept_offer(leader, outgoing.offer)
    assert first.is_obsolete
    assert not second.is_obsolete
    receiver.discard(first)
    while (piece := outgoing.read()) is not None:
        second.write(piece)
    second.finish()
    assert receiver.finish_receiving(second)
    finish_sending(stage, outgoing)
    stage.cluster.until(stage.caught_up)


def test_redundant_snapshot_is_rejected(stage: Stage) -> None:
    """The member reports its position, so the leader need not send the snapshot."""
    outgoing = stage.wait_for_offer()
    incoming = stage.transfer(outgoing)
    stage.lagging.replica.snapshots.finish_receiving(incoming)
    finish_sending(stage, outgoing)
    stage.cluster.until(stage.caught_up)
    leader = stage.leader.replica.member_id
    before = len(stage.cluster.wire)
    assert "already has" in rejection(stage, leader, outgoing.offer)
    stage.lagging.settle()
    assert len(stage.cluster.wire) > before


def test_offer_from_an_older_term_is_rejected(stage: Stage) -> None:
    """A deposed leader cannot send a snapshot."""
    outgoing = stage.wait_for_offer()
    leader = stage.leader.replica.member_id
    own = stage.lagging.replica.member_id
    stage.lagging.replica.consensus.step(
        Message(MessageType.HEARTBEAT, to=own, sender=leader, term=99)
    )
    assert "the current term is 99" in rejection(stage, leader, outgoing.offer)
    finish_sending(stage, outgoing, "rejected")


def test_a_snapshot_as_a_plain_message_is_ignored(stage: Stage) -> None:
    """Such a message has no spooled data; it is the sender's bug, and harmless."""
    replica = stage.lagging.replica
    meta = SnapshotMeta(10_000, 1, stage.leader.replica.consensus.status().conf_state)
    for data in (b"", b"1", b"whole"):
        replica.receive(
            (
                Message(
                    MessageType.SNAP,
                    to=replica.member_id,
                    sender=stage.leader.replica.member_id,
                    term=replica.term,
                    snapshot=Snapshot(meta, data),
                ),
            )
        )
    replica.pump()
    assert not replica.installing
    assert not replica.stopped


def test_log_is_retained_for_the_receiver(stage: Stage) -> None:
    """Otherwise the receiver would need another snapshot right after this one."""
    outgoing = stage.wait_for_offer()
    needed = outgoing.first_needed_index
    wal = stage.leader.replica.wal
    for number in range(40):
        stage.put(b"more%d" % number)
        stage.cluster.advance(0.2)
    # Including that entry itself: the next append carries its term.
    assert wal.first_index() <= needed
    sender = stage.leader.replica.snapshots
    assert sender.purgeable(10_000) == needed - 1
    incoming = stage.transfer(outgoing)
    stage.lagging.replica.snapshots.finish_receiving(incoming)
    finish_sending(stage, outgoing)
    assert sender.purgeable(10_000) == needed - 1
    stage.cluster.until(stage.caught_up)
    assert stage.intercepted == []
    stage.cluster.advance(LOG_RETENTION_S + 1)
    assert sender.purgeable(10_000) == 10_000


def test_deposed_leader_stops_sending(stage: Stage) -> None:
    """Its term is over, so the receiver would reject the snapshot."""
    outgoing = stage.wait_for_offer()
    assert stage.leader.replica.snapshots.is_current(outgoing)
    successor = stage.cluster["b"].replica
    stage.leader.replica.transfer_leader(successor.member_id, lambda error: None)
    stage.cluster.until(lambda: successor.is_leader)
    assert not stage.leader.replica.snapshots.is_current(outgoing)
    finish_sending(stage, outgoing, "given up")


def test_second_transfer_supersedes_the_first(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    """There is one transfer per member, and only the latest is reported."""
    reports: list[tuple[int, bool]] = []
    leader = stage.leader.replica
    first = stage.wait_for_offer()
    leader.snapshots.start_sending(first.message, stage.intercepted.append)
    stage.cluster.settle()
    second = stage.intercepted.pop()
    report = leader.consensus.report_snapshot
    monkeypatch.setattr(
        leader.consensus, "report_snapshot", lambda to, ok: reports.append((to, ok))
    )
    assert first.is_obsolete
    assert not leader.snapshots.is_current(first)
    leader.snapshots.finish_sending(first, "given up")
    assert reports == []
    leader.snapshots.finish_sending(second)
    assert reports == [(first.message.to, True)]
    report(first.message.to, True)


def test_close_during_install_resumes_on_restart(stage: Stage) -> None:
    """Shutdown neither waits for an install nor marks a partial one as complete."""
    incoming = stage.start_install()
    for _ in range(4):
        stage.lagging.thread_work.popleft()()
    stage.lagging.replica.stop()
    stage.lagging.close()
    stage.lagging.start()
    assert stage.lagging.replica.applied == incoming.header.index
    stage.cluster.until(stage.caught_up)
    assert stage.intercepted == []
