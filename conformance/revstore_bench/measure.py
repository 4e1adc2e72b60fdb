"""Runs one measurement in its own process, so that its memory and time are separate.

The operations are generated in advance. The first part runs at full speed, which gives
the throughput. The second part runs at a fixed rate, and latencies count from the
scheduled time, so a stalled store cannot hide its latency by slowing the load down.
"""

from __future__ import annotations

import gc
import os
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from queue import SimpleQueue
from tempfile import TemporaryDirectory
from typing import Any

import msgspec
import psutil

from revstore_bench.engines import Call, Revstore, open_engine
from revstore_bench.operations import Generator, Operation
from revstore_bench.processes import MeasureError, end_turn
from revstore_bench.remote import (
    LEASE_S,
    Clients,
    grant_leases,
    make_request,
    revision_of,
    tls_context,
    watch_all,
)
from revstore_bench.subjects import Subject
from revstore_bench.workload import WRITES, Workload

FILL_TRANSACTIONS = 500
"""Transactions generated at a time."""
TURN_S = 0.015
"""Time after which the slowest embedded store lets the next one run."""
TURN_CALLS_MIN = 4
SPIN_S = 0.0002
"""Typical delay of a sleep beyond the requested time."""
QUANTILES = {"p50_us": 0.5, "p99_us": 0.99, "p999_us": 0.999, "max_us": 1.0}

Sample = dict[str, float]


class Task(msgspec.Struct, frozen=True, kw_only=True):
    """Description of a measurement."""

    subject: Subject
    workload: Workload
    directory: Path
    """Data directory of an embedded store."""
    port: int = 0
    """Port of the server, if there is one."""
    pids: tuple[int, ...] = ()
    """Processes of the server or cluster."""
    authority: str = ""
    """File with the CA certificate, if the server uses TLS."""
    operations: Sequence[Operation] = ()
    repeat: int = 1
    """Number of times that the operations are run."""
    paced: Sequence[Operation] = ()
    rate: float = 0.0
    """Rate of the paced operations, per second."""


class EmbeddedDriver:
    """An embedded store with one caller."""

    def __init__(self, task: Task) -> None:
        self._rows, self._delays = task.workload.rows, task.subject.delays
        if task.workload.crash:
            # Import the driver first, so that it does not count as recovery time.
            with TemporaryDirectory() as path:
                open_engine(task.subject, Path(path)).close()
        begin = time.perf_counter()
        self.engine = open_engine(task.subject, task.directory)
        self.open_ms = (time.perf_counter() - begin) * 1e3
        for _ in range(task.workload.watchers):
            self.engine.watch()
        self._held = self.engine.hold_range() if task.workload.held_range else None

    def prepare(self, operations: Sequence[Operation]) -> list[Call]:
        calls = []
        for operation in operations:
            call = self.engine.call(operation, self._rows)
            share = self._delays.get(operation.kind)
            calls.append(call if share is None else partial(_delay, call, share))
        return calls

    def run(self, calls: Sequence[Call]) -> None:
        """Run the calls one after the other, at full speed."""
        for call in calls:
            call()

    def pace(self, calls: Sequence[Call], rate: float) -> list[float]:
        """Run the calls at a fixed rate; return the latencies in microseconds."""
        clock = time.perf_counter
        first, latencies = clock(), []
        per_turn = max(TURN_CALLS_MIN, int(rate * TURN_S))
        for number, call in enumerate(calls):
            if not number % per_turn:
                # A store that is behind the schedule stays behind.
                first += end_turn()
            due = first + number / rate
            if (ahead := due - clock()) > 0:
                if ahead > SPIN_S:
                    time.sleep(ahead - SPIN_S)
                while clock() < due:
                    time.sleep(0)
                # Do not count the operating system's delay in waking up.
                due = clock()
            call()
            latencies.append((clock() - due) * 1e6)
        return latencies

    def revision(self) -> int | None:
        """Return the store's revision; None if it has none."""
        engine = self.engine
        return engine.store.revision if isinstance(engine, Revstore) else None

    def settle(self) -> None:
        """Wait until everything is flushed to the backend."""
        self.engine.settle()

    def close(self) -> None:
        self._held = None
        self.engine.close()


def _delay(call: Call, share: float) -> None:
    """Make a call, then keep the processor busy for a share of its duration."""
    clock = time.perf_counter
    begin = clock()
    call()
    end = begin + (clock() - begin) * (1 + share)
    while clock() < end:
        pass


class ServerDriver(Clients):
    """A server or cluster with many callers."""

    open_ms = 0.0

    def __init__(self, task: Task) -> None:
        super().__init__(task.port, task.workload.clients, tls_context(task.authority))
        self._rows = task.workload.rows
        self._revision = self.revision()
        if task.workload.watchers:
            watch_all(task.port, task.workload.watchers)

    def prepare(self, operations: Sequence[Operation]) -> list[tuple[str, bytes]]:
        return [make_request(op, self._rows, self._revision) for op in operations]

    def revision(self) -> int:
        """Return the store's revision."""
        return revision_of(self.callers[0])

    def settle(self) -> None:
        """Do nothing: a server flushes on its own schedule."""


def open_driver(task: Task) -> Any:
    """Return ``EmbeddedDriver`` or ``ServerDriver``, depending on the task."""
    return ServerDriver(task) if task.port else EmbeddedDriver(task)


def fill(task: Task) -> None:
    """Write the initial data of the workload."""
    leases, clients = task.workload.leases, task.workload.clients
    connect_only = Workload(mix={"get": 1}, clients=clients)
    driver = open_driver(msgspec.structs.replace(task, workload=connect_only))
    batches = Generator(task.workload).fill()
    while transactions := [
        Operation("put", b"", pairs) for pairs in islice(batches, FILL_TRANSACTIONS)
    ]:
        driver.run(driver.prepare(transactions))
    if leases and task.port:
        grant_leases(driver.callers[0], leases)
    elif leases and isinstance(driver.engine, Revstore):
        for number in range(leases):
            driver.engine.store.lease(LEASE_S, lease_id=number + 1)
    driver.close()


def measure(task: Task) -> Sample:
    if task.workload.cold:
        drop_page_cache(task.directory)
    driver = open_driver(task)
    calls, paced = driver.prepare(task.operations), driver.prepare(task.paced)
    gc.collect()
    gc.freeze()
    # Flush writes that are left from opening, so that they are not counted.
    driver.settle()
    first_revision, usage = driver.revision(), Usage(task.pids)
    elapsed = _time_calls(task, driver, calls)
    count = len(calls) * task.repeat
    keys = count * task.workload.keys_per_operation
    sample: Sample = {"rate": keys / elapsed, "cpu_us": usage.cpu_s() * 1e6 / keys}
    if driver.open_ms:
        sample["open_ms"] = driver.open_ms
    latencies = sorted(driver.pace(paced, task.rate)) if paced else []
    for name, quantile in QUANTILES.items() if latencies else ():
        sample[name] = latencies[
            min(int(quantile * len(latencies)), len(latencies) - 1)
        ]
    writes = (
        sum(operation.kind in WRITES for operation in task.operations) * task.repeat
    )
    writes += sum(operation.kind in WRITES for operation in task.paced)
    if first_revision is not None and driver.revision() - first_revision != writes:
        raise MeasureError(
            f"{writes} writes created {driver.revision() - first_revision} revisions"
        )
    end_turn()
    if task.workload.crash and not task.port:
        return sample
    driver.close()
    stored = sum(
        len(key) + len(value)
        for operations, times in ((task.operations, task.repeat), (task.paced, 1))
        for operation in operations
        for key, value in operation.pairs * times
    )
    written = usage.written_bytes()
    if stored and written:
        sample["written"] = written / stored
    return sample


def _time_calls(task: Task, driver: Any, calls: Sequence[Any]) -> float:
    """Run the calls at full speed; return the seconds, without the turns of others."""
    # The paced rate is half of the slowest subject's throughput.
    size = len(calls) if task.port else max(TURN_CALLS_MIN, int(2 * task.rate * TURN_S))
    turns = [calls[first : first + size] for first in range(0, len(calls), size)]
    begin = time.perf_counter()
    for turn in turns * task.repeat:
        begin += end_turn()
        driver.run(turn)
    if task.workload.writes:
        driver.settle()
    return time.perf_counter() - begin


def shrink(task: Task) -> bool:
    """Delete half of the keys, compact and defragment; False for a raw engine."""
    engine = open_engine(task.subject, task.directory)
    if isinstance(engine, Revstore):
        store = engine.store
        half = list(store.range(limit=store.count() // 2 + 1, keys_only=True))
        store.delete(end=half[-1].key)
        # A compaction keeps the tombstones of the newest revision.
        store.put("newest", "")
        store.sync()
        store.compact(physical=True)
        done: SimpleQueue[object] = SimpleQueue()
        store.run(lambda replica: replica.defragment(done.put))
        done.get()
    engine.close()
    return isinstance(engine, Revstore)


class Usage:
    """Resources that processes (by default, this one) have used since creation."""

    def __init__(self, pids: Sequence[int] = ()) -> None:
        self._processes = [psutil.Process(pid) for pid in pids]
        self._own = psutil.Process()
        self._cpu_s, self._written = self._cpu_now(), self._written_now()

    def cpu_s(self) -> float:
        """Return the processor time of all threads."""
        return self._cpu_now() - self._cpu_s

    def written_bytes(self) -> float:
        """Return the bytes written to the disk; 0 if they are unknown."""
        return self._written_now() - self._written

    def _cpu_now(self) -> float:
        if not self._processes:
            return time.process_time()
        times = [process.cpu_times() for process in self._processes]
        return sum(usage.user + usage.system for usage in times)

    def _written_now(self) -> float:
        with suppress(AttributeError, psutil.Error):
            processes = self._processes or [self._own]
            return float(sum(usage.io_counters().write_bytes for usage in processes))
        return 0.0


def drop_page_cache(directory: Path) -> None:
    """Drop files from the page cache, so that reads access the disk."""
    for path in directory.rglob("*"):
        if path.is_file() and hasattr(os, "posix_fadvise"):
            with path.open("rb") as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
