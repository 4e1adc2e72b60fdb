"""Faulty consensus plugins: each one adds a realistic defect to Raft."""

from __future__ import annotations

from random import SystemRandom

from msgspec.structs import replace
from tests.conformance.faulty.plugin import make_hook

from revstore.hookspecs import ConsensusPlugin
from revstore.interfaces.consensus import (
    ConsensusStart,
    ReadState,
    Ready,
    Role,
)
from revstore_raft.config import RaftOptions
from revstore_raft.machine import RaftConsensus


class DefaultRaft(RaftConsensus):
    def __init__(self, start: ConsensusStart) -> None:
        super().__init__(start, RaftOptions())


class ForgetsVote(DefaultRaft):
    """Persists the term but not the vote, and votes twice after a crash."""

    def ready(self) -> Ready:
        ready_batch = super().ready()
        if ready_batch.persist is None or ready_batch.persist.hard_state is None:
            return ready_batch
        state = replace(ready_batch.persist.hard_state, vote=0)
        return replace(
            ready_batch, persist=replace(ready_batch.persist, hard_state=state)
        )


class SendsBeforeSync(DefaultRaft):
    """Sends votes and acknowledgements during the write instead of after it."""

    def ready(self) -> Ready:
        ready_batch = super().ready()
        messages = (*ready_batch.messages, *ready_batch.messages_after_persist)
        return replace(ready_batch, messages=messages, messages_after_persist=())


class CommitsBeforeSync(DefaultRaft):
    """Treats its entries as durable too early, so it commits before writing them."""

    def ready(self) -> Ready:
        ready_batch = super().ready()
        if ready_batch.persist is not None:
            super().persisted(ready_batch.persist.sequence)
        return ready_batch

    def persisted(self, sequence: int) -> None:
        pass


class SkipsReadQuorum(DefaultRaft):
    """Confirms reads without checking that it is still the leader."""

    def __init__(self, start: ConsensusStart) -> None:
        super().__init__(start)
        self._contexts: list[bytes] = []

    def read_index(self, context: bytes) -> None:
        if self.status().role is Role.LEADER:
            self._contexts.append(context)
        else:
            super().read_index(context)

    def has_ready(self) -> bool:
        return bool(self._contexts) or super().has_ready()

    def ready(self) -> Ready:
        ready_batch = super().ready()
        index = self.status().commit
        reads = tuple(ReadState(index, context) for context in self._contexts)
        self._contexts.clear()
        return replace(ready_batch, read_states=(*ready_batch.read_states, *reads))


class Nondeterministic(DefaultRaft):
    """Draws timeouts from SystemRandom, so runs are not reproducible."""

    def __init__(self, start: ConsensusStart) -> None:
        super().__init__(replace(start, random=SystemRandom()))


revstore_register_consensus = make_hook(ConsensusPlugin, globals())
