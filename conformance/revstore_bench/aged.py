"""Measures stores as they are in use: aged, and on the disk that they will have.

A new store flatters its engine: an LSM tree has no levels to merge yet, and a B+tree has
no scattered free pages. So a store is first overwritten and compacted. The disk's limits
apply only after that.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from enum import Enum, auto
from math import ceil
from pathlib import Path

from msgspec.structs import replace

from revstore_bench import measure
from revstore_bench.comparisons import WorkloadBenchmark
from revstore_bench.disks import LOCAL, Disk
from revstore_bench.measure import FLUSH_WAIT_S, Sample, Task
from revstore_bench.operations import SEED, Generator, overwrites
from revstore_bench.processes import run_in_process
from revstore_bench.servers import BenchCluster
from revstore_bench.spread import mean
from revstore_bench.subjects import EMBEDDED, LEVELS, Subject
from revstore_bench.volumes import Volume, Volumes
from revstore_bench.workload import Workload

OVERWRITES = 2
"""How often every key is overwritten on average, before a store is measured."""
COMPACTIONS = 40
"""The number of compactions meanwhile, unless there are fewer transactions."""
PACED_EVERY = 3
"""With long samples, one round in this many has a paced phase, which spans a flush."""
LONG_SAMPLE_S = 4.5
"""The phase at full speed then outlasts the flush interval."""
SERVER_SAMPLE_MIN_S = 1.0


class Round(Enum):
    """The kinds of round.

    Each has a phase at full speed, for the throughput. A *paced* phase at a fixed rate
    may follow, for the latencies. Disk writes can be counted only while a store runs
    alone, because the device cannot tell whose writes it counts.
    """

    IN_TURNS = auto()
    """A short paced phase. Embedded stores run in alternating time slices."""
    PACED = auto()
    """A short paced phase. Each store runs alone."""
    PACED_OVER_FLUSH = auto()
    """A paced phase that is long enough to include a flush. Each store runs alone."""
    UNPACED = auto()
    """No paced phase. Each store runs alone."""


def choose_round(workload: Workload, disk: Disk, number: int) -> Round:
    """Return the kind of a round. Any three in a row yield all of the figures."""
    if disk.is_limited:
        # No turns: a throttle would work off a suspended store's writes meanwhile.
        if needs_latencies(workload) or not workload.writes:
            return Round.PACED
        return Round.PACED_OVER_FLUSH if number % PACED_EVERY == 0 else Round.UNPACED
    if workload.writes and number % PACED_EVERY == 1:
        # This round is set aside for counting the disk's writes.
        return Round.PACED if needs_latencies(workload) else Round.UNPACED
    return Round.IN_TURNS


def needs_latencies(workload: Workload) -> bool:
    """Return True if the verdict may depend on them, so that every round is paced."""
    return workload.decided_by != "rate"


class AgedBenchmark(WorkloadBenchmark):
    """Runs a workload on aged stores, and counts the disk's writes."""

    def __init__(
        self,
        workload: Workload,
        level: str,
        disk: Disk = LOCAL,
        volumes: Volumes | None = None,
    ) -> None:
        super().__init__(workload, level)
        assert volumes or not disk.is_limited
        self.comparison = self.comparison.on_disk(str(disk))
        self._disk = disk
        self._volumes = volumes
        self.member_volumes: dict[str, list[Volume]] = {}
        self._rounds = 0
        if workload.writes and disk.is_limited:
            self.sample_min_s = self.sample_max_s = LONG_SAMPLE_S
        elif workload.writes and level != EMBEDDED:
            self.sample_min_s = SERVER_SAMPLE_MIN_S
            self.sample_max_s = max(self.sample_max_s, LONG_SAMPLE_S)

    def set_up(self, subject: Subject, directory: Path) -> None:
        if subject.name not in self.member_volumes:
            members = range(max(1, LEVELS[self.comparison.level]))
            volumes = [self._volumes.create() for _ in members] if self._volumes else []
            self.member_volumes[subject.name] = volumes
        self.prepare_store(subject, directory)
        task = self.tasks[subject.name]
        task.waits_for_flush = bool(task.port) and self.workload.writes
        if task.port:
            measure.wait_until_flushed(task)
        _sync_files(task.directory)
        self.limit_disk(subject, self._disk)
        task.disk = self._disk

    def prepare_store(self, subject: Subject, directory: Path) -> None:
        """Create the subject's task, and its aged store."""
        super().set_up(subject, directory)

    def start_cluster(self, subject: Subject, path: Path, members: int) -> BenchCluster:
        volumes = self.member_volumes[subject.name]
        flags = self.server_flags(subject)
        return BenchCluster(subject, path, members, flags=flags, volumes=volumes)

    def server_flags(self, subject: Subject) -> list[str]:
        # The history of a long run must not end it.
        return ["--quota-backend-bytes=-1"]

    def load_data(self, task: Task) -> None:
        task.volumes = self.member_volumes[task.subject.name]
        run_in_process(age, task)

    def limit_disk(self, subject: Subject, disk: Disk) -> None:
        for volume in self.member_volumes.get(subject.name, ()):
            volume.limit(disk)

    def start_round(self, subjects: Sequence[Subject], seconds: float) -> None:
        self._rounds += 1
        super().start_round(subjects, seconds)
        for task in self.tasks.values():
            # Paced puts share fewer syncs, so theirs is another figure.
            is_pure = not task.paced or needs_latencies(self.workload)
            task.counts_writes = is_pure and not self.takes_turns()

    @property
    def round_number(self) -> int:
        """The number of the current round, which is negative during the warm-up."""
        return self._rounds - self.warmups - 1

    @property
    def _round(self) -> Round:
        return choose_round(self.workload, self._disk, self.round_number)

    def paced_s(self, seconds: float) -> float:
        match self._round:
            case Round.IN_TURNS | Round.PACED:
                return super().paced_s(seconds)
            case Round.PACED_OVER_FLUSH:
                return FLUSH_WAIT_S
            case Round.UNPACED:
                return 0

    def takes_turns(self) -> bool:
        return self._round is Round.IN_TURNS and super().takes_turns()

    def tear_down(self, subject: Subject) -> Sample:
        self.limit_disk(subject, LOCAL)
        return super().tear_down(subject)


def age(task: Task) -> None:
    """Fill a store, and overwrite random keys while compacting its history."""
    load = overwrites(task.workload)
    measure.fill(task)
    task = replace(task, workload=load)
    driver = measure.open_driver(task)
    # With the rounds' seed, their first keys would be the ones written last.
    generator = Generator(load, seed=SEED + 2)
    written = 0
    wanted = OVERWRITES * load.keys
    per_compaction = ceil(wanted / mean(load.batch) / COMPACTIONS)
    while written < wanted:
        operations = generator.take(per_compaction)
        driver.run(driver.prepare(operations))
        driver.compact()
        written += sum(operation.keys for operation in operations)
    measure.close_driver(task)


def _sync_files(directory: Path) -> None:
    """Keep the ageing's last writes out of the first round."""
    for path in filter(Path.is_file, directory.rglob("*")):
        # A running store deletes files.
        with suppress(FileNotFoundError), path.open("rb") as file:
            os.fsync(file.fileno())
