"""WAL check steps that run in a child process, which may be killed or lose power."""

from __future__ import annotations

import os
import signal
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random

import msgspec

from revstore.errors import PoisonedError, StorageError
from revstore.interfaces.wal import Wal
from revstore.types import ConfState, Entry, HardState, SnapshotMeta
from revstore_conformance.failures import expect_error
from revstore_conformance.harness import print_step
from revstore_conformance.recorder import format_value
from revstore_conformance.resources import file_size_limit
from revstore_conformance.wal.harness import WalHarness
from revstore_conformance.wal.model import LogState

STEPS = 60
STEPS_PER_SYNC = 3
STEPS_PER_MARKER = 12


class Step(msgspec.Struct, frozen=True):
    """An ``append`` call, or a ``save_snapshot`` call if ``marker`` is set."""

    hard_state: HardState | None = None
    entries: tuple[Entry, ...] = ()
    marker: SnapshotMeta | None = None

    def apply_to(self, state: LogState) -> LogState:
        if self.marker is not None:
            return state.after_marker(self.marker)
        return state.after_append(self.hard_state, self.entries)

    def __str__(self) -> str:
        if self.marker is not None:
            return f"save_snapshot({format_value(self.marker)})"
        return f"append({format_value(self.hard_state)}, {format_value(self.entries)})"


def _entries(term: int, first: int, last: int) -> tuple[Entry, ...]:
    """Return entries large enough to span disk sectors."""
    return tuple(
        Entry(term, i, b"%d/%d " % (term, i) * 100) for i in range(first, last + 1)
    )


def _marker(term: int, index: int) -> SnapshotMeta:
    return SnapshotMeta(index, term, ConfState((1, 2, 3)))


FIRST_ENTRIES = _entries(1, 1, 4)
SCRIPT = (
    Step(HardState(1, 2, 0)),
    Step(entries=_entries(1, 1, 8)),
    Step(HardState(2, 3, 0)),
    Step(entries=_entries(2, 9, 14)),
    Step(HardState(3, 1, 8), _entries(3, 12, 13)),
    Step(marker=_marker(1, 3)),
    Step(entries=_entries(3, 14, 20)),
    Step(marker=_marker(3, 19)),
    Step(HardState(4, 3, 19)),
    Step(marker=_marker(4, 100)),
    Step(entries=_entries(4, 101, 103)),
    Step(HardState(5, 1, 100)),
)
"""Votes, appends, replaced entries, purges, and a marker past the end of the log."""


def random_steps(seed: int) -> list[Step]:
    random, state, steps = Random(seed), LogState(), []
    for number in range(1, STEPS + 1):
        steps.append(_random_step(random, state, number))
        state = steps[-1].apply_to(state)
    return steps


def _random_step(random: Random, state: LogState, number: int) -> Step:
    index_min = state.snapshot.index + 1
    # End with a bare vote, so that no later entry can make it durable by accident.
    is_last = number == STEPS
    if number % STEPS_PER_MARKER == 0 and not is_last and state.last >= index_min:
        index = random.randint(index_min, state.last)
        return Step(marker=_marker(state.entry(index).term, index))
    hard_state, term, first = None, max(state.hard_state.term, 1), state.last + 1
    if number == 1 or is_last or random.random() < 0.3:
        term += 1
        hard_state = HardState(term, random.randint(1, 3), state.snapshot.index)
        if is_last or random.random() < 0.3:
            return Step(hard_state)
        if random.random() < 0.5:
            first = random.randint(index_min, first)
    indexes = range(first, first + random.randint(1, 4))
    entries = (
        Entry(term, i, random.randbytes(random.randint(0, 700))) for i in indexes
    )
    return Step(hard_state, tuple(entries))


def run_script(harness: WalHarness, path: Path) -> None:
    _run(harness.open_at(path), SCRIPT)


def run_random(harness: WalHarness, path: Path) -> None:
    _run(harness.open_at(path), random_steps(harness.seed))


def run_until_killed(harness: WalHarness, path: Path, seed: int) -> None:
    _run(harness.open_at(path, threaded=True), random_steps(seed), threaded=True)


def run_until_error(harness: WalHarness, path: Path) -> None:
    wal = harness.open_at(path)
    try:
        _run(wal, random_steps(harness.seed))
    except StorageError:
        append = partial(wal.append, HardState(99, 1, 0), ())
        expect_error(StorageError, append, "an append after a failed sync")


def _run(wal: Wal, steps: Sequence[Step], threaded: bool = False) -> None:
    def on_durable(number: int, error: StorageError | None) -> None:
        if error is None:
            print_step("acked", number)

    for number, step in enumerate(steps, 1):
        print_step("started", number)
        if step.marker is not None:
            wal.save_snapshot(step.marker)
            print_step("acked", number)
            wal.purge_to(step.marker.index)
        else:
            wal.append(step.hard_state, step.entries, partial(on_durable, number))
        if not threaded and number % STEPS_PER_SYNC == 0:
            wal.sync()
    if threaded:
        signal.pause()
    wal.close()
    print_step("acked", len(steps))


def append_and_exit(harness: WalHarness, path: Path) -> None:
    wal = harness.open_at(path)
    print_step("started", 1)
    wal.append(HardState(1, 2, 0), FIRST_ENTRIES)
    wal.sync()
    os._exit(0)


def recover_and_exit(harness: WalHarness, path: Path) -> None:
    wal = harness.open_at(path)
    os.write(1, msgspec.json.encode(wal.recovery()))
    os._exit(0)


def fill_disk(harness: WalHarness, path: Path) -> None:
    wal = harness.open_at(path)
    wal.append(HardState(1, 1, 0), [Entry(1, 1, b"kept")])
    wal.sync()
    errors: list[StorageError | None] = []
    entries = [Entry(1, index, os.urandom(4096)) for index in range(2, 1000)]
    with file_size_limit(1024), suppress(StorageError):
        wal.append(None, entries, errors.append)
        wal.sync()
        raise AssertionError("a write past the file size limit succeeded")
    assert len(errors) == 1, f"the callback must run exactly once: {errors}"
    assert errors[0] is not None, "the callback did not get the error"
    for call in (partial(wal.append, None, [Entry(1, 2)]), wal.sync):
        expect_error(PoisonedError, call, "a call after a failed write")
    expect_error(StorageError, wal.close, "closing a failed log")


if __name__ == "__main__":
    WalHarness.child_main()
