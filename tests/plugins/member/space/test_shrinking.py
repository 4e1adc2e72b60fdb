"""Members shrink their files by themselves, one at a time."""

from __future__ import annotations

from random import Random
from unittest.mock import patch

import pytest

from revstore.proto import rpc_pb2
from revstore_lmdb.free_pages import Passes
from revstore_member.replica.member_state import MemberSummary
from revstore_member.replica.peers.calls import PeerCalls
from revstore_member.replica.space.shrink_turns import TIMEOUT_S, ShrinkTurns
from tests.support.clock import ManualClock
from tests.support.members.fixtures import make_cluster

__all__ = ["make_cluster"]

VALUES = 12
AFTER_S = 3.0
FOREVER_S = 10 * AFTER_S


def empty_after_filling(make_cluster, backends, **settings):
    """Return a cluster that has held 12 MB, and is compacted to one small key."""
    names = dict(zip("abc", backends, strict=False))
    settings = {"shrink_after_s": AFTER_S} | settings
    cluster = make_cluster(count=len(backends), backends=names, **settings)
    leader = cluster["a"]
    leader.write(b"kept", b"value")
    for number in range(VALUES):
        leader.write(b"big/%d" % number, Random(number).randbytes(1 << 20))
    cluster.advance(2.0)
    everything = rpc_pb2.DeleteRangeRequest(key=b"big/", range_end=b"big0")
    leader.request("KV/DeleteRange", everything)
    leader.write(b"kept", b"value")
    compaction = rpc_pb2.CompactionRequest(revision=leader.replica.store.revision)
    leader.request("KV/Compact", compaction)
    assert all(size > VALUES << 20 for size in sizes(cluster))
    return cluster


def sizes(cluster):
    return [member.replica.backend.stats().size_bytes for member in cluster.up]


def are_small(cluster):
    return max(sizes(cluster)) < 2 << 20


@pytest.mark.slow
def test_members_shrink_in_turn(make_cluster):
    """Every backend's files shrink without a command, and no two members copy at once."""
    cluster = empty_after_filling(make_cluster, ["lmdb", "rocksdb", "lmdb"])
    copying = []
    for member in cluster.up:
        member.run_thread_work = lambda: None
    # One step per heartbeat, so that a copy spans many of the others' questions.
    while not are_small(cluster):
        assert len(copying) < 5000
        for member in cluster.up:
            if member.thread_work:
                member.thread_work.popleft()()
        cluster.advance(0.1)
        copying.append(sum(m.replica.defragmentation.is_running for m in cluster.up))
    assert max(copying) == 1
    for member in cluster.up:
        del member.run_thread_work
        response = member.request("KV/Range", rpc_pb2.RangeRequest(key=b"kept"))
        assert rpc_pb2.RangeResponse.FromString(response).kvs[0].value == b"value"


def test_it_can_be_turned_off(make_cluster):
    """With ``shrink_after_s=0``, the file keeps its size."""
    cluster = empty_after_filling(make_cluster, ["lmdb"], shrink_after_s=0)
    cluster.advance(FOREVER_S)
    assert not are_small(cluster)


def test_space_that_the_engine_needs_is_kept(make_cluster):
    """LMDB's passes would make the file grow again at once."""
    cluster = empty_after_filling(make_cluster, ["lmdb"])
    with patch.object(Passes, "kept_bytes", return_value=1 << 30):
        cluster.advance(FOREVER_S)
    assert not are_small(cluster)
    cluster.until(lambda: are_small(cluster), FOREVER_S)


def test_waits_for_room(make_cluster, caplog):
    """Without room for the copy, a member warns once, and shrinks when there is room."""
    cluster = empty_after_filling(make_cluster, ["lmdb"])
    with patch.object(cluster["a"].replica.reserve, "fits_copy", return_value=False):
        cluster.advance(FOREVER_S)
    assert not are_small(cluster)
    assert caplog.text.count("no room for a copy") == 1
    cluster.until(lambda: are_small(cluster), AFTER_S)


def test_stopping_abandons_the_copy(make_cluster):
    """A store that is closing ends its copy after one step, and deletes it."""
    cluster = empty_after_filling(make_cluster, ["lmdb"])
    member = cluster["a"]
    cluster.advance(1.0)
    files = set(member.path.rglob("*"))
    while not member.replica.defragmentation.is_running:
        member.settle()
        cluster.clock.time += 0.1
        member.replica.tick()
    while set(member.path.rglob("*")) == files:
        member.thread_work.popleft()()
    member.replica.shrinking.stop()
    cluster.advance(FOREVER_S)
    assert not member.replica.defragmentation.is_running
    assert not are_small(cluster)
    assert set(member.path.rglob("*")) == files


class Turns:
    """Three members' ``ShrinkTurns``, whose messages arrive in any order, or never."""

    def __init__(self):
        self.clock = ManualClock()
        self.wire = []
        self.asking = set()
        self.copying = set()
        self.unreachable = set()
        summary = MemberSummary()
        summary.member_ids = [1, 2, 3]
        self.calls = {each: self._make_calls(each) for each in summary.member_ids}
        self.turns = {
            each: ShrinkTurns(
                member_id=each,
                members=summary,
                calls=calls,
                is_defragmenting=lambda each=each: each in self.copying,
            )
            for each, calls in self.calls.items()
        }

    def _make_calls(self, sender):
        def send(receiver, payload):
            if receiver not in self.unreachable:
                self.wire.append((sender, receiver, payload))
            return receiver not in self.unreachable

        return PeerCalls(self.clock, send, sender << 32)

    def ask(self, member):
        def done(is_turn):
            self.asking.remove(member)
            if is_turn:
                self.copying.add(member)

        self.asking.add(member)
        self.turns[member].ask(done)

    def deliver(self, position=0):
        sender, receiver, payload = self.wire.pop(position)
        self.calls[receiver].receive(sender, payload)

    def time_out(self, member):
        self.calls[member].expire(self.clock.now() + TIMEOUT_S)


@pytest.mark.parametrize("seed", range(20))
def test_never_two_at_once(seed):
    """However questions and answers are reordered, late or lost, one member copies."""
    random, turns, copies = Random(seed), Turns(), 0
    for _ in range(1000):
        member, action = random.randint(1, 3), random.random()
        if action < 0.2 and member not in turns.asking | turns.copying:
            turns.ask(member)
        elif 0.2 <= action < 0.3 and member in turns.copying:
            turns.copying.remove(member)
            copies += 1
        elif 0.3 <= action < 0.32:
            turns.time_out(member)
        elif turns.wire:
            turns.deliver(random.randrange(len(turns.wire)))
        assert len(turns.copying) <= 1
    assert copies > 1


def test_lowest_id_wins_a_tie():
    """Members that all ask at once do not all stand back."""
    turns = Turns()
    for member in (3, 1, 2):
        turns.ask(member)
    while turns.wire:
        turns.deliver()
    assert turns.copying == {1}


def test_member_that_is_down_blocks_no_other():
    """An unreachable member counts as free."""
    turns = Turns()
    turns.unreachable.add(1)
    turns.ask(2)
    while turns.wire:
        turns.deliver()
    assert turns.copying == {2}
