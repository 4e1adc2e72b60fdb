"""Takes one measurement, in its own process to isolate memory usage and CPU time.

Operations are generated in advance. The first phase runs flat out to measure
throughput. The second runs at a fixed rate and measures latency from each operation's
scheduled start, which avoids coordinated omission.
"""

from __future__ import annotations

import gc
import operator
import os
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from queue import SimpleQueue
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import unquote

import msgspec
import psutil

from revstore.errors import CompactedError
from revstore.proto import rpc_pb2
from revstore_bench import cgroups, chores, remote, timeline
from revstore_bench.channel_clients import ChannelClients
from revstore_bench.connection import Connection, LoadError
from revstore_bench.contents import Contents
from revstore_bench.devices import Traffic
from revstore_bench.disk_meter import DiskMeter
from revstore_bench.disks import LOCAL, Disk
from revstore_bench.engines import RAW_ENGINES, Call, Revstore, open_engine
from revstore_bench.latencies import histograms_by_kind
from revstore_bench.operations import LEASE_S, Generator, Operation
from revstore_bench.parts import TRANSPORT
from revstore_bench.processes import (
    MeasurementError,
    cpu_s,
    end_turn,
    resumed,
    wait_until_idle,
)
from revstore_bench.subjects import DURABLE, ETCD, Subject
from revstore_bench.timeline import Progress, Timeline, percentiles
from revstore_bench.volumes import Volume
from revstore_bench.workload import WRITES, Workload
from revstore_member.replica.settings import FLUSH_INTERVAL_S

FILL_TRANSACTIONS = 500
"""Transactions generated at a time."""
TURN_S = 0.015
"""How long the slowest embedded store runs before yielding to the next."""
TURN_CALLS_MIN = 4
SPIN_S = 0.0002
"""How much sleep() typically overshoots."""
STEADY_SETTINGS = {"scrub_interval_s": 0}
"""Hashes and scrubs read the whole store, at intervals that are longer than a run."""
FLUSH_WAIT_S = FLUSH_INTERVAL_S + 0.5
"""How long it takes a server to flush the last writes of a sample."""

Sample = dict[str, float]


class Task(msgspec.Struct):
    """The parameters of one measurement."""

    subject: Subject
    workload: Workload
    directory: Path
    port: int = 0
    """0 for an embedded store."""
    pids: tuple[int, ...] = ()
    ca_file: str = ""
    operations: Sequence[Operation] = ()
    """Run at full speed, ``repeat`` times."""
    repeat: int = 1
    paced: Sequence[Operation] = ()
    """Run at ``rate`` operations per second."""
    rate: float = 0.0
    token: str = ""
    is_steady: bool = False
    """Compact the history while writing, and count all background work."""
    waits_for_flush: bool = False
    """End a server's sample only when its deferred writes are on disk."""
    suspends_server: bool = False
    """Let the server run only during its samples, where it does its deferred work."""
    in_turns: bool = False
    counts_writes: bool = False
    """Count the device's writes. No other subject may run meanwhile."""
    disk: Disk = LOCAL
    volumes: Sequence[Volume] = ()
    """One for each member, if any disk of the run has limits."""
    channel_url: str = ""
    """Where the subject's transport takes the measured calls; otherwise gRPC does."""

    @property
    def stays_open(self) -> bool:
        """True if one embedded store serves all rounds, with its caches and backlog."""
        load = self.workload
        return self.is_steady and not (self.port or load.cold or load.crash)

    @property
    def suspended_pids(self) -> tuple[int, ...]:
        return self.pids if self.suspends_server else ()

    @property
    def compacts(self) -> bool:
        """True if each round compacts the history of the one before."""
        # An open scan needs the history that a compaction would remove.
        load = self.workload
        has_history = load.writes and self.subject.backend not in RAW_ENGINES
        return self.is_steady and has_history and not load.held_range


class EmbeddedDriver:
    """Drives an embedded store from a single caller."""

    def __init__(self, task: Task) -> None:
        self._delays = task.subject.delays
        if task.workload.crash:
            # Import the driver first, so that it does not count as recovery time.
            with TemporaryDirectory(dir=task.directory.parent) as path:
                open_engine(task.subject, Path(path)).close()
        start = time.perf_counter()
        settings = STEADY_SETTINGS if task.is_steady else {}
        self.engine = open_engine(task.subject, task.directory, **settings)
        self.reader = self.engine
        self.waiting_s = 0.0
        """CPU time that ``pace`` has spent between calls."""
        self.open_ms = (time.perf_counter() - start) * 1e3
        self.store = self.engine.store if isinstance(self.engine, Revstore) else None
        for _ in range(task.workload.watchers):
            self.engine.watch()
        self._open_scan = self.engine.scan() if task.workload.held_range else None
        if self._open_scan is not None:
            next(self._open_scan)

    def prepare(self, operations: Sequence[Operation]) -> list[Call]:
        calls = []
        for operation in operations:
            call = self.engine.call(operation)
            fraction = self._delays.get(operation.kind)
            calls.append(call if fraction is None else partial(_delay, call, fraction))
        return calls

    def run(self, calls: Sequence[Call]) -> Progress:
        for call in calls:
            call()
        return [(time.perf_counter(), len(calls))]

    def pace(self, calls: Sequence[Call], rate: float) -> list[float]:
        """Run the calls at a fixed rate; return the latencies in microseconds."""
        clock = time.perf_counter
        first = clock()
        latencies = []
        per_turn = max(TURN_CALLS_MIN, int(rate * TURN_S))
        for number, call in enumerate(calls):
            if not number % per_turn:
                # Shift the schedule by the pause only, preserving any backlog.
                first += end_turn()
            due = first + number / rate
            if (ahead := due - clock()) > 0:
                self.waiting_s -= time.thread_time()
                if ahead > SPIN_S:
                    time.sleep(ahead - SPIN_S)
                while clock() < due:
                    time.sleep(0)
                self.waiting_s += time.thread_time()
                # Don't count the OS wake-up latency.
                due = clock()
            call()
            latencies.append((clock() - due) * 1e6)
        return latencies

    def revision(self) -> int | None:
        return None if self.store is None else self.store.revision

    def compact(self, revision: int | None) -> None:
        """Remove the history before a revision. Raw engines keep none."""
        if self.store is not None:
            with suppress(CompactedError):  # Nothing was written since the last time.
                self.store.compact(revision or self.store.revision, physical=True)

    def sync(self) -> None:
        """Flush to the backend. Raw engines write through."""
        if self.store is not None:
            self.store.sync()

    def close(self) -> None:
        self._open_scan = None
        self.engine.close()


def _delay(call: Call, fraction: float) -> None:
    """Run a call, then spin for a fraction of its duration."""
    start = time.perf_counter()
    call()
    end = start + (time.perf_counter() - start) * (1 + fraction)
    while time.perf_counter() < end:
        pass


class ServerDriver(remote.Clients):
    """Drives a server or cluster from many concurrent callers."""

    open_ms = waiting_s = 0.0

    def __init__(self, task: Task) -> None:
        clients = task.workload.clients
        super().__init__(task.port, clients, task.ca_file, token=task.token)
        self._task = task
        self._revision = self.revision()
        self.reader = remote.ServerReader(self.callers[0])
        if watchers := task.workload.watchers:
            remote.watch_all(task.port, watchers, task.ca_file, task.token)

    def prepare(self, operations: Sequence[Operation]) -> list[tuple[str, bytes]]:
        return [remote.make_request(o, self._revision) for o in operations]

    def revision(self) -> int:
        return remote.get_revision(self.callers[0])

    def compact(self, revision: int) -> None:
        """Remove the history before a revision; the callers may run meanwhile."""
        task = self._task
        request = rpc_pb2.CompactionRequest(revision=revision, physical=True)
        with Connection(task.port, task.ca_file, task.token, chores.TIMEOUT_S) as own:
            try:
                own.request(remote.COMPACT, request)
            except LoadError as error:
                # Nothing was written since the last time, or the workload came first.
                if remote.ALREADY_COMPACTED not in unquote(str(error)):
                    raise

    def sync(self) -> None:
        """Do nothing: a server flushes on its own schedule."""


class ChannelDriver(ServerDriver):
    """Sends the operations through the subject's transport, and all else by gRPC."""

    def __init__(self, task: Task) -> None:
        one_client = msgspec.structs.replace(task.workload, clients=1)
        super().__init__(msgspec.structs.replace(task, workload=one_client))
        transport, clients = task.subject.parts[TRANSPORT], task.workload.clients
        self._channel = ChannelClients(transport, task.channel_url, clients)

    def run(self, requests: Sequence[remote.Request]) -> Progress:
        return self._channel.run(requests)

    def pace(self, requests: Sequence[remote.Request], rate: float) -> list[float]:
        return self._channel.pace(requests, rate)

    def close(self) -> None:
        self._channel.close()
        super().close()


_open_drivers: dict[Path, Any] = {}


def open_driver(task: Task) -> Any:
    if task.directory not in _open_drivers:
        if task.volumes and not task.port:
            cgroups.add(task.volumes[0].group, os.getpid())
        over_network = ChannelDriver if task.channel_url else ServerDriver
        kind = over_network if task.port else EmbeddedDriver
        _open_drivers[task.directory] = kind(task)
    return _open_drivers[task.directory]


def close_driver(task: Task) -> None:
    _open_drivers.pop(task.directory).close()


def fill(task: Task, contents: Contents | None = None) -> None:
    """Load the workload's initial data, and add it to ``contents``."""
    leases = task.workload.leases
    clients = task.workload.clients
    connect_only = Workload(mix={"get": 1}, clients=clients)
    driver = open_driver(msgspec.structs.replace(task, workload=connect_only))
    if leases and task.port:
        remote.grant_leases(driver.callers[0], leases)
    elif leases and driver.store is not None:
        for number in range(leases):
            driver.store.lease(LEASE_S, lease_id=number + 1)
    generator = Generator(task.workload)
    puts = map(generator.write, generator.fill())
    while transactions := list(islice(puts, FILL_TRANSACTIONS)):
        driver.run(driver.prepare(transactions))
        if contents is not None:
            contents.apply(transactions)
    close_driver(task)


def measure(task: Task) -> tuple[Sample, Timeline]:
    if task.workload.cold:
        drop_page_cache(task.directory)
    driver, calls, paced = _prepare(task)
    with resumed(task.suspended_pids):
        return _take_sample(task, driver, calls, paced)


def offer(task: Task) -> list[float]:
    """Run only the phase at a fixed rate; return the latencies in microseconds."""
    driver, _, paced = _prepare(task)
    with resumed(task.suspended_pids):
        latencies: list[float] = driver.pace(paced, task.rate)
        _wait_for_flush(task)
        driver.sync()
    return latencies


def _prepare(task: Task) -> tuple[Any, Sequence[Any], Sequence[Any]]:
    """Return the driver, and its calls for both phases."""
    with resumed(task.suspended_pids):
        driver = open_driver(task)
    calls = driver.prepare(task.operations)
    paced = driver.prepare(task.paced)
    gc.collect()
    gc.freeze()
    return driver, calls, paced


def _take_sample(
    task: Task, driver: Any, calls: Sequence[Any], paced: Sequence[Any]
) -> tuple[Sample, Timeline]:
    # Don't count writes left over from opening the store.
    driver.sync()
    first_revision = driver.revision()
    usage = Usage(task.pids)
    meter = DiskMeter(task.directory, task.volumes)
    driver.waiting_s = 0.0

    keys = sum(operation.keys for operation in task.operations) * task.repeat
    elapsed, progress = _time_calls(task, driver, calls, first_revision)
    sample: Sample = {"cpu_us": usage.cpu_s() * 1e6 / keys}
    if task.disk.is_limited:
        _wait_for_flush(task)
        # Writes that a store defers must not escape the limit.
        elapsed = max(elapsed, _throttled_s(task, meter.by_member()))
    sample["rate"] = keys / elapsed
    sample["measured_s"] = elapsed + (len(paced) / task.rate if paced else 0)
    if driver.open_ms and not task.stays_open:
        sample["open_ms"] = driver.open_ms

    latencies = driver.pace(paced, task.rate) if paced else []
    sample |= percentiles(latencies) if paced else {}
    if paced or not task.disk.is_limited:
        _wait_for_flush(task)

    if first_revision is not None:
        writes = _total(task, lambda operation: operation.kind in WRITES)
        if (revisions := driver.revision() - first_revision) != writes:
            raise MeasurementError(f"{writes} writes created {revisions} revisions")
    if task.stays_open:
        driver.sync()
    if task.is_steady or task.waits_for_flush:
        # Background threads catch up during the paced phase, so it counts too.
        used_s = usage.cpu_s() - driver.waiting_s
        sample["cpu_us"] = used_s * 1e6 / _total(task, lambda each: each.keys)
    end_turn()
    if not task.workload.crash and not task.stays_open:
        close_driver(task)

    stored = _total(task, stored_bytes)
    if stored and (written := usage.written_bytes()):
        sample["written"] = written / stored
    if task.counts_writes:
        sample |= _per_put(task, meter, usage)
    return sample, Timeline(
        timeline.rate_steps(progress, keys / len(calls) / task.repeat),
        timeline.latency_steps(latencies, task.rate),
        timeline.histogram(latencies),
        histograms_by_kind((operation.kind for operation in task.paced), latencies),
    )


def stored_bytes(operation: Operation) -> int:
    return sum(len(key) + len(value) for key, value in operation.pairs)


def _total(task: Task, count: Callable[[Operation], int]) -> int:
    unpaced = sum(map(count, task.operations)) * task.repeat
    return unpaced + sum(map(count, task.paced))


def _wait_for_flush(task: Task) -> None:
    """Wait until the servers have written all that they deferred."""
    if task.waits_for_flush:
        time.sleep(task.subject.flush_interval_s)
        wait_until_idle(task.pids)


def _throttled_s(task: Task, traffic: Sequence[Traffic]) -> float:
    """Return the time that the busiest member's disk needs for its new writes."""
    is_writing = any(operation.kind in WRITES for operation in task.operations)
    is_durable = task.subject.durability == DURABLE
    if is_writing and is_durable and not all(each.requests for each in traffic):
        raise MeasurementError("its writes did not pass the disk's limit")
    return max(map(task.disk.seconds_for, traffic))


def _per_put(task: Task, meter: DiskMeter, usage: Usage) -> Sample:
    """Divide the device's writes among the members and the keys written."""
    members = max(1, len(task.pids))
    syncs = members * _total(task, lambda each: each.kind in WRITES)
    if not syncs or not (traffic := meter.at_device(syncs, usage.dirtied_bytes())):
        return {}
    copies = members * _total(task, lambda each: each.keys * (each.kind in WRITES))
    return {
        "disk_writes": traffic.requests / copies,
        "disk_kb": traffic.size_bytes / copies / 1e3,
    }


def _time_calls(
    task: Task, driver: Any, calls: Sequence[Any], revision: int | None
) -> tuple[float, Progress]:
    """Run the calls flat out; return the seconds and the progress, without pauses.

    The history before ``revision`` is compacted meanwhile, and that is timed too.
    """
    # The paced rate is half of the slowest subject's throughput.
    size = len(calls) if task.port else max(TURN_CALLS_MIN, int(2 * task.rate * TURN_S))
    turns = [calls[first : first + size] for first in range(0, len(calls), size)]
    progress = Progress()
    done = 0
    start = time.perf_counter()
    with ThreadPoolExecutor(1) as pool:
        compaction = pool.submit(driver.compact, revision) if task.compacts else None
        for turn in turns * task.repeat:
            start += end_turn() if task.in_turns else 0
            progress += [(now - start, done + count) for now, count in driver.run(turn)]
            done += len(turn)
        if compaction:
            start += _finish_compaction(task, compaction)
    if task.workload.writes:
        driver.sync()
    return time.perf_counter() - start, progress


def _finish_compaction(task: Task, compaction: Future[None]) -> float:
    """Wait for a compaction that outlasts the calls; return the seconds not to count."""
    if task.subject.backend != ETCD:
        compaction.result()
        return 0.0
    # etcd sleeps between its batches, and could have served calls meanwhile.
    start = time.perf_counter()
    usage = Usage(task.pids)
    compaction.result()
    return max(0.0, time.perf_counter() - start - usage.cpu_s() / len(task.pids))


def shrink(task: Task) -> bool:
    """Delete half the keys, compact and defragment. Return False for raw engines."""
    if task.subject.backend in RAW_ENGINES:
        return False
    with Revstore(task.subject, task.directory).store as store:
        half = list(store.range(limit=store.count() // 2 + 1, keys_only=True))
        store.delete(end=half[-1].key)
        # Compaction keeps tombstones at the current revision.
        store.put("newest", "")
        store.sync()
        store.compact(physical=True)
        done: SimpleQueue[object] = SimpleQueue()
        store.run(lambda replica: replica.defragment(done.put))
        done.get()
    return True


class Usage:
    """Tracks the resource usage of the given processes (by default, this one)."""

    def __init__(self, pids: Sequence[int] = ()) -> None:
        self._pids = pids
        self._base_cpu_s = 0.0
        self._base_cpu_s = self.cpu_s()
        self._base_written = self._written()

    def cpu_s(self) -> float:
        total = sum(map(cpu_s, self._pids)) if self._pids else time.process_time()
        return total - self._base_cpu_s

    def dirtied_bytes(self) -> int:
        """Return the size of the pages that the processes changed, or 0 if unknown."""
        return self._written()[0] - self._base_written[0]

    def written_bytes(self) -> float:
        """Return the number of bytes written to disk, or 0 if unknown."""
        # Both counts are upper bounds. Linux charges a process for a whole folio if it
        # changes one page, and the disks also count the writes of other processes.
        counts = map(operator.sub, self._written(), self._base_written)
        return float(min(filter(None, counts), default=0))

    def _written(self) -> tuple[int, int]:
        with suppress(AttributeError, psutil.Error):
            processes = map(psutil.Process, self._pids or [os.getpid()])
            written = sum(process.io_counters().write_bytes for process in processes)
            disks = psutil.disk_io_counters()
            return written, disks.write_bytes if disks else 0
        return 0, 0


def fill_page_cache(directory: Path) -> None:
    """Read all files again: some systems drop idle pages despite free memory."""
    for path in filter(Path.is_file, directory.rglob("*")):
        with suppress(FileNotFoundError), path.open("rb") as file:
            while file.read(1 << 20):
                pass


def drop_page_cache(directory: Path) -> None:
    for path in directory.rglob("*"):
        if path.is_file() and hasattr(os, "posix_fadvise"):
            with path.open("rb") as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
