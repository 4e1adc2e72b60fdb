"""WAL check steps that run in a child process, which may be killed or lose power."""

from __future__ import annotations

import os
import signal
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import product
from pathlib import Path
from random import Random

import msgspec

from revstore.errors import LockedError, PoisonedError, StorageError
from revstore.interfaces.wal import Wal
from revstore.types import ConfState, Entry, HardState, SnapshotMeta
from revstore_conformance.failures import expect_error
from revstore_conformance.harness import print_step
from revstore_conformance.recorder import format_value
from revstore_conformance.resources import (
    file_size_limit,
    kill_between_calls,
    run_in_fork,
)
from revstore_conformance.wal.harness import WalHarness, make_entries
from revstore_conformance.wal.model import LogState, ModeledWal

ENTRIES_MAX = 50_000
"""The most entries in one append: a full message of tiny entries from a leader."""
TRACED_BYTES = 10 << 20
LIVES = ((False, False), (True, False), (True, True), (False, True), (True, False))
"""For each process that continues the log: is it threaded, and does it append here?"""
FULL_DISK_CASES = (
    (False, "append", 1000),
    (False, "replace", 3),
    *product((False, True), ("append", "append_here", "save_snapshot"), (3,)),
)
"""Is the log threaded, which call fails, and how many entries does an append have?"""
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
    Step(HardState(5, 0, 100)),  # A term without a vote, right before a sync.
    Step(entries=_entries(4, 104, 104)),
    Step(HardState(5, 0, 101), _entries(4, 105, 105)),
    Step(HardState(5, 2, 101)),  # Only the vote changes, right before a sync.
    Step(HardState(6, 1, 101)),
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


def large_steps(harness: WalHarness) -> list[Step]:
    """Return steps with many entries, with large ones, and that remove most of them."""
    count, size = harness.scaled(ENTRIES_MAX), harness.scaled(TRACED_BYTES)
    data = Random(harness.seed).randbytes(size // 8)
    return [
        Step(HardState(1, 1, 0), tuple(make_entries(1, count))),
        Step(HardState(2, 1, 0), tuple(make_entries(count // 3, count // 3, term=2))),
        Step(
            HardState(3, 1, 0), tuple(Entry(3, count // 2 + n, data) for n in range(8))
        ),
        Step(marker=_marker(3, count // 2 + 6)),
    ]


def run_large(harness: WalHarness, path: Path) -> None:
    _run(harness.open_at(path), large_steps(harness), steps_per_sync=1)


def run_across_restarts(harness: WalHarness, path: Path) -> None:
    """Run the random steps in several processes, each killed with unsynced appends."""
    steps = random_steps(harness.seed)
    for number, mode in enumerate(LIVES, 1):
        end = len(steps) * number // len(LIVES) - 1
        run_in_fork(partial(_live, harness, path, steps[:end], *mode))
        print_step("killed", end)


def states_after(steps: Sequence[Step]) -> list[LogState]:
    """Return the log's state before the steps and after each of them."""
    states = [LogState()]
    for step in steps:
        states.append(step.apply_to(states[-1]))
    return states


def _live(
    harness: WalHarness, path: Path, steps: list[Step], threaded: bool, here: bool
) -> None:
    wal, states = harness.open_at(path, threaded), states_after(steps)
    model = ModeledWal(states, purged_to=states[-1].snapshot.index)
    done = states.index(model.check_recovered(wal))
    print_step("acked", done)  # Whatever was recovered is durable (W-06).
    _run_steps(wal, steps, STEPS_PER_SYNC, done, here)
    kill_between_calls()


def run_script(harness: WalHarness, path: Path) -> None:
    _run(harness.open_at(path), SCRIPT)


def run_script_singly(harness: WalHarness, path: Path) -> None:
    _run(harness.open_at(path), SCRIPT, steps_per_sync=1)


def run_random(harness: WalHarness, path: Path) -> None:
    _run(harness.open_at(path), random_steps(harness.seed))


def run_until_killed(harness: WalHarness, path: Path, seed: int) -> None:
    _run_steps(harness.open_at(path, threaded=True), random_steps(seed), STEPS)
    signal.pause()


def run_until_error(harness: WalHarness, path: Path) -> None:
    wal = harness.open_at(path)
    try:
        _run(wal, random_steps(harness.seed))
    except StorageError:
        append = partial(wal.append, HardState(99, 1, 0), ())
        expect_error(StorageError, append, "an append after a failed sync")


def _run(wal: Wal, steps: Sequence[Step], steps_per_sync: int = STEPS_PER_SYNC) -> None:
    _run_steps(wal, steps, steps_per_sync)
    print_step("closing", len(steps))
    wal.close()
    print_step("acked", len(steps))


def _run_steps(
    wal: Wal,
    steps: Sequence[Step],
    steps_per_sync: int,
    done: int = 0,
    here: bool = False,
) -> None:
    def on_durable(number: int, error: StorageError | None) -> None:
        if error is None:
            print_step("acked", number)

    append = wal.append_here if here else wal.append
    for number, step in enumerate(steps[done:], done + 1):
        print_step("started", number)
        if step.marker is not None:
            print_step("marking", number)
            wal.save_snapshot(step.marker)
            print_step("acked", number)
            wal.purge_to(step.marker.index)
        else:
            append(step.hard_state, step.entries, partial(on_durable, number))
        # The last step is left for ``close`` or a kill.
        if number % steps_per_sync == 0 and number < len(steps):
            wal.sync()
            print_step("acked", number)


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


def open_locked(harness: WalHarness, path: Path) -> None:
    expect_error(LockedError, lambda: harness.open_at(path), "open in a second process")


def fill_disk(harness: WalHarness, root: Path) -> None:
    """Fail each method that writes, in both modes, and an append beyond any buffer."""
    for number, (threaded, method, count) in enumerate(FULL_DISK_CASES):
        (root / str(number)).mkdir()
        _fill_disk(harness.open_at(root / str(number), threaded), method, count)


def _fill_disk(wal: Wal, method: str, count: int) -> None:
    wal.append(HardState(2, 1, 0), [Entry(1, 1, b"kept"), Entry(1, 2, b"kept")])
    if method == "replace":
        wal.append(None, [Entry(1, 3, b"replaced")])
    wal.save_snapshot(_marker(1, 1))
    errors: list[StorageError | None] = []
    entries = [Entry(2, index, os.urandom(4096)) for index in range(3, count + 3)]
    is_marker = method == "save_snapshot"
    with file_size_limit(1 if is_marker else 1024), suppress(StorageError):
        if is_marker:
            wal.save_snapshot(_marker(1, 2))
        else:
            append = wal.append_here if method == "append_here" else wal.append
            append(None, entries, errors.append)
            wal.sync()
        raise AssertionError("a write past the file size limit succeeded")
    for call in (
        partial(wal.append, None, [Entry(1, 3)]),
        partial(wal.append, None, [Entry(1, 5000)]),
        wal.sync,
        partial(wal.save_snapshot, _marker(1, 2)),
        partial(wal.purge_to, 0),
    ):
        expect_error(PoisonedError, call, f"a call after a failed {method}")
    assert wal.first_index() <= 2 <= wal.last_index(), "durable entries are missing"
    expect_error(StorageError, wal.close, "closing a failed log")
    wal.close()
    if not is_marker:
        assert len(errors) == 1, f"the callback must run exactly once: {errors}"
        assert isinstance(errors[0], StorageError), "the callback did not get the error"


if __name__ == "__main__":
    WalHarness.child_main()
