"""Raft plugin behavior that goes beyond the consensus contract."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any

import pytest

from revstore.errors import ConfigError, InvariantViolation, UsageError
from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeType,
    ConsensusStart,
    Message,
    Persist,
    ProposalDropped,
    Ready,
    Role,
)
from revstore.types import ConfState, Entry, EntryType, HardState, SnapshotMeta
from revstore_conformance.consensus.cluster import ModelCluster, ModelMember
from revstore_raft.config import READS_MAX, RaftConfig, RaftOptions
from revstore_raft.machine import CAPABILITIES, RaftConsensus
from revstore_raft.roles import TRANSITIONS
from revstore_sim.scenarios.storage import StubStorage
from tests.plugins.raft.support import (
    PLUGIN,
    REMOVE,
    T,
    make_append,
    make_change,
    make_entries,
    make_snapshot,
)
from tests.support.repository import REPOSITORY

DOCS = REPOSITORY / "docs" / "design"


class Machine(RaftConsensus):
    """Member 1 of three, with an in-memory log."""

    def __init__(
        self,
        *entries: Entry,
        term: int = 1,
        vote: int = 0,
        commit: int = 0,
        applied: int = 0,
        **options: Any,
    ) -> None:
        self.storage = StubStorage()
        self.storage.append(entries)
        state, conf = HardState(term, vote, commit), ConfState((1, 2, 3))
        start = ConsensusStart(1, state, conf, applied, self.storage, Random(1))
        super().__init__(start, RaftOptions(**options))

    def receive(self, kind: T, sender: int = 2, term: int = 1, **fields: Any) -> None:
        self.step(Message(kind, 1, sender, term, **fields))

    def append(self, term: int, after: tuple[int, int], *terms: int) -> Ready:
        self.step(make_append(term, after, *terms))
        return self.ready()

    def persist(self, ready: Ready) -> Persist:
        assert ready.persist is not None
        if ready.persist.snapshot is not None:
            self.storage.apply_snapshot(ready.persist.snapshot.meta)
        self.storage.append(ready.persist.entries)
        self.persisted(ready.persist.sequence)
        return ready.persist


def start_cluster(size: int = 3, **options: Any) -> tuple[ModelCluster, ModelMember]:
    """Return a cluster and its leader."""
    cluster = ModelCluster(PLUGIN, size, options=RaftOptions(**options))
    return cluster, cluster.elect(1)


def acknowledged(messages: Sequence[Message]) -> list[int]:
    return [m.index for m in messages if m.type is T.APP_RESP and not m.reject]


def test_responses_wait_for_earlier_batches() -> None:
    """A response without a batch of its own waits until earlier batches are durable."""
    machine = Machine()
    first = machine.append(1, (0, 0), 1)
    second = machine.append(1, (0, 0), 1)
    assert second.persist is None
    assert second.messages == second.messages_after_persist == ()
    assert not machine.has_ready()
    machine.persist(first)
    assert acknowledged(machine.ready().messages) == [1]


def test_responses_for_durable_entries_do_not_wait() -> None:
    """If no write is in progress, a response is sent immediately."""
    machine = Machine(Entry(1, 1))
    ready = machine.append(1, (0, 0), 1)
    assert ready.persist is None
    assert acknowledged(ready.messages_after_persist) == [1]


def test_sync_reports_for_replaced_entries_are_ignored() -> None:
    """Syncing an entry does not make a re-appended copy durable (the ABA problem)."""
    machine = Machine(Entry(1, 1), commit=1, applied=1)
    original = machine.append(1, (1, 1), 1)
    replaced = machine.append(2, (1, 1), 2)
    restored = machine.append(3, (1, 1), 1, 3)
    machine.receive(T.HEARTBEAT, term=3, commit=3)
    for ready, terms in ((original, []), (replaced, []), (restored, [1, 3])):
        machine.persist(ready)
        assert [entry.term for entry in machine.ready().committed] == terms


def test_commit_index_is_persisted_with_the_next_batch() -> None:
    """A new commit index alone does not cause a write."""
    machine = Machine(Entry(1, 1))
    machine.receive(T.HEARTBEAT, term=1, commit=1)
    ready = machine.ready()
    assert [entry.index for entry in ready.committed] == [1]
    assert ready.persist is None
    ready = machine.append(1, (1, 1), 1)
    assert machine.storage.last_index() == 1
    assert machine.persist(ready).hard_state == HardState(1, 0, 1)


def test_applied_entries_are_committed() -> None:
    """After a restart, the commit index is at least the applied index."""
    machine = Machine(*make_entries(0, 1, 1, 1), commit=1, applied=2)
    status = machine.status()
    assert (status.commit, status.applied, status.last_index) == (2, 2, 3)
    assert not machine.has_ready()


@pytest.mark.parametrize("index", ["commit", "applied"])
def test_truncated_log_is_rejected(index: str) -> None:
    """A member does not start if its log lacks committed or applied entries."""
    with pytest.raises(InvariantViolation, match="truncated, corrupted or lost"):
        Machine(Entry(1, 1), **{index: 2})


def test_term_never_trails_the_log() -> None:
    """If the log has a newer term than the hard state, that term is used."""
    machine = Machine(Entry(5, 1), term=3, vote=2)
    assert (machine.status().term, machine.status().vote) == (5, 0)


def test_log_with_a_gap_is_rejected() -> None:
    """A member does not start if its log begins after the next entry to apply."""
    storage = StubStorage()
    storage.apply_snapshot(SnapshotMeta(5, 1))
    start = ConsensusStart(1, HardState(1), ConfState((1,)), 3, storage, Random(1))
    with pytest.raises(InvariantViolation, match="entries are missing"):
        RaftConsensus(start)


def test_unapplied_entries_are_limited() -> None:
    """Committed entries are handed out up to a limit, then wait for the applier."""
    _, leader = start_cluster(1, committed_bytes_max=1000)
    machine = leader.machine
    machine.propose([bytes(300)] * 10)
    persist = machine.ready().persist
    assert persist is not None
    leader.disk.write(persist)
    machine.persisted(persist.sequence)
    assert machine.ready().committed == persist.entries[:3]
    assert not machine.has_ready()
    machine.applied(persist.entries[2].index)
    assert machine.ready().committed == persist.entries[3:6]


def test_uncommitted_entries_are_limited() -> None:
    """A leader drops proposals that exceed the uncommitted payload limit."""
    cluster, leader = start_cluster(3, uncommitted_bytes_max=1000)
    leader.machine.propose([bytes(900)])
    with pytest.raises(ProposalDropped):
        leader.machine.propose([bytes(200)])
    cluster.settle()
    assert leader.machine.propose([bytes(200)]) is not None


def test_dropped_change_does_not_block_others() -> None:
    """A membership change that exceeded a size limit does not count as pending."""
    cluster, leader = start_cluster(3, uncommitted_bytes_max=10)
    leader.machine.propose([bytes(10)])
    change = make_change((ConfChangeType.ADD_LEARNER_NODE, 4))
    with pytest.raises(ProposalDropped, match="raft proposal dropped"):
        leader.machine.propose_conf_change(change)
    with pytest.raises(ProposalDropped, match="raft proposal dropped"):
        leader.machine.propose_conf_change(change)
    cluster.settle()
    assert leader.machine.propose_conf_change(change) is not None


def test_empty_batch_is_a_usage_error() -> None:
    """At least one entry must be proposed."""
    with pytest.raises(UsageError):
        Machine().propose([])


@pytest.mark.parametrize("change", [make_change((REMOVE, 1)), ConfChange()])
def test_invalid_changes_are_rejected(change: ConfChange) -> None:
    """A leader rejects changes that are not valid for the current membership."""
    _, leader = start_cluster(1)
    with pytest.raises(UsageError):
        leader.machine.propose_conf_change(change)


@pytest.mark.parametrize(
    ("kind", "data"),
    [(EntryType.CONF_CHANGE_V2, b""), (EntryType.CONF_CHANGE, b"\xff\xff")],
)
def test_forwarded_invalid_changes_become_empty_entries(
    kind: EntryType, data: bytes
) -> None:
    """An invalid forwarded change is replaced, so applying it cannot fail."""
    cluster, leader = start_cluster(3)
    entries = (Entry(0, 0, data, kind),)
    leader.step(Message(T.PROP, to=1, sender=2, entries=entries))
    cluster.settle()
    last = leader.disk.live.entries[-1]
    assert (last.type, last.data) == (EntryType.NORMAL, b"")


def test_changes_to_member_0_are_ignored() -> None:
    """A shell rejects a committed change by applying it with a member ID of 0."""
    machine = Machine()
    before = machine.status().conf_state
    change = make_change((REMOVE, 0))
    assert machine.apply_conf_change(change) == before
    with pytest.raises(InvariantViolation):
        machine.apply_conf_change(ConfChange())


def test_invalid_messages_are_ignored() -> None:
    """Local, misaddressed and empty messages are ignored.

    So are responses from unknown members.
    """
    machine = Machine()
    before = machine.status()
    for message in (
        Message(T.HUP, to=1, sender=2),
        Message(T.CHECK_QUORUM, to=1, sender=2, term=9),
        Message(T.STORAGE_APPEND_RESP, to=1, sender=2, term=9, index=9),
        Message(T.APP_RESP, to=1, sender=8, term=9),
        Message(T.APP, to=3, sender=2, term=9),
        Message(T.PROP, to=1, sender=2),
    ):
        machine.step(message)
    assert machine.status() == before
    assert not machine.has_ready()


def test_only_voters_can_become_leader() -> None:
    """Leadership cannot be transferred to an unknown member."""
    with pytest.raises(UsageError):
        Machine().transfer_leader(9)


def test_confirmation_covers_earlier_reads() -> None:
    """Confirming a read also confirms all earlier ones."""
    cluster, _ = start_cluster()
    member = cluster.members[2]
    for number in range(3):
        assert member.request_read(b"%d" % number)
    member.settle()
    last = [m for m in member.outbox if m.type is T.READ_INDEX][-1]
    member.outbox.clear()
    cluster.deliver(last)
    cluster.settle()
    assert member.reads_served == 3


def test_lost_read_requests_are_retried() -> None:
    """A follower retries a lost read request."""
    cluster, _ = start_cluster()
    member = cluster.members[2]
    assert member.request_read(b"r")
    member.settle()
    member.outbox.clear()
    for _ in range(5):
        member.machine.tick()
    cluster.settle()
    assert member.reads_served == 1


def test_reads_are_dropped_when_the_leader_changes() -> None:
    """A leader change drops pending reads, but not reads requested afterwards."""
    machine = Machine()
    machine.receive(T.HEARTBEAT, term=1)
    machine.ready()
    machine.read_index(b"old")
    machine.receive(T.HEARTBEAT, sender=3, term=2)
    machine.read_index(b"new")
    assert machine.ready().dropped_reads == (b"old",)
    machine.receive(T.READ_INDEX_RESP, sender=3, term=2, entries=(Entry(0, 0, b"new"),))
    assert [state.context for state in machine.ready().read_states] == [b"new"]


def test_pending_reads_are_limited() -> None:
    """If there are too many pending reads, the oldest is dropped."""
    machine = Machine()
    machine.receive(T.HEARTBEAT, term=1)
    for number in range(READS_MAX + 1):
        machine.read_index(b"%d" % number)
    assert machine.ready().dropped_reads == (b"0",)


def test_durable_snapshot_is_applied() -> None:
    """When a snapshot is durable, it also counts as applied."""
    machine = Machine(Entry(1, 1), commit=1)
    assert [entry.index for entry in machine.ready().committed] == [1]
    snapshot = make_snapshot(9, 2, 1, 2)
    machine.receive(T.SNAP, term=2, snapshot=snapshot)
    ready = machine.ready()
    assert acknowledged(ready.messages_after_persist) == [9]
    assert machine.status().applied == 0
    persist = machine.persist(ready)
    assert (persist.snapshot, persist.hard_state) == (snapshot, HardState(2, 0, 9))
    status = machine.status()
    assert (status.applied, status.conf_state) == (9, ConfState((1, 2)))
    with pytest.raises(InvariantViolation):
        machine.applied(1)


def test_snapshot_resets_unapplied_bytes() -> None:
    """Entries that a snapshot has replaced do not count as unapplied."""
    entries = [Entry(1, index, bytes(90)) for index in (1, 2, 3)]
    machine = Machine(*entries, commit=3, committed_bytes_max=90)
    assert len(machine.ready().committed) == 1
    machine.receive(T.SNAP, snapshot=make_snapshot(9, 1, 1, 2))
    machine.persist(machine.ready())
    machine.persist(machine.append(1, (1, 9), 1))
    machine.receive(T.HEARTBEAT, commit=10)
    assert [entry.index for entry in machine.ready().committed] == [10]


def test_snapshots_are_taken_at_the_applied_index() -> None:
    """A lagging member gets a snapshot with the membership at the applied index."""
    cluster, leader = start_cluster(3)
    cluster.isolate(3)
    for number in range(5):
        leader.machine.propose([b"%d" % number])
        cluster.settle()
    leader.flush()
    leader.compact()
    cluster.heal()
    leader.machine.tick()
    cluster.settle()
    assert cluster.members[3].state == leader.state
    assert cluster.members[3].disk.live.base.index == leader.flushed.index


def test_forget_leader() -> None:
    """A follower can forget its leader, unless it has promised not to vote."""
    for lease_reads in (False, True):
        machine = Machine(lease_reads=lease_reads)
        machine.receive(T.HEARTBEAT, term=1)
        machine.forget_leader()
        machine.campaign()
        assert machine.status().leader == (2 if lease_reads else 0)
        assert (machine.status().role is Role.FOLLOWER) is lease_reads


@pytest.mark.parametrize(
    "settings",
    [
        {"id": 0},
        {"heartbeat_ticks": 0},
        {"election_ticks": 1},
        {"inflight_messages_max": 0},
        {"inflight_bytes_max": 5, "message_bytes_max": 6},
        {"committed_bytes_max": 0},
        {"lease_reads": True},
    ],
)
def test_invalid_settings_are_rejected(settings: dict[str, int]) -> None:
    """Invalid settings raise an error."""
    with pytest.raises(ConfigError):
        RaftConfig(**{"id": 1, "election_ticks": 10, "heartbeat_ticks": 1, **settings})  # type: ignore[arg-type] # on purpose


def test_documented_transitions() -> None:
    """The documented role transitions match the code."""
    page = (DOCS / "raft-core.md").read_text()
    text = page.partition("## Roles")[2].partition("\n## ")[0]
    for (old, new), reason in TRANSITIONS.items():
        assert f"| {old} | {new} | {reason} |" in text
    assert text.count("\n| ") == len(TRANSITIONS) + 1


def test_plugin_is_registered() -> None:
    """The plugin exposes this package's capabilities and options."""
    assert PLUGIN.capabilities == CAPABILITIES
    assert PLUGIN.options is RaftOptions
