"""Properties of the Raft plugin that the contract does not require."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from random import Random

import pytest

from revstore.errors import ConfigError, InvariantViolation, UsageError
from revstore.hookspecs import ConsensusPlugin
from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeType,
    ConsensusStart,
    Message,
    MessageType,
    Persist,
    ProposalDropped,
    Ready,
    Role,
    Snapshot,
)
from revstore.types import ConfState, Entry, EntryType, HardState, SnapshotMeta
from revstore_conformance.consensus.cluster import Cluster
from revstore_raft.config import RaftConfig, RaftOptions
from revstore_raft.limits import READS_MAX
from revstore_raft.machine import CAPABILITIES, RaftConsensus
from revstore_raft.plugin import revstore_register_consensus
from revstore_raft.roles import TRANSITIONS
from revstore_sim.scenarios.storage import StubStorage
from tests.raft.support import change_of

T = MessageType


def load_plugin() -> ConsensusPlugin:
    """Return the registered plugin."""
    plugins: list[ConsensusPlugin] = []
    revstore_register_consensus(plugins.append)
    (plugin,) = plugins
    return plugin


PLUGIN = load_plugin()
DOCS = Path(__file__).parents[2] / "docs" / "design"


def make_machine(
    *entries: Entry,
    voters: Sequence[int] = (1, 2, 3),
    hard_state: HardState = HardState(1, 0, 0),  # noqa: B008 - a frozen value
    applied: int = 0,
    options: RaftOptions | None = None,
) -> tuple[RaftConsensus, StubStorage]:
    """Return member 1 and its log."""
    storage = StubStorage()
    storage.append(entries)
    start = ConsensusStart(
        id=1,
        hard_state=hard_state,
        conf_state=ConfState(tuple(voters)),
        applied=applied,
        log=storage,
        random=Random(1),
    )
    return RaftConsensus(start, options), storage


def append(
    machine: RaftConsensus, term: int, after: tuple[int, int], *terms: int
) -> None:
    """Deliver an append from member 2 after (term, index)."""
    entries = tuple(Entry(t, after[1] + 1 + n) for n, t in enumerate(terms))
    machine.step(
        Message(
            T.APP,
            to=1,
            sender=2,
            term=term,
            log_term=after[0],
            index=after[1],
            entries=entries,
        )
    )


def persist_of(ready: Ready) -> Persist:
    """Return the batch of a Ready, which must have one."""
    assert ready.persist is not None
    return ready.persist


def acknowledged(messages: Sequence[Message]) -> list[int]:
    """Return the indexes that messages acknowledge."""
    return [m.index for m in messages if m.type is T.APP_RESP and not m.reject]


def test_responses_wait_for_earlier_batches() -> None:
    """A response without a batch of its own waits until earlier batches are durable."""
    machine, _ = make_machine()
    append(machine, 1, (0, 0), 1)
    first = machine.ready()
    append(machine, 1, (0, 0), 1)
    second = machine.ready()
    assert second.persist is None
    assert second.messages == second.messages_after_persist == ()
    assert not machine.has_ready()
    machine.persisted(persist_of(first).sequence)
    assert acknowledged(machine.ready().messages) == [1]


def test_responses_about_durable_entries_do_not_wait() -> None:
    """If no write is in progress, a response is sent immediately."""
    machine, _ = make_machine(Entry(1, 1))
    append(machine, 1, (0, 0), 1)
    ready = machine.ready()
    assert ready.persist is None
    assert acknowledged(ready.messages_after_persist) == [1]


def test_reports_about_replaced_entries_are_ignored() -> None:
    """ABA problem: an entry is appended, replaced and appended again.

    A report that the first copy is durable does not apply to the second one, which has
    the same term and index."""
    machine, storage = make_machine(
        Entry(1, 1), hard_state=HardState(1, 0, 1), applied=1
    )
    batches = []
    for term, previous, terms in (
        (1, (1, 1), (1,)),
        (2, (1, 1), (2,)),
        (3, (1, 1), (1, 3)),
    ):
        append(machine, term, previous, *terms)
        batches.append(machine.ready())
    commit = Message(T.HEARTBEAT, to=1, sender=2, term=3, commit=3)
    machine.step(commit)
    for ready in batches[:2]:
        persist = persist_of(ready)
        storage.append(persist.entries)
        machine.persisted(persist.sequence)
        assert machine.ready().committed == ()
    storage.append(persist_of(batches[2]).entries)
    machine.persisted(persist_of(batches[2]).sequence)
    assert [entry.term for entry in machine.ready().committed] == [1, 3]


def test_the_commit_index_is_persisted_with_the_next_batch() -> None:
    """A new commit index alone does not cause a write."""
    machine, storage = make_machine(Entry(1, 1))
    machine.step(Message(T.HEARTBEAT, to=1, sender=2, term=1, commit=1))
    ready = machine.ready()
    assert [entry.index for entry in ready.committed] == [1]
    assert ready.persist is None
    append(machine, 1, (1, 1), 1)
    assert persist_of(machine.ready()).hard_state == HardState(1, 0, 1)
    assert storage.last_index() == 1


def test_applied_entries_are_committed() -> None:
    """After a restart, the commit index is at least the applied index."""
    entries = [Entry(1, index) for index in (1, 2, 3)]
    machine, _ = make_machine(*entries, hard_state=HardState(1, 0, 1), applied=2)
    status = machine.status()
    assert (status.commit, status.applied, status.last_index) == (2, 2, 3)
    assert not machine.has_ready()


@pytest.mark.parametrize(
    ("hard_state", "applied"), [(HardState(1, 0, 2), 0), (HardState(1, 0, 0), 2)]
)
def test_a_log_without_committed_entries_is_rejected(
    hard_state: HardState, applied: int
) -> None:
    """A member does not start if its log lacks committed or applied entries."""
    with pytest.raises(InvariantViolation, match="truncated, corrupted or lost"):
        make_machine(Entry(1, 1), hard_state=hard_state, applied=applied)


def test_the_term_is_at_least_that_of_the_log() -> None:
    """If the log has a newer term than the hard state, that term is used."""
    machine, _ = make_machine(Entry(5, 1), hard_state=HardState(3, 2, 0))
    assert (machine.status().term, machine.status().vote) == (5, 0)


def test_a_log_with_a_gap_is_rejected() -> None:
    """A member does not start if its log begins after the next entry to apply."""
    storage = StubStorage()
    storage.apply_snapshot(SnapshotMeta(5, 1))
    start = ConsensusStart(1, HardState(1), ConfState((1,)), 3, storage, Random(1))
    with pytest.raises(InvariantViolation, match="entries are missing"):
        RaftConsensus(start)


def test_unapplied_entries_are_limited() -> None:
    """Committed entries are returned up to a limit, until some of them are applied."""
    cluster = Cluster(PLUGIN, 1, options=RaftOptions(committed_bytes_max=1000))
    member = cluster.elect(1)
    machine, disk = member.machine, member.disk
    for _ in range(10):
        machine.propose([bytes(300)])
    while machine.has_ready():
        ready = machine.ready()
        if ready.persist is not None:
            disk.write(ready.persist)
            sequence = disk.sync_one()
            assert sequence is not None
            machine.persisted(sequence)
        if ready.committed:
            break
    pending = list(ready.committed)
    assert len(pending) == 3
    assert not machine.has_ready()
    machine.applied(pending[-1].index)
    assert [e.index for e in machine.ready().committed] == [
        pending[-1].index + n for n in (1, 2, 3)
    ]


def test_uncommitted_entries_are_limited() -> None:
    """A leader drops proposals that exceed the limit of uncommitted payload."""
    cluster = Cluster(PLUGIN, 3, options=RaftOptions(uncommitted_bytes_max=1000))
    leader = cluster.elect(1)
    leader.machine.propose([bytes(900)])
    with pytest.raises(ProposalDropped):
        leader.machine.propose([bytes(200)])
    cluster.settle()
    assert leader.machine.propose([bytes(200)]) is not None


def test_a_dropped_change_does_not_block_others() -> None:
    """After a membership change was dropped because of a limit, the next one can be
    proposed."""
    cluster = Cluster(PLUGIN, 3, options=RaftOptions(uncommitted_bytes_max=10))
    leader = cluster.elect(1)
    leader.machine.propose([bytes(10)])
    change = change_of((ConfChangeType.ADD_LEARNER_NODE, 4))
    with pytest.raises(ProposalDropped, match="raft proposal dropped"):
        leader.machine.propose_conf_change(change)
    with pytest.raises(ProposalDropped, match="raft proposal dropped"):
        leader.machine.propose_conf_change(change)
    cluster.settle()
    assert leader.machine.propose_conf_change(change) is not None


def test_an_empty_batch_is_a_usage_error() -> None:
    """At least one entry must be proposed."""
    with pytest.raises(UsageError):
        make_machine()[0].propose([])


@pytest.mark.parametrize(
    "change",
    [
        change_of((ConfChangeType.REMOVE_NODE, 1)),
        ConfChange(),
    ],
)
def test_invalid_changes_are_rejected(change: ConfChange) -> None:
    """A leader rejects changes that are not valid for the current membership."""
    cluster = Cluster(PLUGIN, 1)
    leader = cluster.elect(1)
    with pytest.raises(UsageError):
        leader.machine.propose_conf_change(change)


@pytest.mark.parametrize(
    ("kind", "data"),
    [(EntryType.CONF_CHANGE_V2, b""), (EntryType.CONF_CHANGE, b"\xff\xff")],
)
def test_forwarded_invalid_changes_become_empty_entries(
    kind: EntryType, data: bytes
) -> None:
    """An invalid change from another member is replaced, so that applying it cannot
    fail."""
    cluster = Cluster(PLUGIN, 3)
    leader = cluster.elect(1)
    entries = (Entry(0, 0, data, kind),)
    leader.step(Message(T.PROP, to=1, sender=2, entries=entries))
    cluster.settle()
    last = leader.disk.seen.entries[-1]
    assert (last.type, last.data) == (EntryType.NORMAL, b"")


def test_changes_of_member_0_have_no_effect() -> None:
    """A shell rejects a committed change by applying it to member 0."""
    machine, _ = make_machine()
    before = machine.status().conf_state
    change = change_of((ConfChangeType.REMOVE_NODE, 0))
    assert machine.apply_conf_change(change) == before
    with pytest.raises(InvariantViolation):
        machine.apply_conf_change(ConfChange())


def test_invalid_messages_are_ignored() -> None:
    """Local messages, responses of unknown members and messages for other members have
    no effect."""
    machine, _ = make_machine()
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
        make_machine()[0].transfer_leader(9)


def test_a_confirmation_includes_earlier_reads() -> None:
    """The confirmation of a read also confirms all earlier ones."""
    cluster = Cluster(PLUGIN, 3)
    cluster.elect(1)
    member = cluster.members[2]
    for number in range(3):
        assert member.request_read(b"%d" % number)
    member.settle()
    last = [m for m in member.outbox if m.type is T.READ_INDEX][-1]
    member.outbox.clear()
    cluster.deliver(last)
    cluster.settle()
    assert member.reads_served == 3


def test_lost_read_requests_are_repeated() -> None:
    """A follower repeats a read request that was lost."""
    cluster = Cluster(PLUGIN, 3)
    cluster.elect(1)
    member = cluster.members[2]
    assert member.request_read(b"r")
    member.settle()
    member.outbox.clear()
    for _ in range(5):
        member.machine.tick()
    cluster.settle()
    assert member.reads_served == 1


def test_reads_are_dropped_when_the_leader_changes() -> None:
    """Pending reads are dropped, but not those that are requested later."""
    machine, _ = make_machine()
    machine.step(Message(T.HEARTBEAT, to=1, sender=2, term=1))
    machine.ready()
    machine.read_index(b"old")
    machine.step(Message(T.HEARTBEAT, to=1, sender=3, term=2))
    machine.read_index(b"new")
    assert machine.ready().dropped_reads == (b"old",)
    response = Message(
        T.READ_INDEX_RESP,
        to=1,
        sender=3,
        term=2,
        index=0,
        entries=(Entry(0, 0, b"new"),),
    )
    machine.step(response)
    assert [state.context for state in machine.ready().read_states] == [b"new"]


def test_pending_reads_are_limited() -> None:
    """If there are too many pending reads, the oldest is dropped."""
    machine, _ = make_machine()
    machine.step(Message(T.HEARTBEAT, to=1, sender=2, term=1))
    for number in range(READS_MAX + 1):
        machine.read_index(b"%d" % number)
    assert machine.ready().dropped_reads == (b"0",)


def test_a_durable_snapshot_is_applied() -> None:
    """When a snapshot is durable, it also counts as applied."""
    machine, storage = make_machine(Entry(1, 1), hard_state=HardState(1, 0, 1))
    first_ready = machine.ready()
    assert [entry.index for entry in first_ready.committed] == [1]
    conf_state = ConfState((1, 2))
    snapshot = Snapshot(SnapshotMeta(9, 2, conf_state), b"state")
    machine.step(Message(T.SNAP, to=1, sender=2, term=2, snapshot=snapshot))
    ready = machine.ready()
    persist = persist_of(ready)
    assert persist.snapshot == snapshot
    assert persist.hard_state == HardState(2, 0, 9)
    assert acknowledged(ready.messages_after_persist) == [9]
    assert machine.status().applied == 0
    storage.apply_snapshot(snapshot.meta)
    machine.persisted(persist.sequence)
    status = machine.status()
    assert (status.applied, status.conf_state) == (9, conf_state)
    with pytest.raises(InvariantViolation):
        machine.applied(1)


def test_a_snapshot_resets_the_limit_of_unapplied_entries() -> None:
    """Entries that a snapshot has replaced do not count as unapplied."""
    entries = [Entry(1, index, bytes(90)) for index in (1, 2, 3)]
    machine, storage = make_machine(
        *entries,
        hard_state=HardState(1, 0, 3),
        options=RaftOptions(committed_bytes_max=90),
    )
    assert len(machine.ready().committed) == 1
    snapshot = Snapshot(SnapshotMeta(9, 1, ConfState((1, 2))), b"state")
    machine.step(Message(T.SNAP, to=1, sender=2, term=1, snapshot=snapshot))
    storage.apply_snapshot(snapshot.meta)
    machine.persisted(persist_of(machine.ready()).sequence)
    append(machine, 1, (1, 9), 1)
    storage.append((Entry(1, 10),))
    machine.persisted(persist_of(machine.ready()).sequence)
    machine.step(Message(T.HEARTBEAT, to=1, sender=2, term=1, commit=10))
    assert [entry.index for entry in machine.ready().committed] == [10]


def test_snapshots_are_taken_at_the_applied_index() -> None:
    """A lagging member gets a snapshot with the membership at the applied index."""
    cluster = Cluster(PLUGIN, 3)
    leader = cluster.elect(1)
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
    assert cluster.members[3].disk.seen.base.index == leader.flushed.index


def test_forget_leader() -> None:
    """A follower can forget its leader, unless it has promised not to vote."""
    for lease_reads in (False, True):
        machine, _ = make_machine(options=RaftOptions(lease_reads=lease_reads))
        machine.step(Message(T.HEARTBEAT, to=1, sender=2, term=1))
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
    """Contradictory settings raise an error."""
    with pytest.raises(ConfigError):
        RaftConfig(**{"id": 1, "election_ticks": 10, "heartbeat_ticks": 1, **settings})  # type: ignore[arg-type] # on purpose


def test_documented_transitions() -> None:
    """The table of role changes in the documentation equals the one in the code."""
    text = (DOCS / "raft-roles.md").read_text()
    for (old, new), reason in TRANSITIONS.items():
        assert f"| {old} | {new} | {reason} |" in text
    assert text.count("\n| ") == len(TRANSITIONS) + 1


def test_the_plugin_is_registered() -> None:
    """The plugin has the capabilities and options of this package."""
    assert PLUGIN.capabilities == CAPABILITIES
    assert PLUGIN.options is RaftOptions
