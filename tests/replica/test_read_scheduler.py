"""Long reads share the loop fairly."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import pytest

from revstore import errors
from revstore.common.steps import Steps
from revstore.errors import StorageError
from revstore.interfaces.transport_tools import INTERNAL_ERROR
from revstore.replica.read_scheduler import (
    COMPLETED_MAX,
    QUANTUM_STEPS,
    SLOW_STEP_S,
    STARTED_MAX,
    ReadScheduler,
)
from tests.support.clock import ManualClock


class FakeLoop:
    """A fake event loop that records the steps and results of scheduled reads."""

    def __init__(self) -> None:
        self.scheduled: deque[Callable[[], None]] = deque()
        self.clock = ManualClock()
        self.scheduler = ReadScheduler(self)
        self.steps: list[str] = []
        self.closed: list[str] = []
        self.results: list[object] = []
        self.canceled = False

    def schedule(self, work: Callable[[], None], delay_s: float = 0.0) -> None:
        self.scheduled.append(work)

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


def test_pause_after_a_slow_step(loop: FakeLoop) -> None:
    """The iteration after a slow step is reserved for other requests."""

    def slow() -> Steps[None]:
        loop.clock.time += 2 * SLOW_STEP_S
        yield

    loop.scheduler.run(slow(), loop.results.append, lambda: False)
    loop.iterate()
    assert not loop.results
    loop.iterate()
    assert loop.results == [None]


def test_steps_per_iteration(loop: FakeLoop) -> None:
    """The first step runs inline, and an iteration stops at an unfinished read."""
    for name in "abc":
        loop.read(name, 3)
    assert loop.steps == ["a"]
    while loop.scheduled:
        loop.steps.clear()
        loop.iterate()
        assert len(loop.steps) <= 2  # One read's last step and the next one's first.
    assert loop.results == ["a", "b", "c"]


def test_fifo_within_quantum(loop: FakeLoop) -> None:
    """Reads that fit in one quantum run in arrival order."""
    for name in "ab":
        loop.read(name, QUANTUM_STEPS)
    loop.drain()
    assert loop.steps == ["a"] * QUANTUM_STEPS + ["b"] * QUANTUM_STEPS


def test_long_read_is_preempted(loop: FakeLoop) -> None:
    """A long read yields to others after its quantum."""
    loop.read("long", 100 * QUANTUM_STEPS)
    loop.read("short", 2)
    for _ in range(QUANTUM_STEPS + 1):
        loop.iterate()
    assert loop.results == ["short"]


def test_short_reads_share_an_iteration(loop: FakeLoop) -> None:
    """Several single-step reads complete in one iteration."""
    for number in range(1 + COMPLETED_MAX):
        loop.read(f"{number}", 1)
    assert loop.results == ["0"]
    loop.iterate()
    assert len(loop.results) == 1 + COMPLETED_MAX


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


def test_concurrency_limit(loop: FakeLoop) -> None:
    """Reads beyond the limit start only as earlier ones finish."""
    for number in range(2 * STARTED_MAX):
        loop.read(f"{number}", 2 * QUANTUM_STEPS)
    while not loop.results:
        loop.iterate()
    assert len(set(loop.steps)) == STARTED_MAX
    loop.drain()
    assert len(loop.results) == 2 * STARTED_MAX
