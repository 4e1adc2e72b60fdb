"""Scripts of generated batches for the crash checks, and the child that runs them.

A script is a list of *lives*, each of which runs in its own process and ends in a kill.
Like a server, a life finds out which batches survived, and writes the others again.
"""

from __future__ import annotations

import resource
import signal
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import msgspec

from revstore.errors import PoisonedError, StorageError
from revstore.interfaces.backend import Backend, Durability, Snapshot, WriteBatch
from revstore_conformance.backend.batches import (
    ROWS_MAX,
    History,
    describe,
    difference,
    read_contents,
)
from revstore_conformance.backend.harness import (
    MIB,
    BackendHarness,
    expect_errors,
    write_calls,
)
from revstore_conformance.failures import ClauseError
from revstore_conformance.harness import last_step, print_step
from revstore_conformance.resources import file_size_limit, kill_self, run_in_fork

RESTARTS = (
    "ORDERED ORDERED sync ORDERED",
    "sync ORDERED",
    "reopen ORDERED",
    "SYNC ORDERED snapshot ORDERED sync ORDERED snapshot SYNC ORDERED",
    "ORDERED sync ORDERED compact sync SYNC compact sync ORDERED compact SYNC",
    "SYNC:deletes SYNC:ranges SYNC:puts ORDERED:deletes sync ORDERED:ranges sync "
    "ORDERED empty sync VOLATILE sync VOLATILE reopen ORDERED snapshot reopen",
)
"""Lives that put each way of making data durable after each way of leaving it unsynced.

A durability level stands for a write, optionally with only one kind of change.
"""
RANDOM_LIVES = 3
RANDOM_ACTIONS = ("ORDERED", "ORDERED", "SYNC", "sync", "reopen", "snapshot", "compact")
SMALL_ROWS_MAX = 300
UNSYNCED_BATCHES = 1100
TRACED_BYTES = 10 * MIB
"""More than a default flush. Tracing is too slow for the largest batches."""
INTERRUPTED_BYTES = 80 * MIB


class Script(msgspec.Struct):
    history: History
    lives: list[list[str]]


def make_script(harness: BackendHarness, large_level: int) -> Script:
    """Return the script of restarts, or one of large batches at ``large_level``."""
    history = History(harness.seed)
    if large_level:
        return Script(history, [_large_life(harness, history, Durability(large_level))])
    lives = [life.split() for life in RESTARTS]
    count = 0 if harness.subject.quick else RANDOM_LIVES
    lives += [history.random.choices(RANDOM_ACTIONS, k=10) for _ in range(count)]
    history.add("alpha", puts=SMALL_ROWS_MAX)
    for action in [action for life in lives for action in life if _is_write(action)][
        1:
    ]:
        history.add_random(SMALL_ROWS_MAX, action.partition(":")[2])
    return Script(history, lives)


def verify(
    harness: BackendHarness, history: History, path: Path, output: bytes
) -> None:
    """Check that the store has every acknowledged batch, and no part of any batch."""
    started, acked = last_step(output, "started"), last_step(output, "acked")
    if last_step(output, "volatile") <= acked:  # Otherwise, there are no guarantees.
        with closing(harness.open(path)) as backend:
            _position(backend, history, acked, started)


def run_script(harness: BackendHarness, path: Path, large_level: int) -> None:
    script, written = make_script(harness, large_level), 0
    for life in script.lives:
        run_in_fork(partial(_live, harness, path, script.history, life, written))
        print_step("killed", written)
        written += sum(map(_is_write, life))


def interrupt_large_batches(harness: BackendHarness, root: Path) -> None:
    """Make large writes hit a file size limit, which kills the process or fails them."""
    size, rows = harness.scaled(INTERRUPTED_BYTES), harness.scaled(ROWS_MAX)
    histories = [History(harness.seed), History(harness.seed)]
    for history, count in zip(histories, (rows, 80), strict=True):
        history.add("alpha", puts=20)
        value_bytes = size // count if count < rows else 60
        history.add("alpha", puts=count, deletes=5, ranges=1, value_bytes=value_bytes)
    trials = [
        (history, is_fatal) for history in histories for is_fatal in (True, False)
    ]
    trials = trials[::3] if harness.subject.quick else trials
    for number, trial in enumerate(trials):
        run_in_fork(partial(_interrupt, harness, root / str(number), *trial))
    for number, (history, _) in enumerate(trials):
        with closing(harness.open(root / str(number))) as backend:
            _position(backend, history, 1, 2)


def _large_life(
    harness: BackendHarness, history: History, level: Durability
) -> list[str]:
    life, write = [], [level.name] if level is Durability.SYNC else [level.name, "sync"]
    if level is Durability.ORDERED:  # A sync must also cover many small batches.
        for _ in range(UNSYNCED_BATCHES):
            history.add("beta", puts=1, deletes=1, others=False)
        life = [*[level.name] * UNSYNCED_BATCHES, "sync"]
    rows, size = harness.scaled(ROWS_MAX), harness.scaled(TRACED_BYTES)
    if level is Durability.ORDERED:
        history.add("gamma", puts=size // 20_000, value_bytes=20_000)
        life += ["VOLATILE", "sync"]
    history.add("gamma", puts=size // 20_000, value_bytes=20_000)
    history.add("gamma", ranges=1, range_rows=size)
    history.add("alpha", puts=rows * 3 // 4)
    history.add("alpha", deletes=rows * 3 // 5, ranges=rows // 200, range_rows=5)
    return life + 4 * write


def _interrupt(
    harness: BackendHarness, path: Path, history: History, is_fatal: bool
) -> None:
    path.mkdir()
    backend, level = harness.open(path), harness.capabilities.durability_max
    backend.write(history.batches[0], level)
    puts = history.batches[1].keyspace("alpha").puts
    with file_size_limit(sum(len(key) + len(value) for key, value in puts) * 9 // 10):
        if is_fatal:
            resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
            signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
        with suppress(StorageError):
            backend.write(history.batches[1], level)
            # An engine with many small files does not reach the limit.
            _position(backend, history, 2, 2)
            return
    expect_errors(PoisonedError, **write_calls(backend))
    with suppress(StorageError):
        backend.close()


def _live(
    harness: BackendHarness, path: Path, history: History, life: list[str], written: int
) -> None:
    backend = harness.open(path)
    position = _position(backend, history, 0, written)
    snapshots: list[Snapshot] = []
    for action in life:
        if _is_write(action):
            level, written = Durability[action.partition(":")[0]], written + 1
            if level is Durability.VOLATILE:
                print_step("volatile", written)
            print_step("started", written)
            for batch in history.batches[position:written]:
                backend.write(batch, level)
            position = written
        elif action == "empty":
            backend.write(WriteBatch(), Durability.SYNC)
        elif action == "snapshot":
            snapshots.append(backend.snapshot())
        elif action == "compact":
            list(backend.compact())
        elif action == "sync":
            backend.sync()
        else:
            backend.close()
        if action.startswith(("SYNC", "sync", "reopen")):
            print_step("acked", position)
        if action == "reopen":
            backend = harness.open(path)
    kill_self()


def _position(backend: Backend, history: History, first: int, last: int) -> int:
    """Return how many batches a store has, which must be ``first`` to ``last``."""
    with backend.snapshot() as snapshot:
        contents = read_contents(snapshot)
    position = history.position(contents, 0, last)
    if position is None:
        batches = "\n".join(map(describe, history.batches[first:last]))
        found = (
            f"compared to batch {first}, {difference(contents, history.states[first])}"
        )
        raise ClauseError(
            found, f"each of these whole, or not at all:\n{batches}", "B-01"
        )
    if position < first:
        raise ClauseError(
            f"durable batches {position + 1} to {first} were lost", "", "B-06"
        )
    return position


def _is_write(action: str) -> bool:
    return action[0].isupper()


if __name__ == "__main__":
    BackendHarness.child_main()
