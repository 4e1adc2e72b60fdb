"""Contests: several subjects do the same work, alternating in each round."""

from __future__ import annotations

import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import msgspec

from revstore.errors import UsageError
from revstore_bench.measure import Sample, Task, fill, measure, shrink
from revstore_bench.operations import Generator
from revstore_bench.processes import (
    Child,
    MeasureError,
    run_in_process,
    run_in_turns,
)
from revstore_bench.results import Contest, Result
from revstore_bench.servers import Cluster, disk_mb
from revstore_bench.subjects import EMBEDDED, LEVELS, Subject
from revstore_bench.verdict import IN_MEMORY
from revstore_bench.workload import Workload, to_toml

ROUNDS = 8
"""Number of rounds that are planned, enough to outweigh a single disturbed one."""
ROUNDS_MIN = 3
"""These rounds run even if the time is over."""
SAMPLE_MIN_S = 0.1
OPERATIONS_MAX = 20_000
"""Operations generated at a time; they are repeated if they are independent."""
UNREPEATABLE = {"insert", "take", "compact"}
"""Operations that cannot be repeated."""
PACED_TIME = 0.3
"""Fraction of a sample's time in which operations run at a fixed rate."""

ShowProgress = Callable[[str], None]


class Work(ABC):
    """The work of a contest; the methods are called for each subject in turn."""

    contest: Contest
    warm_ups = 1
    """Number of rounds that are discarded."""
    sample_max_s, rounds_max = 10.0, ROUNDS
    """If there is time for longer samples than this, more rounds run instead."""

    @abstractmethod
    def begin(self, subject: Subject, directory: Path) -> None:
        """Prepare a subject, with its data in an empty directory."""

    def begin_round(self, seconds: float) -> None:  # noqa: B027 - optional
        """Choose the work of the next round, by the speed of the slowest subject."""

    def run_together(self, subjects: Sequence[Subject]) -> None:  # noqa: B027 - optional
        """Run a round for all subjects in short turns, ahead of ``sample``."""

    @abstractmethod
    def sample(self, subject: Subject) -> Sample:
        """Return the metrics of one subject for this round. Raises: MeasureError."""

    def end(self, subject: Subject) -> Sample:
        """Stop a subject, even after a failure; return metrics measured only once."""
        return {}


def run_contest(
    work: Work,
    subjects: Sequence[Subject],
    directory: Path,
    seconds: float,
    show_progress: ShowProgress,
    results: list[Result],
) -> None:
    """Run a contest for about ``seconds``; ``results`` is up to date even on Ctrl-C."""
    by_name = {
        subject.name: Result(
            contest=work.contest,
            subject=subject.name,
            durability=subject.durability,
            samples=[],
        )
        for subject in subjects
    }
    results.extend(by_name.values())
    title, budget = work.contest.name, TimeBudget(seconds, work.warm_ups + ROUNDS)
    started: list[Subject] = []
    try:
        for subject in subjects:
            show_progress(f"{title}: loading data for {subject.name}")
            started.append(subject)
            _try(
                by_name[subject.name], work.begin, subject, directory / _folder(subject)
            )
        for number in range(-work.warm_ups, work.rounds_max):
            if number >= ROUNDS_MIN and budget.is_over():
                break
            show_progress(f"{title}: round {max(0, number) + 1}")
            working = [s for s in subjects if not by_name[s.name].problem]
            with budget.round(len(working), work.sample_max_s) as seconds_each:
                work.begin_round(seconds_each)
                # Alternate the order of the subjects between rounds.
                working = working if number % 2 else working[::-1]
                work.run_together(working)
                for subject in working:
                    sample = _try(by_name[subject.name], work.sample, subject)
                    if number >= 0 and sample:
                        by_name[subject.name].samples.append(sample)
    finally:
        for subject in started:
            result = by_name[subject.name]
            final = _try(result, work.end, subject)
            if final and result.samples:
                result.samples[-1].update(final)


class TimeBudget:
    """Divides the duration of a contest between its rounds."""

    def __init__(self, seconds: float, rounds: int) -> None:
        self._end = time.monotonic() + seconds
        self._rounds, self._grace_s = rounds, seconds / 2
        self._overhead_s = 0.0
        """Time of a sample in addition to its load, as measured in the last round."""

    def is_over(self) -> bool:
        # Too few rounds give no verdict, so the planned ones may take a little longer.
        return time.monotonic() > self._end + (self._grace_s if self._rounds > 1 else 0)

    @contextmanager
    def round(self, subjects: int, sample_max_s: float) -> Iterator[float]:
        """Time a round; yields the seconds for each subject's load."""
        begin = time.monotonic()
        samples = max(1, subjects)
        share = (self._end - begin) / max(1, self._rounds) / samples
        seconds = min(sample_max_s, max(SAMPLE_MIN_S, share - self._overhead_s))
        yield seconds
        self._rounds -= 1
        took = (time.monotonic() - begin) / samples
        self._overhead_s = max(0.0, took - seconds)


def _folder(subject: Subject) -> str:
    return "".join(char if char.isalnum() else "-" for char in subject.name)


def _try(
    result: Result, step: Callable[..., Sample | None], *arguments: object
) -> Sample:
    """Run one step; if it fails, record the reason."""
    try:
        return step(*arguments) or {}
    except Exception as exc:
        reason = (
            str(exc)
            if isinstance(exc, MeasureError)
            else f"{type(exc).__name__}: {exc}"
        )
        result.problem = result.problem or reason
        return {}


class ServerWork(Work):
    """Work for servers; all of them keep running, but only one is under load."""

    def __init__(
        self, contest: Contest, flags: Sequence[str] = (), *, tls: bool = False
    ) -> None:
        """``flags`` are passed to all servers."""
        self.contest = contest
        self._flags, self._tls = tuple(flags), tls
        self.clusters: dict[str, Cluster] = {}

    def begin(self, subject: Subject, directory: Path) -> None:
        members = LEVELS[self.contest.level]
        self.clusters[subject.name] = Cluster(
            subject, directory, members, tls=self._tls, flags=self._flags
        )

    def end(self, subject: Subject) -> Sample:
        cluster = self.clusters.pop(subject.name, None)
        if cluster:
            cluster.stop()
        return {}


class WorkloadWork(ServerWork):
    """A workload, on embedded stores, servers or clusters."""

    warm_ups = 2

    def __init__(
        self,
        workload: Workload,
        level: str,
        *,
        tls: bool = False,
        flags: Sequence[str] = (),
        follower: bool = False,
    ) -> None:
        """With ``follower``, the load goes to a member that is not the leader."""
        if level != EMBEDDED and workload.is_embedded_only:
            raise UsageError(f"the workload {workload.name} needs --as embedded")
        contest = Contest(
            name=workload.name,
            title=workload.title or workload.name,
            decided_by=workload.decided_by,
            level=level,
            workload=to_toml(workload),
        )
        super().__init__(contest, flags, tls=tls)
        self._workload, self._follower = workload, follower
        if level == EMBEDDED:
            # Each round has new processes, which differ by a few percent. Bulk writes
            # need time for flushes of the usual size.
            self.sample_max_s, self.rounds_max = 2 if workload.batch > 1 else 0.5, 100
        elif workload.clients < 100:
            self.sample_max_s, self.rounds_max = 1, 100
        self._children: dict[str, Child] = {}
        self._generator = Generator(workload)
        self._tasks: dict[str, Task] = {}
        self._rates: list[float] = []
        self._round = Task(subject=Subject("", ""), workload=workload, directory=Path())

    def begin(self, subject: Subject, directory: Path) -> None:
        if self._workload.cold and subject.backend == IN_MEMORY:
            raise MeasureError("cannot hold more data than memory")
        task = Task(subject=subject, workload=self._workload, directory=directory)
        if self.contest.level != EMBEDDED:
            super().begin(subject, directory)
            cluster = self.clusters[subject.name]
            task = msgspec.structs.replace(
                task,
                port=cluster.leader().port,
                pids=cluster.pids,
                authority=cluster.authority,
            )
        self._tasks[subject.name] = task
        run_in_process(fill, task)

    def begin_round(self, seconds: float) -> None:
        if self._rates:
            rate = min(self._rates)
            whole = int(rate * seconds * (1 - PACED_TIME)) or 1
        else:
            rate, whole = 0.0, 2 * self._workload.clients
        self._rates = []
        count = min(whole, OPERATIONS_MAX)
        repeat = 1 if UNREPEATABLE & set(self._workload.mix) else max(1, whole // count)
        # At half of the maximum rate, operations only queue if the store stalls.
        paced = min(int(rate / 2 * seconds * PACED_TIME), OPERATIONS_MAX)
        operations = self._generator.take(count + paced)
        self._round = msgspec.structs.replace(
            self._round,
            operations=operations[:count],
            repeat=repeat,
            paced=operations[count:],
            rate=rate / 2,
        )

    def run_together(self, subjects: Sequence[Subject]) -> None:
        if self.contest.level == EMBEDDED:
            children = run_in_turns(measure, list(map(self._task, subjects)))
            self._children = {
                s.name: c for s, c in zip(subjects, children, strict=True)
            }

    def sample(self, subject: Subject) -> Sample:
        child = self._children.get(subject.name)
        if child is None:
            task = self._task(subject)
            (child,) = run_in_turns(measure, [task], task.pids)
        sample = child.result()
        self._rates.append(sample["rate"] / self._workload.keys_per_operation)
        return {**sample, "memory_mb": child.memory_mb}

    def _task(self, subject: Subject) -> Task:
        task = self._tasks[subject.name]
        cluster = self.clusters.get(subject.name)
        if cluster and len(cluster.members) > 1:
            leader = cluster.leader()
            followers = [member for member in cluster.members if member is not leader]
            target = followers[0] if self._follower else leader
            task = msgspec.structs.replace(task, port=target.port)
        round_fields = {
            name: getattr(self._round, name)
            for name in ("operations", "repeat", "paced", "rate")
        }
        return msgspec.structs.replace(task, **round_fields)

    def end(self, subject: Subject) -> Sample:
        task = self._tasks.pop(subject.name, None)
        if task is None:
            return super().end(subject)
        cluster = self.clusters.get(subject.name)
        # Measured once, because it does not depend on the number of rounds.
        sample = {"disk_mb": disk_mb(cluster.directory if cluster else task.directory)}
        super().end(subject)
        # After Ctrl-C the user does not want to wait for this.
        if not cluster and self._workload.shrinks and sys.exception() is None:
            shrunk = run_in_process(shrink, task)
            sample |= {"shrunk_mb": disk_mb(task.directory)} if shrunk else {}
        return sample
