"""Extra checks for logs built on ``revstore_wal.files``, run on a simulated disk.

These are not part of the plugin suite, where ``crash`` covers the same clauses.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from itertools import product
from pathlib import Path
from queue import SimpleQueue
from random import Random

import pytest

from revstore.errors import PoisonedError, StorageError
from revstore.interfaces.wal import Wal
from revstore.types import HardState, SnapshotMeta
from revstore_conformance.failures import expect_error
from revstore_conformance.simulated_disk import Operation, PowerCut, SimulatedFiles
from revstore_conformance.wal.harness import (
    METADATA,
    TIMEOUT_S,
    LogDirectory,
    all_entries,
    make_entries,
)
from revstore_conformance.wal.model import ModeledWal, RandomCalls
from revstore_wal.files import Files

DIRECTORY = Path("/node/wal")

MakeWal = Callable[[Path, bytes, bool, Files], Wal]


class SimulatedHarness(LogDirectory):
    def __init__(self, make: MakeWal) -> None:
        self.make = make
        self.reset()

    def reset(self) -> None:
        self.files = SimulatedFiles()

    def open(self, metadata: bytes = METADATA, threaded: bool = False) -> Wal:
        return self.make(DIRECTORY, metadata, threaded, self.files)

    def scaled(self, full: int) -> int:
        return full

    def corrupt(self, random: Random) -> None:
        path, original = min(self.image().items())
        content = bytearray(original)
        end = len(content.rstrip(b"\0")) // 2
        start = random.randrange(end // 4, end)
        for offset in range(start, min(start + random.choice((1, 8, 512)), end)):
            content[offset] ^= random.randrange(1, 256)
        self.files.replace(path, bytes(content))

    def image(self) -> dict[Path, bytes]:
        paths = (DIRECTORY / name for name in self.files.listdir(DIRECTORY))
        return {p: self.files.content(p) for p in paths if p.suffix == ".wal"}

    def interrupt_sync(self, wal: Wal) -> None:
        """Call ``wal.sync()``, but stop it between the write and the fdatasync."""
        hook, self.files.before = self.files.before, stop_at_sync
        with suppress(StorageError, PowerCut):
            wal.sync()
        self.files.before = hook


def stop_at_sync(operation: Operation) -> None:
    """A ``SimulatedFiles.before`` hook that raises PowerCut on fdatasync."""
    if operation.kind == "fdatasync":
        raise PowerCut


def check_w01_appends_are_atomic(harness: SimulatedHarness) -> None:
    """W-01: after a crash during a sync, an append is either complete or absent."""
    for seed in range(40):
        harness.reset()
        log = ModeledWal()
        log.attach(harness.open())
        log.append(HardState(1, 7, 0), make_entries(1, 2, 1))
        log.sync()
        log.append(HardState(2, 8, 0), make_entries(3, 3, 2, size=600))
        harness.interrupt_sync(log.wal)
        harness.files.crash(Random(seed))
        log.attach(harness.open())
        log.close()


def check_w03_durable_at_callback(harness: SimulatedHarness) -> None:
    """W-03: entries are readable after ``append`` and durable after the callback."""
    wal = harness.open()
    callbacks: list[StorageError | None] = []
    wal.append(None, make_entries(1, 3), callbacks.append)
    assert all_entries(wal) == make_entries(1, 3)
    assert callbacks == [], "the callback ran before the log was synced"
    wal.sync()
    assert callbacks == [None]
    wal.append(None, make_entries(4, 3), callbacks.append)
    harness.files.crash(Random(3))
    with closing(harness.open()) as wal:
        assert wal.read(1, 4) == make_entries(1, 3)


def check_w06_torn_tail_is_truncated(harness: SimulatedHarness) -> None:
    """W-06: after a crash during a sync, the log keeps a prefix and stays usable."""
    truncated_bytes = 0
    for random in map(Random, range(60)):
        harness.reset()
        log = ModeledWal()
        log.attach(harness.open())
        calls = RandomCalls(log, random, data_bytes_max=900)
        for _ in range(random.randint(0, 4)):
            calls.append()
        log.sync()
        for _ in range(random.randint(1, 6)):
            calls.append()
        harness.interrupt_sync(log.wal)
        harness.files.crash(random)
        log.attach(harness.open())
        truncated_bytes += log.wal.recovery().truncated_bytes
        log.append(None, make_entries(log.state.last + 1, 2, size=3000))
        log.close()
        log.attach(harness.open())
        log.close()
    assert truncated_bytes, "none of the crashes left a torn tail"


def check_w08_failure_is_fatal(harness: SimulatedHarness) -> None:
    """W-08: after a failed write or sync, every mutating call raises PoisonedError."""
    for operation, threaded in product(("pwrite", "fdatasync"), (False, True)):
        harness.reset()
        wal = harness.open(threaded=threaded)
        wal.append(None, make_entries(1, 2))
        wal.sync()
        harness.files.fail(operation)
        errors = SimpleQueue[StorageError | None]()
        wal.append(None, make_entries(3, 1), errors.put)
        if not threaded:
            expect_error(StorageError, wal.sync, "sync")
        assert isinstance(errors.get(threaded, TIMEOUT_S), StorageError)
        harness.files.trace = []
        append = partial(wal.append, None, make_entries(4, 1))
        save_snapshot = partial(wal.save_snapshot, SnapshotMeta(1, 1))
        for call in (append, wal.sync, save_snapshot, partial(wal.purge_to, 0)):
            expect_error(PoisonedError, call, repr(call))
        expect_error(StorageError, wal.close, "close")
        assert errors.empty(), "the callback ran twice"
        assert all(op.kind != "fdatasync" for op in harness.files.trace), "sync retried"
        with closing(harness.open()) as wal:
            assert wal.read(1, 3) == make_entries(1, 2)


def check_w13_failed_append_here_poisons(harness: SimulatedHarness) -> None:
    """W-13, W-08: a failure in ``append_here`` also poisons the log."""
    wal = harness.open(threaded=True)
    wal.append_here(None, make_entries(1, 1))
    wal.sync()
    harness.files.fail("fdatasync")
    errors: list[StorageError | None] = []
    wal.append_here(None, make_entries(2, 1), errors.append)
    expect_error(StorageError, wal.sync, "sync")
    assert len(errors) == 1
    assert isinstance(errors[0], StorageError)
    with pytest.raises(PoisonedError):
        wal.append_here(None, make_entries(3, 1))
    expect_error(StorageError, wal.close, "close")
