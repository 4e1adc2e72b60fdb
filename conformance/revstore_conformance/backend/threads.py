"""Backend checks for thread safety and resource leaks."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import TypeVar

from revstore.errors import StorageError
from revstore.interfaces.backend import (
    Backend,
    Snapshot,
)
from revstore_conformance.backend.harness import (
    KEYSPACES,
    BackendHarness,
    contents,
    flatten,
    numbered_rows,
    write,
)
from revstore_conformance.deadline import CallThread
from revstore_conformance.resources import no_leaks

T = TypeVar("T")

SNAPSHOTS = 60
REOPENS = 5
THREADS = 300
BATCHES_DURING_READS = 150


def check_get_many_preserves_key_order(backend: Backend) -> None:
    """B-16: ``get_many`` returns values in request order, including duplicates."""
    rows = {b"%03d" % number: b"v%d" % number for number in range(100)}
    sorted_keys = sorted(rows)
    key_lists: tuple[list[bytes], ...] = (
        [b"002", b"001"],
        [b"001", b"001"],
        [b"003", b"absent", b"001", b"absent", b"003", b""],
        sorted_keys[::-1],
        sorted_keys[::7] + sorted_keys[::3] + [b"absent"],
        [],
    )
    write(backend, list(rows.items()))
    with backend.snapshot() as snapshot:
        for keys in key_lists:
            values = snapshot.get_many("alpha", keys)
            assert values == [rows.get(key) for key in keys], f"keys: {keys}"


def check_calls_from_any_thread(harness: BackendHarness) -> None:
    """B-17: calls may come from any thread, not only the one that opened the object.

    The server opens a backend on one thread, writes on another, and reads on several.
    """
    rows = numbered_rows(50)
    directory = harness.new_directory()
    backend = _on_new_thread(lambda: harness.open(directory))
    _on_new_thread(lambda: write(backend, rows))
    snapshot = _on_new_thread(backend.snapshot)
    assert _on_new_thread(lambda: snapshot.get("alpha", b"0007")) == b"v"
    assert _on_new_thread(lambda: snapshot.get_many("alpha", [b"0007"])) == [b"v"]
    assert _on_new_thread(lambda: snapshot.count("alpha", b"", None)) == len(rows)
    scan = snapshot.scan("alpha", b"", None, chunk=20)
    chunks = list(iter(lambda: _on_new_thread(lambda: next(scan, [])), []))
    assert flatten(chunks) == rows
    _on_new_thread(backend.sync)
    _on_new_thread(backend.stats)
    _on_new_thread(lambda: list(backend.compact()))
    _on_new_thread(snapshot.close)
    write(backend, [(b"0007", b"w")])
    assert _on_new_thread(lambda: contents(backend))["alpha"][7] == (b"0007", b"w")
    _on_new_thread(backend.close)


def check_many_threads_take_turns(backend: Backend) -> None:
    """B-17, B-18: any number of live threads can each use a snapshot and close it.

    Usual cause: a reader slot or a connection stays bound to its thread until it exits.
    """
    write(backend, [(b"k", b"v")])
    has_read, finished = threading.Semaphore(0), threading.Event()

    def read() -> None:
        try:
            with backend.snapshot() as snapshot:
                assert snapshot.get("alpha", b"k") == b"v"
        finally:
            has_read.release()
        finished.wait()

    readers = []
    try:
        for _ in range(THREADS):
            readers.append(CallThread(read))
            has_read.acquire()
    finally:
        finished.set()
    for reader in readers:
        reader.result()


def check_readers_during_writes(backend: Backend) -> None:
    """B-17, B-05: readers on other threads see only complete batches."""
    finished = threading.Event()

    def read() -> None:
        while not finished.is_set():
            with backend.snapshot() as snapshot:
                values = {snapshot.get(name, b"number") for name in KEYSPACES}
            backend.stats()
            assert len(values) == 1, f"a snapshot mixes different batches: {values}"

    readers = [CallThread(read) for _ in range(3)]
    try:
        for number in range(BATCHES_DURING_READS):
            write(backend, [(b"number", b"%d" % number)], keyspaces=KEYSPACES)
    finally:
        finished.set()
        errors = [reader.exception() for reader in readers]
    assert not any(errors), errors


def check_snapshot_closed_during_reads(backend: Backend) -> None:
    """B-15: a snapshot can safely be closed while another thread is reading it."""

    def read(snapshot: Snapshot, is_reading: threading.Event) -> None:
        with suppress(StorageError):
            while True:
                assert snapshot.get("alpha", b"key") == b"value"
                is_reading.set()

    write(backend, [(b"key", b"value")])
    for _ in range(50):
        is_reading = threading.Event()
        with backend.snapshot() as snapshot:
            reader = CallThread(partial(read, snapshot, is_reading))
            is_reading.wait()
        reader.result()


def check_closed_snapshots_release_resources(harness: BackendHarness) -> None:
    """B-18: a closed snapshot releases its file descriptors, threads and files."""
    directory = harness.new_directory()
    with closing(harness.open(directory)) as backend:
        write(backend, numbered_rows(50))
        _use_snapshots(backend, SNAPSHOTS)
        with no_leaks(f"{SNAPSHOTS} snapshots", SNAPSHOTS // 2, directory):
            # Keep the objects, so that the garbage collector cannot do the work.
            closed = _use_snapshots(backend, SNAPSHOTS)
        del closed


def check_closed_backends_release_resources(harness: BackendHarness) -> None:
    """B-18: a closed backend releases its file descriptors and threads."""
    directory = harness.new_directory()
    _use_and_close(harness.open(directory))
    with no_leaks(f"reopening {REOPENS} times", REOPENS):
        for _ in range(REOPENS):
            _use_and_close(harness.open(directory))


def _use_and_close(backend: Backend) -> None:
    write(backend, numbered_rows(50))
    _use_snapshots(backend, 3)
    backend.close()


def _use_snapshots(backend: Backend, count: int) -> list[Snapshot]:
    snapshots = []
    for _ in range(count):
        with backend.snapshot() as snapshot:
            snapshots.append(snapshot)
            snapshot.get("alpha", b"0001")
            next(snapshot.scan("alpha", b"", None, chunk=2))  # Left unfinished.
    return snapshots


def _on_new_thread(call: Callable[[], T]) -> T:
    return CallThread(call).result()
