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
        out = super().ready()
        if out.persist is None or out.persist.hard_state is None:
            return out
        state = replace(out.persist.hard_state, vote=0)
        return replace(out, persist=replace(out.persist, hard_state=state))


class SendsBeforeSync(DefaultRaft):
    """Sends votes and acknowledgements during the write instead of after it."""

    def ready(self) -> Ready:
        out = super().ready()
        messages = (*out.messages, *out.messages_after_persist)
        return replace(out, messages=messages, messages_after_persist=())


class CommitsBeforeSync(DefaultRaft):
    """Treats its entries as durable too early, so it commits before writing them."""

    def ready(self) -> Ready:
        out = super().ready()
        if out.persist is not None:
            super().persisted(out.persist.sequence)
        return out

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
        out = super().ready()
        index = self.status().commit
        reads = tuple(ReadState(index, context) for context in self._contexts)
        self._contexts.clear()
        return replace(out, read_states=(*out.read_states, *reads))


class Nondeterministic(DefaultRaft):
    """Draws timeouts from SystemRandom, so runs are not reproducible."""

    def __init__(self, start: ConsensusStart) -> None:
        super().__init__(replace(start, random=SystemRandom()))


revstore_register_consensus = make_hook(ConsensusPlugin, globals())
