"""A reference model of a write-ahead log.

The model records the state after every call. After a crash, the log must be in the last
durable state or a later one. In other words, it holds everything reported as durable
plus a prefix of the remaining appends, none of them partial (W-01, W-02, W-06).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from random import Random

import msgspec

from revstore.errors import StorageError
from revstore.interfaces.wal import Wal
from revstore.types import ConfState, Entry, HardState, SnapshotMeta
from revstore_conformance.failures import ClauseError

TERMS_MAX = 500
"""In a longer log, only a sample of the terms is compared."""


class LogState(msgspec.Struct, frozen=True):
    """A log's contents; ``first`` is the index of the first entry."""

    first: int = 1
    entries: tuple[Entry, ...] = ()
    hard_state: HardState = HardState()
    snapshot: SnapshotMeta = SnapshotMeta()

    @property
    def last(self) -> int:
        return self.first + len(self.entries) - 1

    def entry(self, index: int) -> Entry:
        return self.entries[index - self.first]

    def after_append(self, state: HardState | None, new: Sequence[Entry]) -> LogState:
        entries = self.entries
        if new:
            entries = entries[: new[0].index - self.first] + tuple(new)
        return msgspec.structs.replace(
            self, entries=entries, hard_state=state or self.hard_state
        )

    def after_marker(self, meta: SnapshotMeta) -> LogState:
        if meta.index < self.snapshot.index:
            return self
        is_within_log = self.first <= meta.index <= self.last
        if meta.index > self.last or (
            is_within_log and self.entry(meta.index).term != meta.term
        ):
            return LogState(meta.index + 1, (), self.hard_state, meta)
        return msgspec.structs.replace(self, snapshot=meta)


@dataclass
class ModeledWal:
    """Forwards each call to both the model and the log under test."""

    states: list[LogState] = field(default_factory=lambda: [LogState()])
    durable: int = 0
    """Position in ``states`` of the oldest state that recovery may return."""
    purged_to: int = 0

    @property
    def state(self) -> LogState:
        return self.states[-1]

    def attach(self, wal: Wal) -> None:
        """Check a freshly opened log and forward all further calls to it."""
        self.states, self.durable = [self.check_recovered(wal)], 0
        self.wal = wal
        self._appends: list[int] = []
        self._callbacks: list[int] = []

    def append(self, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        position, old = len(self.states), self.state.hard_state
        self.states.append(self.state.after_append(hard_state, entries))
        new = self.state.hard_state
        # A crash may lose an update that only advances the commit index.
        must_sync = bool(entries) or (old.term, old.vote) != (new.term, new.vote)

        def on_durable(error: StorageError | None) -> None:
            assert position not in self._callbacks, f"callback {position} ran twice"
            self._callbacks.append(position)
            if error is None and must_sync:
                self.durable = max(self.durable, position)

        self._appends.append(position)
        self.wal.append(hard_state, entries, on_durable)

    def advance_commit(self, by: int) -> None:
        state = self.state.hard_state
        self.append(HardState(state.term, state.vote, state.commit + by), ())

    def save_snapshot(self, meta: SnapshotMeta) -> None:
        self.states.append(self.state.after_marker(meta))
        self.wal.save_snapshot(meta)
        if self.state is not self.states[-2]:  # A stale marker is ignored.
            self.durable = len(self.states) - 1

    def purge_to(self, index: int) -> None:
        self.purged_to = max(self.purged_to, index)
        self.wal.purge_to(index)

    def sync(self) -> None:
        self.wal.sync()
        assert self._callbacks == self._appends, "missing or reordered callbacks (W-02)"

    def close(self) -> None:
        self.wal.close()
        self.durable = len(self.states) - 1

    def first_writable(self) -> int:
        """Return the lowest index at which an append may start."""
        first = max(self.wal.first_index(), self.state.snapshot.index + 1)
        return min(first, self.state.last + 1)

    def check_recovered(self, wal: Wal) -> LogState:
        """Return the state that a reopened log is in, or raise ClauseError."""
        recovery = wal.recovery()
        bounds = recovery.first_index, recovery.last_index
        actual = _describe(*bounds, recovery.hard_state, recovery.snapshot)
        expected: list[str] = []
        for state in reversed(self.states[self.durable :]):
            if (difference := self._difference(wal, state)) is None:
                return state
            text = _describe(state.first, state.last, state.hard_state, state.snapshot)
            expected.insert(0, f"{text}, not {difference}" if text == actual else text)
        is_stale = any(self._difference(wal, state) is None for state in self.states)
        raise ClauseError(
            actual, "\nor ".join(expected), "W-03" if is_stale else "W-06"
        )

    def check(self) -> None:
        """Compare the open log with the model."""
        difference = self._difference(self.wal, self.state, recovered=False)
        assert difference is None, difference

    def _difference(
        self, wal: Wal, state: LogState, recovered: bool = True
    ) -> str | None:
        """Return the first difference between a log and ``state``, or None."""
        first, last = wal.first_index(), wal.last_index()
        if recovered:
            recovery = wal.recovery()
            if recovery.hard_state != state.hard_state:
                return f"{recovery.hard_state} instead of {state.hard_state}"
            if recovery.snapshot != state.snapshot:
                return f"{recovery.snapshot} instead of {state.snapshot}"
            if (recovery.first_index, recovery.last_index) != (first, last):
                return "recovery() and the log have different ranges"
        if last != state.last:
            return f"the last entry is {last} instead of {state.last}"
        if not state.first <= first <= max(state.first, self.purged_to + 1):
            return f"the first entry is {first}, after purging to {self.purged_to}"
        entries = wal.read(first, last + 1)
        if tuple(entries) != state.entries[first - state.first :]:
            return f"different entries from {first} to {last}"
        for entry in entries[:: len(entries) // TERMS_MAX + 1]:
            term = wal.term(entry.index)
            if term != entry.term and entry.index != state.snapshot.index:
                return f"entry {entry.index} has term {term} instead of {entry.term}"
        return None


def _describe(first: int, last: int, state: HardState, marker: SnapshotMeta) -> str:
    entries = f"entries {first} to {last}" if first <= last else "no entries"
    vote = f"term {state.term}, vote {state.vote}, commit {state.commit}"
    return f"{entries}, {vote}, marker at {marker.index}"


@dataclass
class RandomCalls:
    """Makes random valid calls."""

    log: ModeledWal
    random: Random
    data_bytes_max: int

    def step(self) -> None:
        random = self.random
        chance = random.random()
        if chance < 0.55:
            self.append()
        elif chance < 0.65:
            self.log.advance_commit(1)
        elif chance < 0.9:
            self.log.sync()
        elif chance < 0.96:
            self.save_snapshot()
        else:
            self.log.purge_to(random.randint(0, self.log.state.snapshot.index))

    def append(self) -> None:
        """Append entries, sometimes replacing others or starting a new term."""
        random, state = self.random, self.log.state
        hard_state = state.hard_state
        if random.random() < 0.3:
            term = hard_state.term + random.randint(1, 3)
            vote = random.getrandbits(64)
            # A member often learns of a term first, and votes in it later.
            hard_state = HardState(term, vote if vote % 2 else 0, hard_state.commit)
        elif hard_state.term and not hard_state.vote:
            hard_state = HardState(hard_state.term, 1, hard_state.commit)
        first = state.last + 1
        if random.random() < 0.25:
            first = random.randint(self.log.first_writable(), first)
        entries = [
            Entry(hard_state.term, first + position, self._data())
            for position in range(random.choice((1, 1, 1, 2, 3, 8)))
        ]
        if random.random() < 0.1:
            entries = []
        new_state = None if hard_state is state.hard_state else hard_state
        self.log.append(new_state, entries)

    def _data(self) -> bytes:
        random = self.random
        size = random.randint(0, self.data_bytes_max)
        return bytes(size) if random.random() < 0.2 else random.randbytes(size)

    def save_snapshot(self) -> None:
        """Save a snapshot marker within the log, or occasionally past its end."""
        random, state = self.random, self.log.state
        conf_state = ConfState(voters=(1, 2, 1 << 63), learners=(5,), auto_leave=True)
        if random.random() < 0.15:
            meta = SnapshotMeta(
                state.last + random.randint(1, 9), state.hard_state.term, conf_state
            )
        else:
            index_min = max(state.snapshot.index, state.first)
            if index_min > state.last:
                return
            index = random.randint(index_min, state.last)
            meta = SnapshotMeta(index, state.entry(index).term, conf_state)
        self.log.save_snapshot(meta)
