"""Measures backends in steady state, at several sizes.

An aged store stays open for all rounds of a workload, with its caches and its backlog,
and then serves the next workload.
"""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import psutil
from msgspec.structs import replace

from revstore.common.quantities import parse_size
from revstore.errors import UsageError
from revstore_bench import cache_limit, measure
from revstore_bench.aged import PACED_EVERY, AgedBenchmark, age, needs_latencies
from revstore_bench.cache_limit import CacheLimit
from revstore_bench.comparisons import PACED_FRACTION, calls_per_s
from revstore_bench.disks import LOCAL, Disk
from revstore_bench.measure import Sample, Task
from revstore_bench.operations import SEED, Generator
from revstore_bench.processes import Child, MeasurementError, run_in_process
from revstore_bench.runner import Entry
from revstore_bench.servers import disk_mb, require_disk
from revstore_bench.subjects import (
    CLUSTER,
    EMBEDDED,
    ETCD,
    LEVELS,
    SERVER,
    Subject,
    backends_on_disk,
)
from revstore_bench.timeline import Timeline
from revstore_bench.volumes import Volume, Volumes
from revstore_bench.workload import SWEEP, Workload, find_workload

WORKLOADS = {name: find_workload(name) for name in SWEEP}
SIZES = ("20MB", "200MB", "2GB")
SIZE_MIN = 1_000_000
DISK_PER_BYTE = 4
"""The free space that each subject needs for a byte of data."""
DISK_MIN = 1_000_000_000
"""The free space that it needs for a long reader."""
CALLS_MAX = 150_000
COLD_CALLS = 1000
PACED_MIN = 500
"""Enough calls for a 99th percentile."""
WRITES_WEIGHT = 3
"""A round ends with a flush, so one with writes must outlast the flush interval."""
IDLE_PERCENT = 10
MEMBER = "m0"
"""The name and the directory of a ``BenchCluster``'s first member."""
DATA_PER_CACHE = 4
SMALL_CACHE_SIZE_MIN = 1_000_000_000
"""Below this, an engine's write buffers alone would be most of such a cache."""


def sweep(
    subjects: Sequence[Subject],
    sizes: Sequence[str],
    names: Sequence[str],
    level: str | None = None,
    disks: Sequence[Disk] = (LOCAL,),
    volumes: Volumes | None = None,
) -> list[Entry]:
    """Return a comparison for each size, disk and named workload, or for all.

    Without a ``level``, a workload with watchers runs on servers, and others embedded.
    """
    backends = {subject.backend for subject in subjects}
    if others := backends - {ETCD, *backends_on_disk()}:
        raise UsageError(f"{min(others)} is no backend on disk; use 'bench compare'")
    # A shared store is also opened embedded, which etcd's or a cluster's cannot be.
    can_share = level != CLUSTER and ETCD not in backends
    loads = _select(names, level)
    entries: list[Entry] = []
    used = set()
    for size_bytes in sorted(set(map(_parse_size, sizes))):
        shared: dict[str, Stores] = {}
        for load, disk in product(loads, disks):
            is_small = _has_small_cache(load)
            if is_small and (size_bytes < SMALL_CACHE_SIZE_MIN or not psutil.LINUX):
                continue
            stores = Stores(size_bytes)
            # A file may have other keys, or leases.
            if can_share and load in WORKLOADS.values():
                stores = shared.setdefault(load.resized(size_bytes).data, stores)
            kind = SmallCacheBenchmark if is_small else SteadyBenchmark
            bench = kind(load.resized(size_bytes), stores, level, disk, volumes)
            entries.append((bench, subjects))
            used.add(load.name)
    if names and (skipped := {load.name for load in loads} - used):
        raise UsageError(f"{min(skipped)} needs Linux, and a --size of at least 1GB")
    return entries


def _select(names: Sequence[str], level: str | None) -> list[Workload]:
    """Return the built-in workloads in their own order, and then those of files."""
    is_remote = level in (SERVER, CLUSTER)
    named = [find_workload(name) for name in dict.fromkeys(names)]
    if is_remote and (unfit := list(filter(_is_embedded_only, named))):
        raise UsageError(f"workload {unfit[0].name} requires --as embedded")
    built_in = [
        load
        for load in WORKLOADS.values()
        if (load in named or not names) and not (is_remote and _is_embedded_only(load))
    ]
    return built_in + [load for load in named if load not in built_in]


def _has_small_cache(load: Workload) -> bool:
    return load.small_cache


def _is_embedded_only(load: Workload) -> bool:
    return load.is_embedded_only or _has_small_cache(load)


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
        self.volumes: dict[str, list[Volume]] = {}
        self.generator: Generator | None = None
        self.last_user: object = None


class SteadyBenchmark(AgedBenchmark):
    """Runs a workload on stores that stay open, and that other workloads may share."""

    warmups = 3

    def __init__(
        self,
        workload: Workload,
        stores: Stores,
        level: str | None = None,
        disk: Disk = LOCAL,
        volumes: Volumes | None = None,
    ) -> None:
        is_served = workload.watchers and not workload.is_embedded_only
        usual_level = SERVER if is_served else EMBEDDED
        super().__init__(workload, level or usual_level, disk, volumes)
        size = stores.size
        name = f"{workload.name} {size}"
        remark = "" if level in (None, usual_level) else f" ({level})"
        title = f"{workload.title or workload.name}{remark}, {size}"
        comparison = replace(self.comparison, name=name, title=title, size=size)
        self.comparison = comparison.on_disk(str(disk))
        self._spans_flush = workload.writes and not workload.crash
        self.weight = WRITES_WEIGHT if self._spans_flush else 1
        self.sample_max_s = 1.5 * self.weight
        self.rounds_max = 100
        self._stores = stores
        stores.last_user = self
        self.member_volumes = stores.volumes
        self._offered = 0.0

    def prepare_store(self, subject: Subject, directory: Path) -> None:
        stores = self._stores
        self._generator.follow(stores.generator or self._generator)
        stores.generator = self._generator
        if subject.name not in stores.settled:
            members = max(1, LEVELS[self.comparison.level])
            size = DISK_PER_BYTE * stores.size_bytes * members + DISK_MIN
            require_disk(directory.parents[1], size)
        if subject.backend == ETCD or self.comparison.level == CLUSTER:
            super().prepare_store(subject, directory)
        else:
            self._reuse_store(subject, directory)
        self.tasks[subject.name].is_steady = True

    def _reuse_store(self, subject: Subject, directory: Path) -> None:
        settled = self._stores.settled
        # Beside the comparison's directory, which is deleted when it ends.
        new = directory.parents[1] / f"store-{directory.parent.name}-{directory.name}"
        path = settled.get(subject.name, new)
        volumes = self.member_volumes[subject.name]
        task = Task(subject, self.workload, path / MEMBER, is_steady=True)
        task.volumes = volumes
        if subject.name not in settled:
            run_in_process(age, task)
            settled[subject.name] = path
        self.tasks[subject.name] = task
        run_in_process(drop_history, replace(task, workload=Workload(mix={"put": 1})))
        if self.comparison.level == SERVER:
            cluster = self.clusters[subject.name] = self.start_cluster(subject, path, 1)
            task.port = cluster.leader().port
            task.pids = cluster.pids

    def server_flags(self, subject: Subject) -> list[str]:
        no_scrubs = [] if subject.backend == ETCD else ["--scrub-interval=0"]
        return [*super().server_flags(subject), *no_scrubs]

    def takes_turns(self) -> bool:
        return False

    def plan_round(self, seconds: float) -> None:
        rate = min(self._rates, default=0.0)
        self._rates = []
        number = self.round_number
        if number <= 0:
            self._offered = rate / 2
        # Repeated calls would find their keys in a cache, so all are different.
        count = min(int(rate * seconds * (1 - PACED_FRACTION)), CALLS_MAX)
        count = COLD_CALLS if self.workload.cold else max(count, 100)
        paced_s = seconds * PACED_FRACTION
        if self._spans_flush:
            is_skipped = number % PACED_EVERY and not needs_latencies(self.workload)
            paced_s = 0 if is_skipped else measure.FLUSH_WAIT_S
        is_paced = paced_s and number >= 0
        paced = max(int(self._offered * paced_s), PACED_MIN) if is_paced else 0
        operations = self._generator.take(count + paced)
        for task in self.tasks.values():
            task.operations = operations[:count]
            task.paced = operations[count:]
            task.rate = self._offered

    def sample(self, subject: Subject) -> Sample:
        task = self.tasks[subject.name]
        self.choose_member(task)
        if subject.name not in self._children:
            self._children[subject.name] = Child(task.pids)
        child = self._children[subject.name]
        try:
            sample, self.timelines[subject.name] = self._measure(child, task)
        finally:
            if not task.stays_open:
                self._children.pop(subject.name).close()
        self._rates.append(calls_per_s(task, sample))
        # The peak includes the round's calls, but a cold store is closed by now.
        sample["memory_mb"] = child.peak_mb if self.workload.cold else child.latest_mb
        return {**sample, "offered": task.rate, "disk_mb": disk_mb(task.directory)}

    def _measure(self, child: Child, task: Task) -> tuple[Sample, Timeline]:
        if not self.workload.cold:
            measure.fill_page_cache(task.directory)
        measured: tuple[Sample, Timeline] = child.run(measure.measure, task)
        return measured

    def tear_down(self, subject: Subject) -> Sample:
        self.limit_disk(subject, LOCAL)
        if child := self._children.pop(subject.name, None):
            child.close()
        self.tasks.pop(subject.name, None)
        super().tear_down(subject)
        if self._stores.last_user is self and subject.name in self._stores.settled:
            shutil.rmtree(self._stores.settled.pop(subject.name))
        return {}


class SmallCacheBenchmark(SteadyBenchmark):
    """Runs a workload on stores whose data does not fit into their cache."""

    def __init__(self, workload: Workload, *arguments: Any) -> None:
        if cache_limit.is_simulated():
            workload = replace(workload, title=f"{workload.title} (simulated)")
        super().__init__(workload, *arguments)
        self._limits: dict[str, CacheLimit] = {}

    def prepare_store(self, subject: Subject, directory: Path) -> None:
        size = self._stores.size_bytes // DATA_PER_CACHE - _own_cache_bytes(subject)
        if size <= 0:
            raise MeasurementError("its own cache exceeds a quarter of the data")
        super().prepare_store(subject, directory)
        task = self.tasks[subject.name]
        group = task.volumes[0].group if task.volumes else None
        limit = cache_limit.create_limit(size, task.directory, group)
        self._limits[subject.name] = limit
        child = self._children[subject.name] = Child()
        child.run(partial(fill_small_cache, limit), task)

    def _measure(self, child: Child, task: Task) -> tuple[Sample, Timeline]:
        within_limit = partial(measure_within, self._limits[task.subject.name])
        measured: tuple[Sample, Timeline] = child.run(within_limit, task)
        return measured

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


def measure_within(limit: CacheLimit, task: Task) -> tuple[Sample, Timeline]:
    with limit.enforced():
        return measure.measure(task)


def drop_history(task: Task) -> None:
    """Recover and compact what the last workload left, and let the engine catch up."""
    measure.open_driver(task).compact()
    while psutil.Process().cpu_percent(interval=0.5) > IDLE_PERCENT:
        pass
    measure.close_driver(task)
