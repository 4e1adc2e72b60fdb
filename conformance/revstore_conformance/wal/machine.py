"""A Hypothesis state machine that checks a log against the model."""

from __future__ import annotations

import sys
from collections.abc import Callable
from random import Random

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from revstore.interfaces.wal import Wal
from revstore.types import ConfState, Entry, HardState, SnapshotMeta
from revstore_conformance.wal.model import ModeledWal
from revstore_conformance.wal.simulated import MakeWal, SimulatedHarness


class WalMachine(RuleBasedStateMachine):
    """Makes random calls and reopens the log."""

    def __init__(self, open_wal: Callable[[], Wal]) -> None:
        super().__init__()
        self.open_wal = open_wal
        self.log = ModeledWal()
        self.log.attach(open_wal())

    @rule(
        count=st.integers(0, 5),
        back=st.integers(0, 6),
        size=st.sampled_from((0, 1, 30, 500, 2500)),
        fill=st.sampled_from((b"\0", b"\x08", b"x")),
        term_increment=st.integers(0, 2),
        vote=st.integers(0, (1 << 64) - 1),
    )
    def append(
        self,
        count: int,
        back: int,
        size: int,
        fill: bytes,
        term_increment: int,
        vote: int,
    ) -> None:
        """Append entries, possibly replacing others or starting a new term."""
        state = self.log.state
        previous = state.hard_state
        current = previous
        if term_increment:
            current = HardState(previous.term + term_increment, vote, previous.commit)
        first = max(state.last + 1 - back, self.log.first_writable())
        entries = [Entry(current.term, first + n, fill * size) for n in range(count)]
        self.log.append(current if term_increment else None, entries)

    @rule(by=st.integers(1, 300))
    def advance_commit(self, by: int) -> None:
        self.log.advance_commit(by)

    @rule()
    def sync(self) -> None:
        self.log.sync()

    @rule(back=st.integers(0, 8), past_end=st.sampled_from((0, 0, 0, 1, 7)))
    def save_snapshot(self, back: int, past_end: int) -> None:
        """Save a snapshot marker, within the log or past its end."""
        state = self.log.state
        conf_state = ConfState(voters=(1, 2), voters_outgoing=(3,), learners_next=(4,))
        if past_end:
            meta = SnapshotMeta(
                state.last + past_end, state.hard_state.term, conf_state
            )
        else:
            index = max(state.last - back, state.first)
            if index > state.last:
                return
            meta = SnapshotMeta(index, state.entry(index).term, conf_state)
        self.log.save_snapshot(meta)

    @rule(back=st.integers(0, 20))
    def purge(self, back: int) -> None:
        """Purge entries up to the marker or an earlier index."""
        self.log.purge_to(max(self.log.state.snapshot.index - back, 0))

    @rule(lo=st.integers(0, 30), length=st.integers(0, 30), limit=st.integers(0, 3000))
    def read(self, lo: int, length: int, limit: int) -> None:
        wal = self.log.wal
        state = self.log.state
        lo = min(wal.first_index() + lo, state.last + 1)
        hi = min(lo + length, state.last + 1)
        expected = list(state.entries[lo - state.first : hi - state.first])
        entries = wal.read(lo, hi, limit)
        assert entries == expected[: len(entries)]
        assert bool(entries) == bool(expected)
        if not limit:
            assert len(entries) == len(expected)

    @rule()
    def reopen(self) -> None:
        self.log.close()
        self.log.attach(self.open_wal())

    @invariant()
    def matches_model(self) -> None:
        self.log.check()

    def teardown(self) -> None:
        if sys.exception() is None:  # After a failed recovery there is no log to close.
            self.log.close()


class CrashingWalMachine(WalMachine):
    """Runs on a simulated disk, and adds power failures."""

    def __init__(self, make: MakeWal) -> None:
        self.harness = SimulatedHarness(make)
        super().__init__(self.harness.open)

    @rule(seed=st.integers(0, 10_000), during_sync=st.booleans())
    def crash(self, seed: int, during_sync: bool) -> None:
        if during_sync:
            self.harness.interrupt_sync(self.log.wal)
        self.harness.files.crash(Random(seed))
        self.log.attach(self.open_wal())
