"""Backend checks that mix checkpoints and compactions with other work."""

from __future__ import annotations

from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import cycle, islice, product
from pathlib import Path

from revstore.errors import PoisonedError, StorageError
from revstore.interfaces.backend import Backend, Durability
from revstore_conformance.backend.batches import History, difference, read_contents
from revstore_conformance.backend.harness import BackendHarness, write
from revstore_conformance.failures import ClauseError
from revstore_conformance.resources import file_size_limit, kill_self, run_in_fork

ROWS = 3000
MIXED_ROWS_MAX = 100
STEPS_WITH_WRITES = 12
STEPS_BEFORE_KILL = (1, 2, 5)
FILE_LIMITS_BYTES = (1, 20_000)
KINDS = ("deletes", "ranges", "puts", "")
"""The kinds of batch for ``History.add_random``; the last one is a mixture."""


def check_compaction_keeps_any_write(harness: BackendHarness) -> None:
    """B-21: every kind of write between steps survives a finished or abandoned compaction.

    Usual cause: a compaction that works on a copy replays only some of the changes.
    """
    directory, history = harness.new_directory(), History(harness.seed)
    backend = harness.open(directory)
    for first, is_abandoned in product(range(len(KINDS)), (False, True)):
        rows = harness.scaled(ROWS)
        for batch in (
            history.add("alpha", puts=rows, value_bytes=300),
            history.add("alpha", ranges=1, range_rows=rows * 3 // 4),
        ):
            backend.write(batch, Durability.VOLATILE)
        kinds = islice(cycle(KINDS), first, None)
        with closing(backend.compact()) as steps:
            for _ in islice(steps, first + 1 if is_abandoned else STEPS_WITH_WRITES):
                batch = history.add_random(MIXED_ROWS_MAX, next(kinds))
                backend.write(batch, Durability.VOLATILE)
            if not is_abandoned:
                list(steps)
        _expect_latest(backend, history, "after a compaction")
    if harness.capabilities.persistent:
        backend.close()
        backend = harness.open(directory)
        _expect_latest(backend, history, "after compactions and reopening")
    backend.close()


def check_compaction_after_a_killed_one(harness: BackendHarness) -> None:
    """B-21: whatever a killed compaction leaves behind, the next one changes no data.

    Usual cause: the temporary copy is reused, so rows that were deleted since return.
    """
    harness.require(harness.capabilities.persistent, "not persistent")
    root = harness.new_directory()
    harness.run_child((kill_compactions,), root)
    for directory in root.iterdir():
        history = _sparse_history(harness)
        with closing(harness.open(directory)) as backend:
            _expect_latest(backend, history, "after a kill during a compaction")
            for kind in KINDS:
                batch = history.add_random(MIXED_ROWS_MAX, kind)
                backend.write(batch, Durability.VOLATILE)
            list(backend.compact())
            _expect_latest(backend, history, "after a killed compaction and another")


def check_maintenance_on_a_full_disk(harness: BackendHarness) -> None:
    """B-21, B-20: a compaction or checkpoint that runs out of space does no harm.

    The data is unchanged, and reads either go on working or raise PoisonedError.

    Usual cause: the error path does not reopen the engine, or keeps a partial copy.
    """
    harness.require(harness.capabilities.persistent, "not persistent")
    harness.run_child((maintain_on_a_full_disk,), harness.new_directory())


def check_checkpoint_in_any_state(backend: Backend, harness: BackendHarness) -> None:
    """B-20: a checkpoint is current despite unsynced writes, readers and compactions.

    Usual cause: the copy omits a log or a buffer that the engine has not merged yet.
    """
    harness.require(harness.capabilities.checkpoint, "checkpoint=False")
    harness.require_files()
    history = History(harness.seed)
    batch = history.add("alpha", puts=harness.scaled(ROWS), value_bytes=300)
    backend.write(batch, Durability.VOLATILE)
    levels = sorted({Durability.VOLATILE, harness.capabilities.durability_max})
    for level, activity in product(levels, ("nothing", "a snapshot", "a compaction")):
        target = harness.new_directory() / "copy"
        with ExitStack() as stack:
            if activity == "a snapshot":
                stack.enter_context(backend.snapshot())
            elif activity == "a compaction":
                next(stack.enter_context(closing(backend.compact())), None)
            for kind in KINDS:
                backend.write(history.add_random(MIXED_ROWS_MAX, kind), level)
            backend.checkpoint(target)
        with closing(harness.open(target)) as copy:
            _expect_latest(copy, history, f"in a checkpoint taken with {activity} open")
    _expect_latest(backend, history, "after the checkpoints")


def kill_compactions(harness: BackendHarness, root: Path) -> None:
    def compact(steps: int) -> None:
        (path := root / str(steps)).mkdir()
        backend = harness.open(path)
        for batch in _sparse_history(harness).batches:
            backend.write(batch, harness.capabilities.durability_max)
        backend.sync()
        compaction = backend.compact()  # A reference keeps it from cleaning up.
        list(islice(compaction, steps))
        kill_self()

    for steps in STEPS_BEFORE_KILL:
        run_in_fork(partial(compact, steps))


def maintain_on_a_full_disk(harness: BackendHarness, _root: Path) -> None:
    harness.require_files()
    methods = ["compact", *["checkpoint"] * harness.capabilities.checkpoint]
    for method, limit_bytes in product(methods, FILE_LIMITS_BYTES):
        path, target = harness.new_directory(), harness.new_directory() / "copy"
        backend, history = harness.open(path), _sparse_history(harness)
        level, when = harness.capabilities.durability_max, f"after a failed {method}"
        for batch in history.batches:
            backend.write(batch, level)
        with file_size_limit(limit_bytes):
            try:
                if method == "compact":
                    list(backend.compact())
                else:
                    backend.checkpoint(target)
            except StorageError:
                assert not target.exists(), "a failed checkpoint left a partial copy"
        with suppress(PoisonedError):
            _expect_latest(backend, history, when)
        # An engine may report the full disk once more, which poisons it (B-11).
        with suppress(StorageError), closing(backend):
            write(backend, deletes=[b"absent"], durability=level)
        for directory in filter(Path.exists, (path, target)):
            with closing(harness.open(directory)) as reopened:
                _expect_latest(reopened, history, f"{when} and reopening")


def _sparse_history(harness: BackendHarness) -> History:
    """Return batches that leave a compaction with space to reclaim."""
    history, rows = History(harness.seed), harness.scaled(ROWS)
    history.add("alpha", puts=rows, value_bytes=300)
    history.add("alpha", ranges=1, range_rows=rows * 3 // 4)
    return history


def _expect_latest(backend: Backend, history: History, when: str) -> None:
    with backend.snapshot() as snapshot:
        actual = read_contents(snapshot)
    if actual != history.states[-1]:
        raise ClauseError(f"{when}, {difference(actual, history.states[-1])}")


if __name__ == "__main__":
    BackendHarness.child_main()
