"""Measures stores as they are in use: aged, open, and on the disk that they will have.

This is the benchmark behind ``compare``, ``sweep``, ``advise`` and ``calibrate``. A store
keeps its caches and its backlog from round to round. It is suspended while the others
run, so that it does all its background work in its own time.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from statistics import fmean, harmonic_mean
from typing import Any

from msgspec.structs import replace

from revstore_bench import measure, read_back
from revstore_bench.amplification import doubt_about_space, doubt_about_writes
from revstore_bench.comparisons import Step, WorkloadBenchmark, calls_per_s
from revstore_bench.disks import LOCAL, Disk
from revstore_bench.engines import can_read
from revstore_bench.measure import FLUSH_WAIT_S, Sample, Task
from revstore_bench.operations import RESIZING, Operation
from revstore_bench.parts import CONSENSUS
from revstore_bench.processes import MeasurementError, suspend
from revstore_bench.ramp import Ramp, load_point
from revstore_bench.results import Result
from revstore_bench.rounds import Round, calls_max, choose_round
from revstore_bench.schedules import UntilVerdict
from revstore_bench.servers import BenchCluster, disk_mb, require_disk
from revstore_bench.stores import Stores, age, refresh
from revstore_bench.subjects import CLUSTER, ETCD, LEVELS, RELAXED, SERVER, Subject
from revstore_bench.volumes import Volumes
from revstore_bench.workload import WRITES, Workload

ROUNDS_MAX = 160
SHORTEST_S = 0.05
SHORTEST_COMPACTING_S = 0.3
"""In a server's shorter rounds, the fixed cost of a compaction would dominate."""
LONGEST_READS_S = 1.0
LONGEST_WRITES_S = 3.5
"""Outlasts the flush interval, so that the store flushes no more often than in use."""
KEYS_PER_WEIGHT = 15_000
"""Ageing this many keys takes about as long as measuring a workload of reads."""
AGEING_WEIGHT_MAX = 4
DISK_PER_BYTE = 4
"""The free space that each member needs for a byte of data."""
DISK_MIN = 1_000_000_000
"""The free space that it needs for what the rounds add."""
PAGE_CACHE_S = 5.0
"""The time after which a store's files are read into the page cache again."""
CHECK_SHARE = 0.05
CURVE_SHARE = 0.3
"""The shares of a comparison's time for the last check, and for the load curves."""
FIRST_CHECK_ROUND = -2
"""One more warm-up follows, to undo the check's effect on caches and on a crash."""


class WrongAnswersError(MeasurementError):
    """A store did not return what was written to it."""


class AgedBenchmark(WorkloadBenchmark):
    """Runs a workload on aged stores, until there is a verdict."""

    schedule = UntilVerdict
    warmups = 3
    sample_min_s = SHORTEST_S

    def __init__(
        self,
        workload: Workload,
        level: str,
        disk: Disk = LOCAL,
        volumes: Volumes | None = None,
        stores: Stores | None = None,
        has_curve: bool = False,
    ) -> None:
        """``stores`` may be shared with comparisons of the same data and subjects.

        With ``has_curve``, latency is also measured at rising rates, after the rounds.
        """
        super().__init__(workload, level)
        assert volumes or not disk.is_limited
        self.comparison = replace(self.comparison.on_disk(str(disk)), is_steady=True)
        self._disk = disk
        self._volumes = volumes
        self._stores = stores or Stores()
        self.weight = _weight(workload, is_aged=bool(self._stores.users))
        self._stores.users += 1
        self._has_curve = has_curve
        self.closing_share = CHECK_SHARE + CURVE_SHARE * has_curve
        self.weight /= 1 - CURVE_SHARE * has_curve
        self.rounds_max = ROUNDS_MAX
        self.sample_max_s = LONGEST_WRITES_S if workload.writes else LONGEST_READS_S
        if workload.writes and disk.is_limited:
            self.sample_min_s = FLUSH_WAIT_S
        elif workload.writes and level == CLUSTER:
            self.sample_min_s = LONGEST_READS_S
        elif workload.writes and level == SERVER:
            self.sample_min_s = SHORTEST_COMPACTING_S
        self._cached_at: dict[str, float] = {}
        self._call_rates: dict[str, list[float]] = defaultdict(list)
        """Each subject's calls per second in each round after the warm-up."""
        self._writes: list[int] = []
        """The number of writes in each round after the warm-up."""
        self._compacting: set[str] = set()

    def set_up(self, subject: Subject, directory: Path) -> None:
        stores = self._stores
        members = max(1, LEVELS[self.comparison.level])
        if self._volumes and subject.name not in stores.volumes:
            volumes = [self._volumes.create() for _ in range(members)]
            stores.volumes[subject.name] = volumes
        directory = stores.locate(directory)
        directory.mkdir(parents=True, exist_ok=True)
        if stores.generator:
            self._generator.follow(stores.generator)
        else:
            size = members * DISK_PER_BYTE * self.workload.size_bytes
            require_disk(directory, size + DISK_MIN)
        super().set_up(subject, directory)

    def start_cluster(self, subject: Subject, path: Path, members: int) -> BenchCluster:
        # The history of a long run must not end it.
        flags = ["--quota-backend-bytes=-1"]
        flags += [] if subject.backend == ETCD else ["--scrub-interval=0"]
        volumes = self._stores.volumes.get(subject.name, ())
        return BenchCluster(subject, path, members, flags=flags, volumes=volumes)

    def load_data(self, task: Task) -> None:
        """Start the ageing, which all subjects do at the same time."""
        task.is_steady = True
        task.volumes = self._stores.volumes.get(task.subject.name, ())
        self.child(task).start(refresh if self._stores.generator else age, task)

    def finish_set_up(self, subject: Subject) -> None:
        task = self.tasks[subject.name]
        if contents := self.child(task).wait():
            self._stores.contents = contents
        # The ageing's memory is not that of the workload.
        self.close_child(subject)
        self.warm_caches(task)
        # The members of a cluster, or an external log, would miss a suspended server.
        # And a throttle would work off its writes meanwhile.
        is_alone = self.comparison.level == SERVER and CONSENSUS not in subject.parts
        if is_alone and not self._disk.is_limited:
            task.suspends_server = True
            suspend(task.pids)
        elif task.port and self.workload.writes:
            task.waits_for_flush = True
        task.disk = self._disk
        for volume in task.volumes:
            volume.limit(self._disk)

    def warm_caches(self, task: Task) -> None:
        """Do what the warm-up rounds cannot, before the disk's limits apply."""

    def choose_round(self, number: int, seconds: float) -> Round:
        stays_open = all(task.stays_open for task in self.tasks.values())
        can_take_turns = stays_open and not self._disk.is_limited
        return choose_round(self.workload, number, seconds, can_take_turns)

    def prepare_round(self, task: Task) -> None:
        name = task.subject.name
        is_recent = time.monotonic() < self._cached_at.get(name, 0) + PAGE_CACHE_S
        if not (is_recent or self.workload.cold or self.workload.small_cache):
            measure.fill_page_cache(task.directory)
            self._cached_at[name] = time.monotonic()

    def take_operations(self, count: int) -> list[Operation]:
        operations = super().take_operations(count)
        self._stores.contents.apply(operations)
        if self.round_number >= 0:
            self._writes.append(sum(each.kind in WRITES for each in operations))
        return operations

    def sample(self, subject: Subject) -> Sample:
        task = self.tasks[subject.name]
        sample = super().sample(subject)
        if task.compacts:
            self._compacting.add(subject.name)
        if self.round_number >= 0:
            self._call_rates[subject.name].append(calls_per_s(task, sample))
        elif self.round_number == FIRST_CHECK_ROUND:
            self._check_answers(task, read_back.FIRST_GETS)
        size_mb = disk_mb(task.directory)
        data_mb = max(1, len(task.pids)) * self.workload.size_bytes / 1e6
        costs = {"disk_mb": size_mb, "space": size_mb / data_mb}
        return {**sample, **costs, "offered": task.rate}

    def closing_steps(self, seconds: float, end: float) -> Iterator[Step]:
        planned_end = time.monotonic() + seconds
        yield self._check_at_last
        if not (self._has_curve and self._call_rates):
            return
        rates = {name: harmonic_mean(each) for name, each in self._call_rates.items()}
        ramp = Ramp(rates, planned_end - time.monotonic(), calls_max(self.workload))
        while ramp.advance(end - time.monotonic()):
            # In a queue of calls, one could overtake the writes that it is to compact.
            taken = self._generator.take(ramp.calls)
            operations = [each for each in taken if each.kind != "compact"]
            self._stores.contents.apply(operations)
            yield partial(self._offer, ramp, operations)

    def _check_at_last(self, subject: Subject, result: Result) -> None:
        task = self.tasks[subject.name]
        try:
            result.checked_answers = self._check_answers(task, read_back.LAST_GETS)
        except WrongAnswersError:
            # To miss a key is faster than to find it, so no figure can be trusted.
            result.samples, result.disturbed, result.timelines = [], [], []
            raise

    def _check_answers(self, task: Task, gets: int) -> int:
        """Return the number of answers that were checked, or raise WrongAnswersError."""
        if not can_read(task.subject) or self._may_lose_writes(task.subject.durability):
            return 0
        contents = self._stores.contents
        questions = read_back.choose_questions(contents, self.workload, gets)
        answers = self._run_job(partial(read_back.read_back, questions), task)
        findings = contents.judge(questions, answers)
        if mistakes := findings.mistakes:
            raise WrongAnswersError(
                f"wrong answers: {len(mistakes):,}, for example, {mistakes[0]}"
            )
        return findings.checked

    def _may_lose_writes(self, durability: str) -> bool:
        return self.workload.crash and durability == RELAXED

    def _offer(
        self, ramp: Ramp, operations: list[Operation], subject: Subject, result: Result
    ) -> None:
        rate = ramp.offered(subject.name)
        task = replace(self.tasks[subject.name], operations=(), paced=operations)
        task.rate = rate
        self.prepare_round(task)
        point = load_point(rate, self._run_job(measure.offer, task))
        if ramp.record(subject.name, point):
            result.curve.append(point)

    def _run_job(self, job: Callable[[Task], Any], task: Task) -> Any:
        self.choose_member(task)
        try:
            return self.child(task).run(job, task)
        finally:
            if not task.stays_open:
                self.close_child(task.subject)

    def tear_down(self, subject: Subject) -> Sample:
        for volume in self._stores.volumes.get(subject.name, ()):
            volume.limit(LOCAL)
        return super().tear_down(subject)

    def conclude(self, results: Sequence[Result]) -> None:
        is_sound = not any(
            result.problem or self._may_lose_writes(result.durability)
            for result in results
        )
        # Under overload, a txn can miss the key that it compares, and write nothing.
        may_skip_writes = self.workload.uses("txn") and self.workload.uses(*RESIZING)
        is_known = not (self._has_curve and may_skip_writes)
        self._stores.generator = self._generator if is_sound and is_known else None
        doubts = {"space": doubt_about_space(self.workload)}
        timelines = [timeline for result in results for timeline in result.timelines]
        if self.workload.writes and timelines:
            round_s = fmean(sum(step_s for step_s, _ in t.rates) for t in timelines)
            doubt = doubt_about_writes(round_s, self.stored_bytes)
            doubts |= {"written": doubt, "disk_kb": doubt}
        for result in results:
            result.compaction = self._describe_compaction(result.subject)
            result.left_out = {name: text for name, text in doubts.items() if text}
            for sample in result.samples:
                for metric in result.left_out:
                    sample.pop(metric, None)

    def _describe_compaction(self, subject: str) -> str:
        if self.workload.held_range:
            return "not compacted, because a scan is held open"
        if subject not in self._compacting or not self._writes:
            return ""
        writes = max(1, fmean(self._writes))
        return f"compacted once a round, about every {writes:,.0f} writes"

    def clean_up(self, root: Path) -> None:
        self._stores.release()


def _weight(workload: Workload, is_aged: bool) -> float:
    """Return the time that a comparison needs, as a multiple of that for reads."""
    ageing = 0 if is_aged else min(workload.keys / KEYS_PER_WEIGHT, AGEING_WEIGHT_MAX)
    reopening = 2 if workload.cold or workload.crash else 0
    return 1 + workload.writes + reopening + ageing
