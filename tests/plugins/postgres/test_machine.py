"""The consensus machine on a log in memory, and the encoding of its batches."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from random import Random

import pytest
from msgspec.structs import replace

from revstore.errors import ConfigError, CorruptionError
from revstore.interfaces.consensus import Message, MessageType, ProposalDropped, Role
from revstore.interfaces.shared_log import SharedLogConsensus
from revstore.interfaces.shared_log import _committed as committed
from revstore.interfaces.shared_log import _leader as leader
from revstore.interfaces.shared_log._batches import decode_batch, encode_batch
from revstore.interfaces.shared_log._committed import Committed
from revstore.types import Entry, EntryType
from revstore_conformance.consensus.external_cluster import (
    ELECTION_TICKS,
    ExternalCluster,
    Fate,
    Service,
)
from tests.support.plugins.memory_log import MemoryLog, Options


@pytest.fixture
def members(store_name: str) -> Iterator[ExternalCluster]:
    open_log = partial(MemoryLog, Options(store_name))
    yield ExternalCluster(Service(open_log, SharedLogConsensus, seed=1))
    open_log().destroy()


def test_any_damage_to_a_batch_is_detected() -> None:
    """A batch survives a round trip, but no flipped bit, cut or change of position."""
    entries = [
        Entry(7, 4),
        Entry(7, 5, b"ab", EntryType.CONF_CHANGE_V2),
        Entry(7, 6, b"c"),
    ]
    batch = encode_batch(entries, 3)
    assert decode_batch(batch) == entries
    number, size = int.from_bytes(batch.data), len(batch.data)
    damaged = [
        replace(batch, data=(number ^ 1 << bit).to_bytes(size))
        for bit in range(8 * size)
    ]
    damaged += [replace(batch, data=batch.data[:end]) for end in range(size)]
    for field in ("term", "previous_term", "first_index", "last_index"):
        damaged += [replace(batch, **{field: value}) for value in (-1, 9)]
    for candidate in damaged:
        with pytest.raises(CorruptionError):
            decode_batch(candidate)


@pytest.mark.parametrize("seed", range(5))
def test_batches_in_any_order(seed: int) -> None:
    """Shuffled and repeated batches yield each entry once, from the middle of one on."""
    entries = [Entry(1, index, b"%d" % index) for index in range(1, 61)]
    batches = [encode_batch(entries[n : n + 3], 1) for n in range(0, 60, 3)] * 2
    Random(seed).shuffle(batches)
    log = Committed(4, 1)
    for batch in batches:
        log.add(batch)
    assert list(log.take()) == entries[4:]


def test_transfer_needs_no_timeout(members: ExternalCluster) -> None:
    """The target takes over without a tick, after the pending proposals commit."""
    old = members.elect()
    target = members.members[old.id % 3 + 1]
    old.propose(b"pending")
    old.consensus.transfer_leader(target.id)
    with pytest.raises(ProposalDropped):
        old.consensus.propose([b"late"])
    members.settle()
    assert (target.role, old.leader) == (Role.LEADER, target.id)
    assert target.has(b"pending")


def test_transfer_to_a_dead_member(members: ExternalCluster) -> None:
    """Writes resume after an election timeout."""
    old = members.elect()
    target = members.members[old.id % 3 + 1]
    target.is_paused = True
    old.consensus.transfer_leader(target.id)
    members.tick(ELECTION_TICKS + 2)
    members.commit(b"later")


def test_followers_without_links_follow_the_log(members: ExternalCluster) -> None:
    """If all messages are lost, followers still commit, and the leader stays."""
    first = members.elect()
    members.message_loss = 1.0
    members.commit(b"entry")
    members.tick(3 * ELECTION_TICKS)
    assert members.elect() is first


def test_pushed_batches_are_not_read_too(members: ExternalCluster, monkeypatch) -> None:
    """Followers poll only the head while pushes arrive, and the log once they stop."""
    first = members.elect()
    members.tick(2)
    sizes, read = [], MemoryLog.read

    def record(log, after, bytes_max):
        sizes.append(bytes_max)
        return read(log, after, bytes_max)

    monkeypatch.setattr(MemoryLog, "read", record)
    for number in range(3):
        first.propose(b"pushed %d" % number)
        members.settle()
        members.tick(1)
    assert set(sizes) == {0}
    first.propose(b"pushed")
    members.settle()
    members.message_loss = 1.0
    first.propose(b"missed")
    members.settle()
    members.tick(3)
    assert all(member.has(b"missed") for member in members.members.values())


def test_twin_process_stops_the_older_one(members: ExternalCluster) -> None:
    """Two processes with one member ID do not fight over the term."""
    older = members.elect()
    members.restart(older.id, 0)
    members.commit(b"entry")
    older.consensus.tick()
    with pytest.raises(ConfigError, match="its own --name"):
        all(older.step() for _ in range(20))


def test_queues_are_bounded(
    members: ExternalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A stuck leader drops proposals, and later writes its queue in limited batches."""
    monkeypatch.setattr(leader, "QUEUE_BYTES_MAX", 1000)
    monkeypatch.setattr(leader, "BATCH_BYTES", 250)
    member = members.elect()
    member.fate = lambda: Fate.NEVER_ARRIVES
    accepted = 0
    with suppress(ProposalDropped):
        while accepted < 100:
            member.consensus.propose([b"%100d" % accepted])
            accepted += 1
    assert accepted == 10
    member.fate = lambda: Fate.SUCCEEDS
    members.settle()
    batches = members.log.read(1, 1 << 20)[1]
    assert [batch.last_index - batch.first_index + 1 for batch in batches] == [
        3,
        3,
        3,
        1,
    ]


def test_slow_state_machine_holds_entries_back() -> None:
    """Entries are returned only as earlier ones are applied (C-09)."""
    step, log = committed.APPLYING_ENTRIES_MAX, Committed(0, 0)
    for first in (1, step + 1):
        entries = [Entry(1, index) for index in range(first, first + step)]
        log.add(encode_batch(entries, log.term), entries)
    assert (len(log.take()), len(log.take())) == (step, 0)
    log.on_applied(1)
    assert len(log.take()) == step


def test_slow_write_changes_no_role(members: ExternalCluster) -> None:
    """While calls are in progress, everybody keeps the leader and accepts proposals."""
    first, everybody = members.elect(), members.members.values()
    for number in range(4 * ELECTION_TICKS):
        for member in everybody:
            member.consensus.tick()
            member.consensus.propose([b"%d %d" % (member.id, number)])
            assert member.consensus.status().leader == first.id
    members.settle()
    members.commit(b"last")
    assert len(members.history) == 2 + 3 * 4 * ELECTION_TICKS


@pytest.mark.parametrize("ticks", range(1, 4 * ELECTION_TICKS))
@pytest.mark.parametrize("fate", [Fate.NEVER_ARRIVES, Fate.ARRIVES_LATE])
def test_leader_resumes_after_an_outage(
    members: ExternalCluster, fate: Fate, ticks: int
) -> None:
    """However long writes fail, the same term goes on and no queued write is lost."""
    first, everybody = members.elect(), members.members.values()
    for member in everybody:
        member.fate = lambda: fate
        member.propose(b"from %d" % member.id)
    members.tick(ticks)
    for member in everybody:
        member.fate = lambda: Fate.SUCCEEDS
    members.tick(2)
    assert members.elect() is first
    assert len({entry.term for entry in members.history}) == 1
    assert all(first.has(b"from %d" % member.id) for member in everybody)


def test_resumed_leader_starts_its_leases(members: ExternalCluster) -> None:
    """If the term's empty entry may be applied during an outage, another one follows."""
    for member in members.members.values():
        member.consensus.applied = lambda index: None
    first = members.elect()
    for fate in (Fate.NEVER_ARRIVES, Fate.SUCCEEDS):
        for member in members.members.values():
            member.fate = lambda: fate  # noqa: B023
        members.tick(2 * ELECTION_TICKS)
    assert members.elect() is first
    assert [entry.data for entry in members.history] == [b"", b""]


def test_follower_must_vouch_for_its_leader(members: ExternalCluster) -> None:
    """It is served only while it says that it has seen this leader write."""
    leader = members.elect()
    consensus, term = leader.consensus, leader.consensus.status().term

    def propose(log_term: int) -> tuple[bool, bool]:
        entries = (Entry(0, 0, b"x"),)
        consensus.step(
            Message(MessageType.PROP, leader.id, 9, term, log_term, entries=entries)
        )
        members.settle()
        return consensus.is_peer(9), leader.has(b"x")

    members.transcript = []
    assert propose(0) == propose(term + 1) == (False, False)
    assert all(m.to != 9 for ready in members.transcript for m in ready.messages)
    assert propose(term) == (True, True)
    members.tick(ELECTION_TICKS + 1)
    assert not consensus.is_peer(9)
