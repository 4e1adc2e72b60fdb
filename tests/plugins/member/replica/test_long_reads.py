"""Long reads share the loop fairly."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from math import ceil

import pytest

from revstore import errors
from revstore.common.steps import Steps, off_loop
from revstore.errors import StorageError
from revstore.interfaces.transport_tools import INTERNAL_ERROR
from revstore_member.replica.scheduler import SLICE_S, Scheduler
from revstore_member.replica.serving.long_reads import (
    SHORT_TURNS,
    STARTED_MAX,
    TURN_S,
    LongReads,
)
from tests.support.clock import ManualClock

TURN_STEPS = round(TURN_S / SLICE_S)
FIRST_STEPS, SECOND_STEPS = (ceil(turn_s / SLICE_S) for turn_s, _ in SHORT_TURNS)
SHORT_STEPS = FIRST_STEPS + SECOND_STEPS + 1
"""Enough for both short turns, however their sums are rounded."""


class FakeLoop:
    """A fake event loop that records the steps and results of scheduled reads."""

    def __init__(self) -> None:
        self.scheduled: deque[Callable[[], None]] = deque()
        self.jobs: deque[Callable[[], None]] = deque()
        self.clock = ManualClock()
        self.tasks = Scheduler(self)
        self.scheduler = LongReads(self.tasks)
        self.steps: list[str] = []
        self.closed: list[str] = []
        self.results: list[object] = []
        self.canceled = False

    def schedule(self, work: Callable[[], None], delay_s: float = 0.0) -> None:
        self.scheduled.append(work)

    def run_in_reader(self, work, done) -> None:
        self.jobs.append(lambda: done(work()))

    def iterate(self) -> None:
        for _ in range(len(self.scheduled)):
            self.scheduled.popleft()()

    def drain(self) -> None:
        while self.scheduled:
            self.iterate()

    def read(self, name: str, count: int, error: Exception | None = None) -> None:
        """Start a read that returns its name, or raises, after ``count`` steps."""

        def steps() -> Steps[str]:
            try:
                self.steps.append(name)
                for _ in range(count - 1):
                    yield
                    self.steps.append(name)
                if error is not None:
                    raise error
                return name
            finally:
                self.closed.append(name)

        self.scheduler.run(steps(), self.results.append, lambda: self.canceled)


@pytest.fixture
def loop() -> FakeLoop:
    return FakeLoop()


def test_steps_per_iteration(loop: FakeLoop) -> None:
    """The first step runs inline, and each later slice in its own iteration."""
    for name in "abc":
        loop.read(name, 3)
    assert loop.steps == ["a"]
    while loop.scheduled:
        loop.steps.clear()
        loop.iterate()
        assert len(loop.steps) <= 1
    assert loop.results == ["a", "b", "c"]


def test_fifo_within_turn(loop: FakeLoop) -> None:
    """After their short turns, reads that fit in one turn run in arrival order."""
    for name in "abc":
        loop.read(name, TURN_STEPS)
    while not loop.results:
        loop.iterate()
    assert max(loop.steps.count("b"), loop.steps.count("c")) <= SHORT_STEPS
    loop.drain()
    assert loop.results == ["a", "b", "c"]


def test_long_read_is_preempted(loop: FakeLoop) -> None:
    """A very long read yields to other long ones after its turn."""
    loop.read("very long", 100 * TURN_STEPS)
    loop.read("long", TURN_STEPS)
    for _ in range(3 * TURN_STEPS):
        loop.iterate()
    assert loop.results == ["long"]


@pytest.mark.parametrize(
    ("long_count", "steps"),
    [(1, 2), (STARTED_MAX, 2), (STARTED_MAX, SECOND_STEPS), (3 * STARTED_MAX, 2)],
)
def test_short_read_passes_long_ones(
    loop: FakeLoop, long_count: int, steps: int
) -> None:
    """The wait of a short read depends on its own length, not on the long reads."""
    for _ in range(long_count):
        loop.read("long", 100 * TURN_STEPS)
    while len(loop.steps) < 3 * long_count * SHORT_STEPS:
        loop.iterate()
    loop.steps.clear()
    loop.read("short", steps)
    while not loop.results:
        loop.iterate()
    assert loop.results == ["short"]
    assert len(loop.steps) <= 3 * steps


def test_short_reads_do_not_starve_a_long_one(loop: FakeLoop) -> None:
    """A long read gets half of the time while short ones keep arriving."""
    loop.read("long", 2 * TURN_STEPS)
    while "long" not in loop.results:
        if len(loop.steps) >= SHORT_STEPS:
            loop.read("short", 1)
            loop.read("short", 1)
        loop.iterate()
        assert len(loop.steps) <= 4 * TURN_STEPS
    assert loop.results.count("short") > TURN_STEPS


def test_cancellation(loop: FakeLoop) -> None:
    """A canceled read is closed, so that it can clean up."""
    loop.read("a", 10)
    loop.canceled = True
    loop.iterate()
    assert loop.steps == loop.closed == ["a"]
    assert loop.results == []


@pytest.mark.parametrize(
    ("raised", "error"),
    [
        (errors.COMPACTED, errors.COMPACTED),
        (StorageError("gone"), errors.storage_failure(StorageError("gone"))),
        (ZeroDivisionError(), INTERNAL_ERROR),
    ],
)
def test_failing_read(loop: FakeLoop, raised: Exception, error: Exception) -> None:
    """An exception becomes that read's error and does not affect the others."""
    loop.read("a", 2, raised)
    loop.read("b", 2)
    loop.drain()
    assert loop.results == [error, "b"]


def test_only_a_long_lone_read_waits_for_writes(loop: FakeLoop) -> None:
    """A short read runs beside writes, even if it arrives behind a waiting one."""
    loop.tasks.wait_for_writes(lambda: True)
    loop.read("long", 100 * TURN_STEPS)
    for _ in range(TURN_STEPS):
        loop.iterate()
    assert 2 < len(loop.steps) < TURN_STEPS / 2
    loop.read("short", 2)
    for _ in range(TURN_STEPS):
        loop.iterate()
    assert loop.results == ["short"]


def test_reads_pass_a_job(loop: FakeLoop) -> None:
    """A read that waits for the disk delays no other, but counts toward the limit."""
    loop.scheduler.run(off_loop(lambda: "job"), loop.results.append, lambda: False)
    loop.read("a", 3)
    loop.drain()
    assert loop.results == ["a"]
    for _ in range(2 * STARTED_MAX):
        loop.scheduler.run(off_loop(lambda: "job"), loop.results.append, lambda: False)
    while loop.jobs:
        loop.drain()
        assert len(loop.jobs) <= STARTED_MAX
        loop.jobs.popleft()()
        loop.drain()
    assert loop.results.count("job") == 2 * STARTED_MAX + 1


@pytest.mark.slow
def test_concurrency_limits(loop: FakeLoop) -> None:
    """The more work the unfinished reads have done, the fewer of them there are."""
    (_, first_max), (_, second_max) = SHORT_TURNS
    for number in range(2 * first_max):
        loop.read(f"{number}", 8 * TURN_STEPS)
    while not loop.results:
        loop.iterate()
    progress = Counter(loop.steps).values()
    assert len(progress) == first_max
    assert sum(steps > FIRST_STEPS for steps in progress) == second_max
    assert sum(steps > SHORT_STEPS for steps in progress) == STARTED_MAX
    loop.canceled = True
    loop.drain()
    assert len(loop.closed) == first_max
