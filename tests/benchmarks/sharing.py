"""Compares a shared store with SQLite and diskcache, and times its takeovers.

Every write is synced before it returns, in all three.
"""

from __future__ import annotations

import multiprocessing
import os
import signal
import sqlite3
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from importlib import import_module
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import revstore
from revstore_bench.commands.suites import suite_command
from revstore_bench.comparisons import Benchmark, LoadsBenchmark
from revstore_bench.measure import Sample
from revstore_bench.results import Comparison
from revstore_bench.runner import Entry
from revstore_bench.subjects import EMBEDDED, Subject
from revstore_bench.tables import Target
from revstore_bench.timeline import percentiles

KEYS = 10_000
VALUE = Random(0).randbytes(256)
BUSY_TIMEOUT_S = 60

TARGETS = (
    Target("processes", "rate during puts", at_least=1),
    Target("owner", "rate during puts", at_least=0.9),
    Target("owner", "rate during gets", at_least=0.9),
    Target("takeover", "seconds during an exit", at_most=1, subject="shared"),
    Target("takeover", "seconds during a kill", at_most=1, subject="shared"),
)


def suite(flags: tuple[str, ...], small: bool) -> list[Entry]:
    """Share a store between four processes, beside SQLite and diskcache."""
    # The name alone selects the opener.
    shared, sqlite, diskcache, unshared = (Subject(name, "lmdb") for name in OPENERS)
    keys, seconds = (100, 0.05) if small else (KEYS, 2.0)
    return [
        (CallsBenchmark("processes", 4, keys, seconds), [shared, sqlite, diskcache]),
        (CallsBenchmark("owner", 1, keys, seconds), [shared, unshared]),
        (TakeoverBenchmark(keys, seconds), [shared]),
    ]


class CallsBenchmark(LoadsBenchmark):
    """Each process makes one call at a time, on random keys."""

    loads = ("puts", "gets")
    warmups = 1
    rounds_max = 8

    def __init__(self, name: str, processes: int, keys: int, seconds: float) -> None:
        title = f"{processes} processes" if processes > 1 else "the owner alone"
        super().__init__(Comparison(name, title, EMBEDDED, "rate during puts"))
        self._processes = processes
        self._keys = keys
        self._seconds = seconds
        self._stack = ExitStack()
        self._workers: dict[str, list[ProcessPoolExecutor]] = {}

    def set_up(self, subject: Subject, directory: Path) -> None:
        self._workers[subject.name] = workers = [
            _start_worker(self._stack, subject, directory)
            for _ in range(self._processes)
        ]
        workers[0].submit(_fill, self._keys).result()

    def run_load(self, subject: Subject, load: str, /) -> Sample:
        workers = self._workers[subject.name]
        jobs = [each.submit(_call, load, self._keys, self._seconds) for each in workers]
        by_worker = [job.result() for job in jobs]
        # Deferred work counts for its own store, instead of disturbing the next.
        seconds = self._seconds + workers[0].submit(_settle).result()
        # The owner's many fast gets would hide those of the other processes.
        slowest = percentiles(min(by_worker, key=len))
        return {
            "rate": sum(map(len, by_worker)) / seconds,
            "p50_us": slowest["p50_us"],
            "max_us": max(map(max, by_worker)),
        }

    def tear_down(self, subject: Subject) -> Sample:
        self._stack.close()
        return {}


class TakeoverBenchmark(Benchmark):
    """The time from the end of a busy owner until another process's put returns."""

    def __init__(self, keys: int, seconds: float) -> None:
        metric = "seconds during a kill"
        super().__init__(Comparison("takeover", "takeover", EMBEDDED, metric))
        self._keys = keys
        self._seconds = seconds

    def set_up(self, subject: Subject, directory: Path) -> None:
        self._directory = directory

    def sample(self, subject: Subject) -> Sample:
        return {
            "seconds during an exit": self._time_takeover(subject, is_kill=False),
            "seconds during a kill": self._time_takeover(subject, is_kill=True),
        }

    def _time_takeover(self, subject: Subject, is_kill: bool) -> float:
        with ExitStack() as stack:
            owner = _start_worker(stack, subject, self._directory)
            heir = _start_worker(stack, subject, self._directory)
            pid = owner.submit(os.getpid).result()
            # It ends shortly before a flush, with the most to replay.
            owner.submit(_call, "puts", self._keys, 0.9 * self._seconds).result()
            start = time.perf_counter()
            if is_kill:
                os.kill(pid, signal.SIGKILL)
            owner.shutdown()
            heir.submit(_fill, 1).result()
            return time.perf_counter() - start


def _start_worker(
    stack: ExitStack, subject: Subject, path: Path
) -> ProcessPoolExecutor:
    context = multiprocessing.get_context("spawn")
    worker = stack.enter_context(ProcessPoolExecutor(1, context))
    path.mkdir(parents=True, exist_ok=True)
    worker.submit(_open, subject.name, path).result()
    return worker


# ----- in the workers


class _Store(NamedTuple):
    put: Callable[[bytes, bytes], Any]
    get: Callable[[bytes], Any]
    settle: Callable[[], None] = lambda: None


def _open_revstore(path: Path, shared: bool) -> _Store:
    store = revstore.open(path, shared=shared)
    return _Store(store.put, store.get, store.sync)


def _open_sqlite(path: Path) -> _Store:
    database = sqlite3.connect(path / "db", BUSY_TIMEOUT_S, isolation_level=None)
    run = database.execute
    for pragma in ("journal_mode = WAL", "synchronous = FULL", "fullfsync = ON"):
        run(f"PRAGMA {pragma}")
    run("CREATE TABLE IF NOT EXISTS kv (k BLOB PRIMARY KEY, v BLOB) WITHOUT ROWID")
    return _Store(
        lambda key, value: run("INSERT OR REPLACE INTO kv VALUES (?, ?)", (key, value)),
        lambda key: run("SELECT v FROM kv WHERE k = ?", (key,)).fetchone(),
    )


def _open_diskcache(path: Path) -> _Store:
    # By default, it would not sync each write.
    settings = {
        "sqlite_synchronous": 2,
        "sqlite_fullfsync": 1,
        "eviction_policy": "none",
    }
    cache = import_module("diskcache").Cache(path, BUSY_TIMEOUT_S, **settings)
    return _Store(cache.set, cache.get)


OPENERS: dict[str, Callable[[Path], _Store]] = {
    "shared": lambda path: _open_revstore(path, shared=True),
    "SQLite": _open_sqlite,
    "diskcache": _open_diskcache,
    "unshared": lambda path: _open_revstore(path, shared=False),
}
_store: _Store


def _open(name: str, path: Path) -> None:
    global _store
    _store = OPENERS[name](path)


def _fill(keys: int) -> None:
    for number in range(keys):
        _store.put(b"key/%08d" % number, VALUE)


def _call(load: str, keys: int, seconds: float) -> list[float]:
    """Make calls for a time; return their latencies in microseconds."""
    random = Random()
    latencies: list[float] = []
    start = time.perf_counter()
    deadline = start + seconds
    while start < deadline:
        key = b"key/%08d" % (random.random() * keys)
        if load == "gets":
            _store.get(key)
        else:  # SQLite skips the write of an unchanged value.
            _store.put(key, random.randbytes(len(VALUE)))
        end = time.perf_counter()
        latencies.append((end - start) * 1e6)
        start = end
    return latencies


def _settle() -> float:
    start = time.perf_counter()
    _store.settle()
    return time.perf_counter() - start


command = suite_command("sharing", suite, targets=TARGETS, duration=6.0)
