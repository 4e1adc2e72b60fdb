"""Shares the loop between requests and background work, by time.

All long work on the loop is a ``Task``, which does one short step per call.

Invariants:

1. A loop iteration runs one slice: the steps of one task, for about ``SLICE_S``.
   Tasks take turns.
2. Requests go first. A write needs several iterations, and no slice runs between them
   (``give_way``). While it waits for the disk or a peer, only patient tasks wait too.
3. No task starves. Tasks earn credit while they wait, and spend it in their slices.
   Once they have ``CREDIT_DUE_S``, they spend all of it, ahead of any request.
4. All decisions depend only on the shell's clock, so a simulation is repeatable.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Protocol

from revstore.common.steps import Job
from revstore.interfaces.ports import Clock

SLICE_S = 0.0002
"""A slice starts no step after this long. A new request waits for the current slice."""
CREDIT_RATE = 0.5
"""The credit per second of waiting. Tasks thus get a third of a saturated loop."""
CREDIT_DUE_S = 0.003
CREDIT_MAX_S = 0.1
"""A very long wait may only mean that the process was suspended."""
PATIENCE_S = 0.001
"""How often patient tasks check whether the writes have finished."""

Step = Callable[[], bool | Job[Any] | None]
"""Does one step, and returns whether more follow, or a job that must run first."""


class Loop(Protocol):
    """An event loop."""

    @property
    def clock(self) -> Clock:
        """Monotonic time."""

    def schedule(self, work: Callable[[], None], delay_s: float = 0.0) -> None:
        """Run a function in the next iteration, or after a delay."""

    def run_in_reader(
        self, work: Callable[[], None], done: Callable[[Exception | None], None]
    ) -> None:
        """Run work on another thread, then ``done`` on the loop."""


class Task:
    """Work that calls ``step`` until it returns False, and can be started again."""

    def __init__(
        self, scheduler: Scheduler, step: Step, *, is_patient: bool = False
    ) -> None:
        self._scheduler = scheduler
        self.step = step
        self.is_patient = is_patient
        """True if the task leaves the processor and the GIL to writes in progress."""
        self._is_delayed = False

    def start(self) -> None:
        """Queue the task, unless it is queued or delayed already."""
        if not self._is_delayed:
            self._scheduler.add(self)

    def start_now(self) -> None:
        """Like ``start``, but run the first slice at once if the scheduler is idle."""
        self._scheduler.add(self, may_run=True)

    def start_after(self, delay_s: float) -> None:
        """Queue the task after a delay, during which ``start`` has no effect."""
        if not self._is_delayed:
            self._is_delayed = True
            self._scheduler.loop.schedule(self._end_delay, delay_s)

    def start_after_job(self, job: Job[Any]) -> None:
        """Like ``start_after``, for the time that a job takes on the reader thread."""
        self._is_delayed = True
        self._scheduler.offload(job, self._end_delay)

    def _end_delay(self) -> None:
        self._is_delayed = False
        self.start()


class MakeChore(Protocol):
    """The signature of ``Replica.make_chore``."""

    def __call__(self, step: Step, *, is_patient: bool = False) -> Task: ...


class Scheduler:
    """Runs a member's tasks; see the invariants above."""

    def __init__(self, loop: Loop) -> None:
        self.loop = loop
        self.busy_s = 0.0
        """The total duration of all steps."""
        self._now = loop.clock.now
        self._ready: OrderedDict[Task, None] = OrderedDict()
        self._is_idle = True
        self._may_offload = True
        self._gives_way = False
        self._waiting_since = 0.0
        self._credit_s = 0.0
        self._write_sources: list[Callable[[], bool]] = []

    def wait_for_writes(self, are_in_progress: Callable[[], bool]) -> None:
        """Let patient tasks wait while this returns True."""
        self._write_sources.append(are_in_progress)

    def _has_writes(self) -> bool:
        return any(are_in_progress() for are_in_progress in self._write_sources)

    def give_way(self) -> None:
        """Leave the next iteration to a request that is on its way through the loop."""
        self._gives_way = True

    def add(self, task: Task, *, may_run: bool = False) -> None:
        """Queue a task; see ``Task.start``."""
        self._ready[task] = None
        if not self._is_idle:
            return
        self._is_idle = False
        self._gives_way = False
        self._waiting_since = self._now()
        if may_run:
            self._run_slices(0.0)
        else:
            self.loop.schedule(self._on_iteration)

    def offload(self, job: Job[Any], done: Callable[[], None]) -> None:
        """Run a job on the reader thread and time it, then call ``done``."""

        def run() -> None:
            started_at = self._now()
            job.run()
            job.seconds = self._now() - started_at

        if self._may_offload:
            self.loop.run_in_reader(run, lambda _: done())
        else:
            self.loop.schedule(done)  # The next step does the work itself.

    def stop_offloading(self) -> None:
        """Start no more jobs, so that the shell can wait for its threads and close."""
        self._may_offload = False

    def _on_iteration(self) -> None:
        now = self._now()
        earned_s = (now - self._waiting_since) * CREDIT_RATE
        self._credit_s = min(self._credit_s + earned_s, CREDIT_MAX_S)
        self._waiting_since = now
        if not self._ready:
            self._is_idle = True
            self._credit_s = 0.0
        elif self._credit_s >= CREDIT_DUE_S:
            self._run_slices(self._credit_s)
        elif self._gives_way:
            self._gives_way = False
            self.loop.schedule(self._on_iteration)
        elif all(task.is_patient for task in self._ready) and self._has_writes():
            self.loop.schedule(self._on_iteration, PATIENCE_S)
        else:
            self._run_slices(0.0)

    def _run_slices(self, duration_s: float) -> None:
        """Run one slice, and more until ``duration_s`` is used up."""
        start_s = self.busy_s
        try:
            self._run_slice()
            while self._ready and self.busy_s - start_s < duration_s:
                self._run_slice()
        finally:
            self._credit_s = max(self._credit_s - (self.busy_s - start_s), 0.0)
            self._waiting_since = self._now()
            # An exception in one read's callback must not strand all other work.
            self.loop.schedule(self._on_iteration)

    def _run_slice(self) -> None:
        task, _ = self._ready.popitem(last=False)
        end_s = self.busy_s + SLICE_S
        outcome: bool | Job[Any] | None = True
        try:
            while outcome is True and self.busy_s < end_s:
                started_at = self._now()
                outcome = task.step()
                # A virtual clock stands still during a step, but the slice must end.
                self.busy_s += (self._now() - started_at) or SLICE_S
        finally:
            if isinstance(outcome, Job):
                self._ready.pop(task, None)  # The step may have started its own task.
                task.start_after_job(outcome)
            elif outcome:
                self.add(task)
