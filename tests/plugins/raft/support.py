"""Helpers for driving a single Raft member."""

from __future__ import annotations

from random import Random
from typing import Any

from revstore.hookspecs import ConsensusPlugin
from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeType,
    Message,
    MessageType,
    Role,
    Snapshot,
)
from revstore.types import ConfState, Entry, HardState, SnapshotMeta
from revstore_raft import plugin, step
from revstore_raft.config import RaftConfig
from revstore_raft.start import make_raft
from revstore_raft.state import Raft
from revstore_sim.scenarios.storage import StubStorage

T = MessageType
ELECTION_TICKS = 10
ADD, REMOVE = ConfChangeType.ADD_NODE, ConfChangeType.REMOVE_NODE

_plugins: list[ConsensusPlugin] = []
plugin.revstore_register_consensus(_plugins.append)
(PLUGIN,) = _plugins


def make_member(
    *terms: int,
    id: int = 1,
    voters: tuple[int, ...] = (1, 2, 3),
    learners: tuple[int, ...] = (),
    term: int = 0,
    vote: int = 0,
    commit: int = 0,
    snapshot: Snapshot | None = None,
    **settings: Any,
) -> Raft:
    """Return a member whose log has durable entries with these terms."""
    storage = StubStorage()
    storage.append(make_entries(0, *terms))
    config = RaftConfig(
        id=id, election_ticks=ELECTION_TICKS, heartbeat_ticks=1, **settings
    )
    state, conf = HardState(term, vote, commit), ConfState(voters, learners)
    return make_raft(config, storage, state, conf, 0, Random(1), lambda: snapshot)


def make_entries(after: int, *terms: int) -> tuple[Entry, ...]:
    return tuple(Entry(term, index) for index, term in enumerate(terms, after + 1))


def make_snapshot(index: int, term: int, *voters: int) -> Snapshot:
    return Snapshot(SnapshotMeta(index, term, ConfState(voters or (1, 2, 3))), b"state")


def make_append(term: int, after: tuple[int, int], *terms: int) -> Message:
    """Return an append from member 2 whose entries follow (term, index)."""
    return Message(T.APP, 1, 2, term, *after, make_entries(after[1], *terms))


def take(raft: Raft, kind: MessageType | None = None) -> list[Message]:
    """Clear the outgoing messages and return them, optionally filtered by type."""
    messages = raft.messages + raft.after_append
    raft.messages, raft.after_append = [], []
    return [message for message in messages if kind in (None, message.type)]


def stub_storage(raft: Raft) -> StubStorage:
    assert isinstance(raft.log.storage, StubStorage)
    return raft.log.storage


def tick(raft: Raft, count: int = 1) -> None:
    for _ in range(count):
        step.tick(raft)


def campaign(raft: Raft) -> None:
    step.step(raft, Message(T.HUP))


def receive(raft: Raft, kind: MessageType, sender: int, **fields: Any) -> None:
    """Deliver a message from another member, in the current term by default."""
    fields.setdefault("term", raft.term)
    step.step(raft, Message(kind, to=raft.id, sender=sender, **fields))


def elect(raft: Raft) -> Raft:
    """Make a member the leader, with a durable log and no outgoing messages."""
    campaign(raft)
    for voter in raft.tracker.membership.voters():
        receive(raft, T.VOTE_RESP, voter)
    assert raft.role is Role.LEADER
    persist(raft)
    take(raft)
    return raft


def persist(raft: Raft) -> None:
    """Make all entries durable, and deliver the member's responses to itself."""
    entries = raft.log.unstable.next_entries()
    raft.log.unstable.accept()
    stub_storage(raft).append(entries)
    if entries:
        raft.log.stable_to(entries[-1].term, entries[-1].index)
    self_responses = [m for m in raft.after_append if m.to == raft.id]
    raft.after_append = [m for m in raft.after_append if m.to != raft.id]
    for message in self_responses:
        step.step(raft, message)


def propose(raft: Raft, data: bytes) -> None:
    receive(raft, T.PROP, raft.id, entries=(Entry(0, 0, data),))


def make_change(*steps: tuple[ConfChangeType, int]) -> ConfChange:
    return ConfChange(tuple(ConfChangeSingle(*item) for item in steps))
