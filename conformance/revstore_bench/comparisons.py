"""Runs a comparison, which measures several subjects with the same benchmark."""

from __future__ import annotations

import re
import shutil
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import product
from pathlib import Path
from statistics import fmean

from revstore.errors import UsageError
from revstore.redaction import redact
from revstore_bench import processes, software
from revstore_bench.measure import (
    FLUSH_WAIT_S,
    Sample,
    Task,
    fill,
    measure,
    shrink,
    stored_bytes,
)
from revstore_bench.operations import Generator, Operation
from revstore_bench.processes import Child, MeasurementError
from revstore_bench.results import Comparison, Result, Run
from revstore_bench.rounds import MINOR_SHARE, Round, first_calls, next_calls
from revstore_bench.schedules import ROUNDS, Budget, FixedTime, Schedule
from revstore_bench.servers import BenchCluster, disk_mb
from revstore_bench.steal import StealMonitor
from revstore_bench.subjects import EMBEDDED, ETCD, LEVELS, Subject
from revstore_bench.time_limit import TimeLimit
from revstore_bench.timeline import Timeline
from revstore_bench.workload import Workload, to_toml

MANY_CLIENTS = 100
"""This many clients need long samples, and their writes leave a large flush behind."""

Measurement = Callable[[Task], tuple[Sample, Timeline]]
Step = Callable[[Subject, Result], None]


class Benchmark(ABC):
    """A benchmark. All servers stay up, but only one subject is measured at a time."""

    schedule: type[Schedule] = FixedTime
    warmups = 0
    rounds_max = ROUNDS
    sample_min_s = 0.1
    sample_max_s = 10.0
    """Once samples reach the maximum length, spare time goes to extra rounds."""
    weight = 1.0
    """Share of a run's time, relative to the other benchmarks."""
    closing_share = 0.0
    """Share of its own time for the ``closing_steps``."""
    flags: Sequence[str] = ()
    tls = False
    round_number = 0
    """The number of the current round, which is negative during the warm-up."""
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

    def finish_set_up(self, subject: Subject) -> None:  # noqa: B027
        """Wait for any work that ``set_up`` has only started."""

    def start_cluster(self, subject: Subject, path: Path, members: int) -> BenchCluster:
        return BenchCluster(subject, path, members, self.tls, self.flags)

    def start_round(self, subjects: Sequence[Subject], seconds: float) -> None:
        """Prepare a round that measures each subject for about ``seconds``."""
        self.sample_s = seconds

    @abstractmethod
    def sample(self, subject: Subject) -> Sample:
        """Return a subject's metrics for this round."""

    def closing_steps(self, seconds: float, end: float) -> Iterator[Step]:
        """Yield the work after the rounds; each step runs on all remaining subjects.

        It should take ``seconds`` in all, and must be done by the monotonic time ``end``.
        """
        yield from ()

    def tear_down(self, subject: Subject) -> Sample:
        """Stop a subject and return its final metrics. Called even if setup failed."""
        if cluster := self.clusters.pop(subject.name, None):
            cluster.close()
        return {}

    def conclude(self, results: Sequence[Result]) -> None:  # noqa: B027
        """Revise the results as a whole, after all subjects have stopped."""

    def clean_up(self, root: Path) -> None:
        """Delete the comparison's files."""
        shutil.rmtree(root, ignore_errors=True)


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
    budget: Budget,
    run: Run,
    steal: StealMonitor,
    limit: TimeLimit | None = None,
) -> None:
    """Run a comparison, updating ``run`` as we go in case of Ctrl-C.

    Rounds that ``steal`` rejects are repeated, and their time is added.
    """
    limit = limit or TimeLimit()
    results = {s.name: Result(bench.comparison, s.name, s.durability) for s in subjects}
    for subject in subjects:
        results[subject.name].software = software.describe(
            subject, bench.comparison.level
        )
    run.results += results.values()
    end = time.monotonic() + budget.limit_s
    budget, closing_s = budget.split(bench.closing_share)
    schedule = bench.schedule(budget, bench.sample_min_s, bench.sample_max_s)
    # Ctrl-C during one subject's stop must not leave the others running.
    with ExitStack() as stack:
        stack.callback(limit.show, "")
        stack.callback(bench.conclude, list(results.values()))
        for subject in subjects:
            stack.callback(_tear_down, bench, subject, results[subject.name])
        stack.enter_context(limit.may_interrupt())
        limit.show(f"{bench.comparison.name}: loading data")
        for subject in subjects:
            with _record_failure(results[subject.name]):
                bench.set_up(subject, root / re.sub(r"\W", "-", subject.name))
        for subject in _active(subjects, results):
            with _record_failure(results[subject.name]):
                bench.finish_set_up(subject)
        schedule.start_rounds()
        _run_rounds(bench, subjects, results, schedule, steal, limit)
        limit.show(f"{bench.comparison.name}: after the rounds")
        for step in bench.closing_steps(closing_s, end):
            for subject in _active(subjects, results):
                with _record_failure(results[subject.name]):
                    step(subject, results[subject.name])


def _active(subjects: Sequence[Subject], results: dict[str, Result]) -> list[Subject]:
    return [subject for subject in subjects if not results[subject.name].problem]


def _tear_down(bench: Benchmark, subject: Subject, result: Result) -> None:
    with _record_failure(result):
        if (final := bench.tear_down(subject)) and result.samples:
            result.samples[-1].update(final)


def _run_rounds(
    bench: Benchmark,
    subjects: Sequence[Subject],
    results: dict[str, Result],
    schedule: Schedule,
    steal: StealMonitor,
    limit: TimeLimit,
) -> None:
    number = -bench.warmups
    while number < bench.rounds_max and (active := _active(subjects, results)):
        sample_s = schedule.sample_s(number, [results[s.name] for s in active])
        if sample_s is None:
            break
        limit.show(f"{bench.comparison.name}: round {max(0, number) + 1}")
        active = active if number % 2 else active[::-1]  # Cancel out order effects.
        start = time.monotonic()
        steal.start_round()
        bench.round_number = number
        samples = _run_round(bench, active, sample_s, results)
        took_s = time.monotonic() - start
        schedule.record(sample_s, took_s / len(active))
        if number < 0:
            number += 1
        elif steal.accept_round():
            number += 1
            for name, sample in samples.items():
                results[name].samples.append(sample)
                if name in bench.timelines:
                    results[name].timelines.append(bench.timelines[name])
        else:
            schedule.add_time(took_s)
            for name, sample in samples.items():
                results[name].disturbed.append(sample)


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
    """Runs a workload against new embedded stores, servers or clusters."""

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
            self.sample_max_s = 2 if workload.batch_max > 1 else 0.5
            self.rounds_max = 100
        elif workload.clients < MANY_CLIENTS:
            self.sample_max_s = 1
            self.rounds_max = 100
        self._children: dict[str, Child] = {}
        self._generator = Generator(workload)
        self._round = Round(0)
        self._calls = first_calls(workload, level == EMBEDDED)
        self._rates: list[float] = []
        """Each subject's calls per second in the latest round."""
        self._offered = 0.0
        self.stored_bytes = 0
        """The size of the keys and values that each subject wrote after the warm-up."""

    def choose_round(self, number: int, seconds: float) -> Round:
        paced_s = MINOR_SHARE * seconds
        return Round(seconds - paced_s, paced_s, self.comparison.level == EMBEDDED)

    def prepare_round(self, task: Task) -> None:
        """Prepare a subject's store, just before it is measured."""

    def measurement(self, task: Task) -> Measurement:
        """Return the function that takes a sample in the subject's process."""
        return measure

    def start_round(self, subjects: Sequence[Subject], seconds: float) -> None:
        self._round = self.choose_round(self.round_number, seconds)
        tasks = [self.tasks[subject.name] for subject in subjects]
        self._deal_operations(tasks)
        if self._round.in_turns:
            for task in tasks:
                self.prepare_round(task)
                self.child(task).submit(self.measurement(task), task)
            processes.take_turns([self.child(task) for task in tasks])

    def take_operations(self, count: int) -> list[Operation]:
        """Return the next operations, which every subject must then run."""
        return self._generator.take(count)

    def _deal_operations(self, tasks: Sequence[Task]) -> None:
        """Give the same operations to all subjects."""
        if rates := self._rates:
            if self.round_number <= 0 or not self._offered:
                # At half the maximum rate, calls queue up only if the store stalls.
                self._offered = min(rates) / 2
            load = self.workload
            self._calls = next_calls(
                load, self._round, self._calls, rates, self._offered
            )
        self._rates = []
        count = self._calls.count
        operations = self.take_operations(count + self._calls.paced)
        if self.round_number >= 0:
            self.stored_bytes += sum(map(stored_bytes, operations))
        for task in tasks:
            task.operations = operations[:count]
            task.repeat = self._calls.repeat
            task.paced = operations[count:]
            task.rate = self._offered
            task.in_turns = self._round.in_turns
            task.counts_writes = self._round.counts_writes

    def sample(self, subject: Subject) -> Sample:
        task = self.tasks[subject.name]
        child = self.child(task)
        try:
            if not self._round.in_turns:
                self.choose_member(task)
                self.prepare_round(task)
                child.run(self.measurement(task), task)
            sample, self.timelines[subject.name] = child.result()
        finally:
            if not task.stays_open:
                self.close_child(subject)
        is_crowded = task.port and self.workload.clients >= MANY_CLIENTS
        if self.workload.writes and is_crowded and not task.is_steady:
            wait_for_flush(subject)
        self._rates.append(calls_per_s(task, sample))
        # The peak includes the round's calls, but a closed store has no other figure.
        memory_mb = child.latest_mb if task.stays_open else child.peak_mb
        return {**sample, "memory_mb": memory_mb}

    def child(self, task: Task) -> Child:
        """Return the process that holds a subject's store, or its clients."""
        if task.subject.name not in self._children:
            self._children[task.subject.name] = Child(task.pids)
        return self._children[task.subject.name]

    def close_child(self, subject: Subject) -> None:
        if child := self._children.pop(subject.name, None):
            child.close()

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
        self.close_child(subject)
        task = self.tasks.pop(subject.name, None)
        sample = {"disk_mb": disk_mb(task.directory)} if task else {}
        super().tear_down(subject)
        # Skip this slow step after Ctrl-C.
        if task and not task.port and self.workload.shrinks and not sys.exception():
            shrunk = processes.run_in_process(shrink, task)
            sample |= {"shrunk_mb": disk_mb(task.directory)} if shrunk else {}
        return sample
