"""Parts of the backend checks that must run in a child process."""

from __future__ import annotations

import gc
import itertools
import os
import sys
from functools import partial
from pathlib import Path

from revstore.errors import LockedError, PoisonedError, StorageError
from revstore.interfaces.backend import (
    Backend,
    Durability,
    Pair,
    WriteBatch,
)
from revstore_conformance.backend.harness import (
    KEYSPACES,
    MIB,
    BackendHarness,
    contents,
    expect_errors,
    flatten,
    numbered_rows,
    read_calls,
    write,
    write_calls,
)
from revstore_conformance.failures import expect_error
from revstore_conformance.harness import print_step
from revstore_conformance.resources import file_size_limit

WINDOW = 40
"""Batch n deletes the rows written by batch n - WINDOW."""
BATCHES_PER_SYNC = 7


def make_row(number: int, keyspace: str) -> Pair:
    key = b"%08d" % number
    return key, key * (1 + 40 * KEYSPACES.index(keyspace))


def make_batch(number: int) -> WriteBatch:
    batch = WriteBatch()
    for name in KEYSPACES:
        batch.put(name, *make_row(number, name))
        if number > WINDOW:
            batch.delete(name, b"%08d" % (number - WINDOW))
    return batch


def write_forever(harness: BackendHarness, path: Path, level: int) -> None:
    backend = harness.open(path)
    for number in itertools.count(1):
        backend.write(make_batch(number), Durability(level))
        print_step("acked", number)


def write_batches(harness: BackendHarness, path: Path, level: int, count: int) -> None:
    _write_and_close(harness.open(path), Durability(level), count)


def write_until_error(
    harness: BackendHarness, path: Path, level: int, count: int
) -> None:
    backend = harness.open(path)
    try:
        _write_and_close(backend, Durability(level), count)
    except StorageError:
        retry = partial(backend.write, make_batch(count + 1), Durability(level))
        expect_error(StorageError, retry, "a write after a failed sync")


def _write_and_close(backend: Backend, level: Durability, count: int) -> None:
    """Write batches, acking only those that must survive a power failure."""
    for number in range(1, count + 1):
        backend.write(make_batch(number), level)
        if level < Durability.SYNC:
            if number % BATCHES_PER_SYNC != 1:
                continue
            print_step("syncing", number)
            backend.sync()
        print_step("acked", number)
    print_step("closing", count)
    backend.close()
    print_step("acked", count)


def open_locked(harness: BackendHarness, path: Path) -> None:
    expect_error(LockedError, lambda: harness.open(path), "open in a second process")


def fill_disk(harness: BackendHarness, path: Path) -> None:
    harness.require_files()
    backend = harness.open(path)
    write(backend, [(b"kept", b"v")], durability=Durability.SYNC)
    snapshot = backend.snapshot()
    acked = {b"kept"}

    def fill() -> None:
        for key, _ in numbered_rows(100):
            try:
                write(backend, [(key, os.urandom(MIB))], durability=Durability.SYNC)
            except PoisonedError:
                raise AssertionError("the first failure must not be a PoisonedError")
            acked.add(key)

    with file_size_limit(2 * MIB):
        expect_error(StorageError, fill, "writing past the file size limit")
    assert len(acked) > 1, "a write within the file size limit failed"
    expect_errors(PoisonedError, **write_calls(backend))
    assert snapshot.get("alpha", b"kept") == b"v", "open snapshots must stay usable"
    backend.close()
    backend = harness.open(path)
    missing = acked - dict(contents(backend)["alpha"]).keys()
    assert not missing, f"acknowledged rows are missing: {missing}"
    write(backend, [(b"again", b"v")], durability=Durability.SYNC)
    backend.close()


def fork(harness: BackendHarness, path: Path) -> None:
    backend = harness.open(path)
    rows = [(b"%04d" % number, b"v%d" % number) for number in range(200)]
    write(backend, rows)
    snapshot = backend.snapshot()
    scan = snapshot.scan("alpha", b"", None, chunk=5)
    first_chunk = next(scan)
    if (pid := os.fork()) == 0:
        calls = read_calls(snapshot) | write_calls(backend) | {"stats": backend.stats}
        if harness.capabilities.verify:
            calls["verify"] = backend.verify
        for message in expect_errors(StorageError, next=scan.__next__, **calls):
            assert "fork" in message, f"the error does not mention the fork: {message}"
        snapshot.close()
        backend.close()
        del snapshot, scan, backend, calls
        gc.collect()
        sys.exit(0)
    _, status = os.waitpid(pid, 0)
    assert status == 0, f"the forked child exited with status {status}"
    for number in range(50):
        write(backend, [(b"0000", b"%d" % number)])
    assert first_chunk + flatten(scan) == rows, "the parent's scan was affected"
    assert snapshot.get("alpha", b"0000") == b"v0", "the parent's snapshot was affected"
    backend.close()
    if harness.capabilities.persistent:
        assert len(contents(harness.open(path))["alpha"]) == 200, "rows are missing"
        harness.close()


if __name__ == "__main__":
    BackendHarness.child_main()
