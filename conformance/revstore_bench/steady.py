"""Measures backends in steady state, at several sizes.

A new store flatters its engine: an LSM tree has no levels to merge yet, and a B+tree has
no scattered free pages. So a store is first overwritten and compacted, and then serves
one workload after another.
"""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import psutil
from msgspec.structs import replace

from revstore.common.quantities import parse_size
from revstore.errors import UsageError
from revstore_bench import cache_limit, measure
from revstore_bench.cache_limit import CacheLimit
from revstore_bench.comparisons import PACED_FRACTION, WorkloadBenchmark, calls_per_s
from revstore_bench.measure import Sample, Task
from revstore_bench.operations import SEED, Generator, largest_batch
from revstore_bench.processes import Child, MeasurementError, run_in_process
from revstore_bench.runner import Entry
from revstore_bench.servers import disk_mb, require_disk
from revstore_bench.subjects import EMBEDDED, SERVER, Subject, backends_on_disk
from revstore_bench.workload import Workload, builtin_workloads

WORKLOADS = builtin_workloads("sweep.toml")
SIZES = ("20MB", "200MB", "2GB")
SIZE_MIN = 1_000_000
OVERWRITES = 2
"""How often every key is overwritten on average, before a store is measured."""
COMPACTIONS = 40
"""The number of compactions meanwhile."""
DISK_PER_BYTE = 4
"""The free space that each subject needs for a byte of data."""
DISK_MIN = 1_000_000_000
"""The free space that it needs for a long reader."""
CALLS_MAX = 150_000
COLD_CALLS = 1000
PACED_MIN = 500
"""Enough calls for a 99th percentile."""
PACED_EVERY = 3
"""One round in this many has a paced phase that spans a flush."""
WRITES_WEIGHT = 3
"""A round ends with a flush, so one with writes must outlast the flush interval."""
IDLE_PERCENT = 10
MEMBER = "m0"
"""The name and the directory of a ``BenchCluster``'s first member."""
SMALL_CACHE = "small-cache"
"""Prefix of the workloads whose data is ``DATA_PER_CACHE`` times their cache."""
DATA_PER_CACHE = 4
SMALL_CACHE_SIZE_MIN = 1_000_000_000
"""Below this, an engine's write buffers alone would be most of such a cache."""


def sweep(
    subjects: Sequence[Subject], sizes: Sequence[str], names: Sequence[str]
) -> list[Entry]:
    """Return a comparison for each size and each named workload, or for all."""
    if others := {subject.backend for subject in subjects} - {*backends_on_disk()}:
        raise UsageError(f"{min(others)} is no backend on disk; use 'bench compare'")
    entries: list[Entry] = []
    for size_bytes in sorted(set(map(_parse_size, sizes))):
        stores: dict[int, Stores] = {}
        for name, load in WORKLOADS.items():
            is_limited = name.startswith(SMALL_CACHE)
            if is_limited and (size_bytes < SMALL_CACHE_SIZE_MIN or not psutil.LINUX):
                continue
            if name in names or not names:
                keys = size_bytes // (load.key_bytes + load.value_bytes)
                shared = stores.setdefault(load.value_bytes, Stores(size_bytes))
                kind = SmallCacheBenchmark if is_limited else SteadyBenchmark
                entries.append((kind(replace(load, keys=keys), shared), subjects))
    if skipped := set(names) - {e[0].comparison.name.split()[0] for e in entries}:
        raise UsageError(f"{min(skipped)} needs Linux, and a --size of at least 1GB")
    return entries


def _parse_size(text: str) -> int:
    with suppress(ValueError):
        if (size := parse_size(text)) >= SIZE_MIN:
            return size
    raise UsageError(f"--size {text}: give at least 1MB, such as 200MB or 2GB")


class Stores:
    """Every subject's store of one size and value size, and the keys that they hold."""

    def __init__(self, size_bytes: int) -> None:
        unit, name = (1e9, "GB") if size_bytes >= 1e9 else (1e6, "MB")
        self.size_bytes = size_bytes
        self.size = f"{size_bytes / unit:g} {name}"
        self.settled: dict[str, Path] = {}
        self.generator: Generator | None = None
        self.last_user: object = None


class SteadyBenchmark(WorkloadBenchmark):
    """Runs a workload on settled stores: embedded, or as servers if it has watchers."""

    warmups = 3
    flags = ("--quota-backend-bytes=-1", "--scrub-interval=0")

    def __init__(self, workload: Workload, stores: Stores) -> None:
        super().__init__(workload, SERVER if workload.watchers else EMBEDDED)
        size = stores.size
        name = f"{workload.name} {size}"
        title = f"{workload.title}, {size}"
        self.comparison = replace(self.comparison, name=name, title=title, size=size)
        self._spans_flush = workload.writes and not workload.crash
        self.weight = WRITES_WEIGHT if self._spans_flush else 1
        self.sample_max_s = 1.5 * self.weight
        self.rounds_max = 100
        self._stores = stores
        stores.last_user = self
        self._rounds = 0
        self._offered = 0.0

    def set_up(self, subject: Subject, directory: Path) -> None:
        stores = self._stores
        load = self.workload
        self._generator.follow(stores.generator or self._generator)
        stores.generator = self._generator
        if subject.name not in stores.settled:
            # Beside the comparison's directory, which is deleted when it ends.
            name = f"{stores.size_bytes}-{load.value_bytes}-{directory.name}"
            self._settle(subject, directory.parents[1] / name)
        path = stores.settled[subject.name]
        task = Task(subject, load, path / MEMBER, is_steady=True)
        self.tasks[subject.name] = task
        run_in_process(drop_history, replace(task, workload=Workload(mix={"put": 1})))
        if self.comparison.level == SERVER:
            cluster = self.clusters[subject.name] = self.start_cluster(subject, path, 1)
            task.port = cluster.leader().port
            task.pids = cluster.pids

    def _settle(self, subject: Subject, path: Path) -> None:
        require_disk(path.parent, DISK_PER_BYTE * self._stores.size_bytes + DISK_MIN)
        shutil.rmtree(path, ignore_errors=True)
        keys = self.workload.keys
        value_bytes = self.workload.value_bytes
        load = Workload(mix={"put": 1}, keys=keys, value_bytes=value_bytes)
        load = replace(load, batch=largest_batch(load))
        run_in_process(settle, Task(subject, load, path / MEMBER, is_steady=True))
        self._stores.settled[subject.name] = path

    def start_round(self, subjects: Sequence[Subject], seconds: float) -> None:
        rate = min(self._rates, default=0.0)
        self._rates = []
        self._rounds += 1
        if self._rounds <= self.warmups + 1:
            self._offered = rate / 2
        # Repeated calls would find their keys in a cache, so all are different.
        count = min(int(rate * seconds * (1 - PACED_FRACTION)), CALLS_MAX)
        count = COLD_CALLS if self.workload.cold else max(count, 100)
        paced_s = seconds * PACED_FRACTION
        number = self._rounds - self.warmups - 1
        if self._spans_flush:
            paced_s = 0 if number % PACED_EVERY else measure.FLUSH_WAIT_S
        is_paced = paced_s and number >= 0
        paced = max(int(self._offered * paced_s), PACED_MIN) if is_paced else 0
        operations = self._generator.take(count + paced)
        for task in self.tasks.values():
            task.operations = operations[:count]
            task.paced = operations[count:]
            task.rate = self._offered

    def sample(self, subject: Subject) -> Sample:
        task = self.tasks[subject.name]
        if subject.name not in self._children:
            self._children[subject.name] = Child(task.pids)
        child = self._children[subject.name]
        try:
            sample = self._measure(child, task)
        finally:
            if not task.stays_open:
                self._children.pop(subject.name).close()
        self._rates.append(calls_per_s(task, sample))
        # The peak includes the round's calls, but a cold store is closed by now.
        sample["memory_mb"] = child.peak_mb if self.workload.cold else child.latest_mb
        return {**sample, "offered": task.rate, "disk_mb": disk_mb(task.directory)}

    def _measure(self, child: Child, task: Task) -> Sample:
        if not self.workload.cold:
            measure.fill_page_cache(task.directory)
        sample: Sample = child.run(measure.measure, task)
        return sample

    def tear_down(self, subject: Subject) -> Sample:
        if child := self._children.pop(subject.name, None):
            child.close()
        self.tasks.pop(subject.name, None)
        super().tear_down(subject)
        if self._stores.last_user is self and subject.name in self._stores.settled:
            shutil.rmtree(self._stores.settled.pop(subject.name))
        return {}


class SmallCacheBenchmark(SteadyBenchmark):
    """Runs a workload on stores whose data does not fit into their cache."""

    def __init__(self, workload: Workload, stores: Stores) -> None:
        if cache_limit.is_simulated():
            workload = replace(workload, title=f"{workload.title} (simulated)")
        super().__init__(workload, stores)
        self._limits: dict[str, CacheLimit] = {}

    def set_up(self, subject: Subject, directory: Path) -> None:
        size = self._stores.size_bytes // DATA_PER_CACHE - _own_cache_bytes(subject)
        if size <= 0:
            raise MeasurementError("its own cache exceeds a quarter of the data")
        super().set_up(subject, directory)
        task = self.tasks[subject.name]
        limit = cache_limit.create_limit(size, task.directory)
        self._limits[subject.name] = limit
        child = self._children[subject.name] = Child()
        child.run(partial(fill_small_cache, limit), task)

    def _measure(self, child: Child, task: Task) -> Sample:
        limit = self._limits[task.subject.name]
        sample: Sample = child.run(partial(measure_within, limit), task)
        return sample

    def tear_down(self, subject: Subject) -> Sample:
        super().tear_down(subject)
        if limit := self._limits.pop(subject.name, None):
            limit.close()
        return {}


def _own_cache_bytes(subject: Subject) -> int:
    options = subject.all_options()
    return sum(options[name] or 0 for name in options if name.endswith("cache_bytes"))


def fill_small_cache(limit: CacheLimit, task: Task) -> None:
    """Read random keys until the cache has been filled twice.

    The warm-up rounds would not, since the slowest subject sets their number of calls.
    """
    measure.drop_page_cache(task.directory)
    # With the rounds' seed, it would cache the very keys that they read.
    gets = Generator(replace(task.workload, mix={"get": 1}), seed=SEED + 1)
    with limit.enforced():
        driver = measure.open_driver(task)
        enough = cache_limit.incoming_bytes() + 2 * limit.size_bytes
        for _ in range(0, task.workload.keys, COLD_CALLS):
            driver.run(driver.prepare(gets.take(COLD_CALLS)))
            if cache_limit.incoming_bytes() >= enough:
                return
    raise MeasurementError("too little was read from disk; is --directory in memory?")


def measure_within(limit: CacheLimit, task: Task) -> Sample:
    with limit.enforced():
        return measure.measure(task)


def drop_history(task: Task) -> None:
    """Recover and compact what the last workload left, and let the engine catch up."""
    measure.compact(measure.open_driver(task).store)
    while psutil.Process().cpu_percent(interval=0.5) > IDLE_PERCENT:
        pass
    measure.close_driver(task)


def settle(task: Task) -> None:
    """Fill a store, and overwrite random keys while compacting its history."""
    measure.fill(task)
    driver = measure.open_driver(task)
    load = task.workload
    generator = Generator(load)
    for _ in range(COMPACTIONS):
        count = OVERWRITES * load.keys // load.batch // COMPACTIONS + 1
        driver.run(driver.prepare(generator.take(count)))
        measure.compact(driver.store)
    measure.close_driver(task)
