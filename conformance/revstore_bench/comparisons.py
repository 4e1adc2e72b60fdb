"""Runs a comparison, which measures several subjects with the same benchmark."""

from __future__ import annotations

import re
import shutil
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import product
from math import inf
from pathlib import Path
from statistics import fmean

from revstore.errors import UsageError
from revstore.redaction import redact
from revstore_bench import processes
from revstore_bench.measure import FLUSH_WAIT_S, Sample, Task, fill, measure, shrink
from revstore_bench.operations import Generator
from revstore_bench.processes import MeasurementError
from revstore_bench.results import Comparison, Result, Run
from revstore_bench.servers import BenchCluster, disk_mb
from revstore_bench.spread import largest
from revstore_bench.steal import StealMonitor
from revstore_bench.subjects import EMBEDDED, ETCD, LEVELS, Subject
from revstore_bench.time_limit import TimeLimit
from revstore_bench.timeline import Timeline
from revstore_bench.verdict import IN_MEMORY, choose
from revstore_bench.workload import Workload, to_toml

ROUNDS = 8
"""Planned number of rounds; enough to tolerate one outlier."""
ROUNDS_MIN = 3
"""Rounds that run even when the time budget is exhausted."""
OPERATIONS_MAX = 20_000
"""Operations generated per round. Longer samples repeat them where possible."""
MANY_CLIENTS = 100
"""This many clients need long samples, and their writes leave a large flush behind."""
PACED_FRACTION = 0.3
"""Fraction of each sample that runs at a fixed rate."""


class Benchmark(ABC):
    """A benchmark. All servers stay up, but only one subject is measured at a time."""

    warmups = 0
    rounds_max = ROUNDS
    sample_min_s = 0.1
    sample_max_s = 10.0
    """Once samples reach the maximum length, spare time goes to extra rounds."""
    weight = 1.0
    """Share of a run's time, relative to the other benchmarks."""
    flags: Sequence[str] = ()
    tls = False
    workload: Workload | None = None
    """Describes the data to load before the first round."""

    def __init__(self, comparison: Comparison) -> None:
        self.comparison = comparison
        self.clusters: dict[str, BenchCluster] = {}
        self.tasks: dict[str, Task] = {}
        self.timelines: dict[str, Timeline] = {}
        """The course of each subject's latest sample, if it was recorded."""

    def set_up(self, subject: Subject, directory: Path) -> None:
        """Start the subject's servers, if any, and load the initial data."""
        server: tuple[int, tuple[int, ...], str] = (0, (), "")
        if members := LEVELS[self.comparison.level]:
            cluster = self.start_cluster(subject, directory, members)
            self.clusters[subject.name] = cluster
            server = cluster.leader().port, cluster.pids, cluster.ca_file
        if self.workload:
            self.tasks[subject.name] = Task(subject, self.workload, directory, *server)
            self.load_data(self.tasks[subject.name])

    def load_data(self, task: Task) -> None:
        processes.run_in_process(fill, task)

    def start_cluster(self, subject: Subject, path: Path, members: int) -> BenchCluster:
        return BenchCluster(subject, path, members, self.tls, self.flags)

    def start_round(self, subjects: Sequence[Subject], seconds: float) -> None:
        """Prepare a round that measures each subject for about ``seconds``."""
        self.sample_s = seconds

    @abstractmethod
    def sample(self, subject: Subject) -> Sample:
        """Return a subject's metrics for this round."""

    def tear_down(self, subject: Subject) -> Sample:
        """Stop a subject and return its final metrics. Called even if setup failed."""
        if cluster := self.clusters.pop(subject.name, None):
            cluster.close()
        return {}


class LoadsBenchmark(Benchmark):
    """Runs each load on every subject in a row, before the machine's speed drifts."""

    loads: Iterable[str]
    rounds_max = 5

    @abstractmethod
    def run_load(self, subject: Subject, load: str, /) -> Sample:
        """Return the metrics of one load, under their plain names."""

    def start_round(self, subjects: Sequence[Subject], seconds: float) -> None:
        self._samples: dict[str, Sample] = {subject.name: {} for subject in subjects}
        self._errors: dict[str, Exception] = {}
        for load, subject in product(self.loads, subjects):
            try:
                for metric, value in self.run_load(subject, load).items():
                    self._samples[subject.name][f"{metric} during {load}"] = value
            except Exception as error:
                self._errors.setdefault(subject.name, error)

    def sample(self, subject: Subject) -> Sample:
        if subject.name in self._errors:
            raise self._errors[subject.name]
        return self._samples[subject.name]


class FreshStoreBenchmark(LoadsBenchmark):
    """For loads that change the store, so that each round needs a new one."""

    def __init__(self, comparison: Comparison) -> None:
        super().__init__(comparison)
        self._directories: dict[str, Path] = {}

    def set_up(self, subject: Subject, directory: Path) -> None:
        self._directories[subject.name] = directory

    def replace_cluster(self, subject: Subject) -> BenchCluster:
        """Replace the subject's cluster, if it has one, with one empty member."""
        self.tear_down(subject)
        directory = self._directories[subject.name]
        shutil.rmtree(directory, ignore_errors=True)
        self.clusters[subject.name] = self.start_cluster(subject, directory, 1)
        return self.clusters[subject.name]


def run_comparison(
    bench: Benchmark,
    subjects: Sequence[Subject],
    root: Path,
    seconds: float,
    run: Run,
    steal: StealMonitor,
    limit: TimeLimit | None = None,
) -> None:
    """Run for about ``seconds``, updating ``run`` as we go in case of Ctrl-C.

    Rounds that ``steal`` rejects are repeated, and their time is added. The planned
    rounds may overrun until ``limit`` ends, or by half if it never does. In steady
    state, loading is not counted, and a verdict may take five times the planned rounds.
    """
    limit = limit or TimeLimit()
    results = {s.name: Result(bench.comparison, s.name, s.durability) for s in subjects}
    run.results += results.values()
    deadline = time.monotonic() + seconds
    overhead_s = 0.0
    overrun_s = seconds / 2 if limit.end == inf else limit.end - deadline
    try:
        limit.interruptible = True
        for subject in subjects:
            limit.show(f"{bench.comparison.name}: loading data for {subject.name}")
            with _record_failure(results[subject.name]):
                bench.set_up(subject, root / re.sub(r"\W", "-", subject.name))
        number = -bench.warmups
        is_steady = bool(bench.comparison.size)
        deadline = time.monotonic() + seconds if is_steady else deadline
        while number < bench.rounds_max:
            start = time.monotonic()
            rounds_left = max(1, ROUNDS - number)
            left_s = deadline + steal.repeated_s - start
            # Let the planned rounds run over budget; too few cannot show a winner.
            grace_s = overrun_s if rounds_left > 1 else 0
            active = [s for s in subjects if not results[s.name].problem]
            if not active:
                break
            available_s = left_s / rounds_left / len(active) - overhead_s
            if is_steady:
                has_verdict = choose([results[subject.name] for subject in active])
                if left_s < 0 and number >= ROUNDS * (1 if has_verdict else 5):
                    break
                available_s = bench.sample_max_s
            elif number >= ROUNDS_MIN and left_s < -grace_s:
                break
            # A short sample would flatter a store that defers work, such as a flush.
            if number >= ROUNDS and available_s < bench.sample_max_s:
                break
            limit.show(f"{bench.comparison.name}: round {max(0, number) + 1}")
            sample_s = min(bench.sample_max_s, max(bench.sample_min_s, available_s))
            active = active if number % 2 else active[::-1]  # Cancel out order effects.
            steal.start_round()
            samples = _run_round(bench, active, sample_s, results)
            overhead_s = max(0.0, (time.monotonic() - start) / len(active) - sample_s)
            if number >= 0:
                accepted = steal.accept_round()
                for name, sample in samples.items():
                    result = results[name]
                    (result.samples if accepted else result.disturbed).append(sample)
                    if accepted and name in bench.timelines:
                        result.timelines.append(bench.timelines[name])
                if not accepted:
                    continue
            number += 1
    finally:
        limit.interruptible = False
        for subject in subjects:
            with _record_failure(result := results[subject.name]):
                if (final := bench.tear_down(subject)) and result.samples:
                    result.samples[-1].update(final)
        limit.show("")


def _run_round(
    bench: Benchmark,
    subjects: Sequence[Subject],
    sample_s: float,
    results: dict[str, Result],
) -> dict[str, Sample]:
    """Return the samples by subject name, except for the subjects that failed."""
    samples = {}
    bench.start_round(subjects, sample_s)
    for subject in subjects:
        with _record_failure(results[subject.name]):
            if sample := bench.sample(subject):
                samples[subject.name] = sample
    return samples


def wait_for_flush(subject: Subject) -> None:
    """Keep a server's deferred flush out of the next subject's sample."""
    if subject.backend != ETCD:
        time.sleep(FLUSH_WAIT_S)


def calls_per_s(task: Task, sample: Sample) -> float:
    """Convert a sample's throughput, which counts keys."""
    return sample["rate"] / fmean(operation.keys for operation in task.operations)


@contextmanager
def _record_failure(result: Result) -> Iterator[None]:
    try:
        yield
    except Exception as exc:
        prefix = "" if isinstance(exc, MeasurementError) else f"{type(exc).__name__}: "
        result.problem = result.problem or redact(f"{prefix}{exc}")


class WorkloadBenchmark(Benchmark):
    """Runs a workload against embedded stores, servers or clusters."""

    warmups = 2
    workload: Workload

    def __init__(
        self, workload: Workload, level: str, tls: bool = False, follower: bool = False
    ) -> None:
        if level != EMBEDDED and workload.is_embedded_only:
            raise UsageError(f"workload {workload.name} requires --as embedded")
        name = workload.name
        toml = to_toml(workload)
        title = workload.title or name
        super().__init__(Comparison(name, title, level, workload.decided_by, toml))
        self.workload = workload
        self.tls = tls
        self._use_follower = follower
        if level == EMBEDDED:
            # Speed varies by a few percent between processes, so prefer many short
            # rounds. Bulk writes need longer rounds to reach a realistic flush size.
            self.sample_max_s = 2 if largest(workload.batch) > 1 else 0.5
            self.rounds_max = 100
        elif workload.clients < MANY_CLIENTS:
            self.sample_max_s = 1
            self.rounds_max = 100
        self._children: dict[str, processes.Child] = {}
        self._generator = Generator(workload)
        self._rates: list[float] = []

    def set_up(self, subject: Subject, directory: Path) -> None:
        if self.workload.cold and subject.backend == IN_MEMORY:
            raise MeasurementError("cannot hold more data than fits in memory")
        super().set_up(subject, directory)

    def start_round(self, subjects: Sequence[Subject], seconds: float) -> None:
        self.plan_round(seconds)
        if self.takes_turns():
            names = [subject.name for subject in subjects]
            children = processes.run_in_turns(measure, [self.tasks[n] for n in names])
            self._children = dict(zip(names, children, strict=True))

    def plan_round(self, seconds: float) -> None:
        """Give the round's operations to the tasks."""
        # All subjects run the same operations, so size the round for the slowest.
        rate = min(self._rates, default=0.0)
        self._rates = []
        total = int(rate * seconds * (1 - PACED_FRACTION)) or 1
        count = min(total if rate else 2 * self.workload.clients, OPERATIONS_MAX)
        repeat = max(1, total // count) if self.workload.is_repeatable else 1
        # At half the maximum rate, operations queue up only if the store stalls.
        paced = min(int(rate / 2 * self.paced_s(seconds)), OPERATIONS_MAX)
        operations = self._generator.take(count + paced)
        for task in self.tasks.values():
            task.operations = operations[:count]
            task.repeat = repeat
            task.paced = operations[count:]
            task.rate = rate / 2

    def paced_s(self, seconds: float) -> float:
        """Return the duration of this round's phase at a fixed rate."""
        return seconds * PACED_FRACTION

    def takes_turns(self) -> bool:
        """Return True if this round's subjects run in alternating time slices."""
        return self.comparison.level == EMBEDDED

    def sample(self, subject: Subject) -> Sample:
        task = self.tasks[subject.name]
        self.choose_member(task)
        if self.takes_turns():
            child = self._children[subject.name]
        else:
            (child,) = processes.run_in_turns(measure, [task], task.pids)
        is_crowded = task.port and self.workload.clients >= MANY_CLIENTS
        if self.workload.writes and is_crowded and not task.waits_for_flush:
            wait_for_flush(subject)
        sample, self.timelines[subject.name] = child.result()
        self._rates.append(calls_per_s(task, sample))
        return {**sample, "memory_mb": child.peak_mb}

    def choose_member(self, task: Task) -> None:
        """Point a task at its cluster's current leader, or at a follower."""
        if not task.pids:
            return
        cluster = self.clusters[task.subject.name]
        member = cluster.members[0]
        if len(task.pids) > 1:
            leader = cluster.leader()
            follower = next(m for m in cluster.members if m is not leader)
            member = follower if self._use_follower else leader
        task.port, task.channel_url = member.port, member.channel_url

    def tear_down(self, subject: Subject) -> Sample:
        task = self.tasks.pop(subject.name, None)
        sample = {"disk_mb": disk_mb(task.directory)} if task else {}
        super().tear_down(subject)
        # Skip this slow step after Ctrl-C.
        if task and not task.port and self.workload.shrinks and not sys.exception():
            shrunk = processes.run_in_process(shrink, task)
            sample |= {"shrunk_mb": disk_mb(task.directory)} if shrunk else {}
        return sample
