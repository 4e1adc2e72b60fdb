"""Long reads of several clients share the loop."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

import pytest

from revstore import errors
from revstore.common.steps import Steps
from revstore.errors import StorageError
from revstore.interfaces.transport_tools import INTERNAL_ERROR
from revstore.replica.read_scheduler import (
    COMPLETED_MAX,
    QUANTUM_STEPS,
    STARTED_MAX,
    ReadScheduler,
)


class Loop:
    """In each iteration, runs what was scheduled before it."""

    def __init__(self) -> None:
        self.scheduled: deque[Callable[[], None]] = deque()

    def schedule(self, work: Callable[[], None], delay_s: float = 0.0) -> None:
        self.scheduled.append(work)

    def iterate(self) -> None:
        for _ in range(len(self.scheduled)):
            self.scheduled.popleft()()


class Client:
    """Starts reads that record their steps in a shared log."""

    def __init__(
        self, read_scheduler: ReadScheduler, name: str, log: list[str]
    ) -> None:
        self.read_scheduler, self.name, self.log = read_scheduler, name, log
        self.outcome: Any = None
        self.canceled = False

    def read(self, steps: int) -> None:
        self.read_scheduler.run(self.steps_of(steps), self.done, lambda: self.canceled)

    def steps_of(self, steps: int) -> Steps[str]:
        try:
            for _ in range(steps - 1):
                self.log.append(self.name)
                yield
            self.log.append(self.name)
            return self.name.upper()
        finally:
            self.log.append(f"{self.name} ends")

    def done(self, outcome: Any) -> None:
        self.outcome = outcome


@pytest.fixture
def loop() -> Loop:
    return Loop()


@pytest.fixture
def read_scheduler(loop: Loop) -> ReadScheduler:
    return ReadScheduler(loop)


def test_an_iteration_runs_one_incomplete_step(
    loop: Loop, read_scheduler: ReadScheduler
) -> None:
    """In each iteration, only one step does not complete its read. The first step runs
    immediately."""
    log: list[str] = []
    clients = [Client(read_scheduler, name, log) for name in "abc"]
    for client in clients:
        client.read(3)
    assert log == ["a"]
    before = 1
    while loop.scheduled:
        loop.iterate()
        steps = [entry for entry in log[before:] if " " not in entry]
        assert (
            len(steps) <= 2
        )  # The last step of a read, and the first one of the next.
        before = len(log)
    assert [client.outcome for client in clients] == ["A", "B", "C"]


def test_normal_reads_run_one_after_the_other(
    loop: Loop, read_scheduler: ReadScheduler
) -> None:
    """Reads within the quantum are completed in order of arrival."""
    log: list[str] = []
    for name in "ab":
        Client(read_scheduler, name, log).read(QUANTUM_STEPS)
    while loop.scheduled:
        loop.iterate()
    steps = [entry for entry in log if " " not in entry]
    assert steps == ["a"] * QUANTUM_STEPS + ["b"] * QUANTUM_STEPS


def test_a_very_long_read_does_not_block_others(
    loop: Loop, read_scheduler: ReadScheduler
) -> None:
    """After its quantum, a long read lets other reads run."""
    log: list[str] = []
    Client(read_scheduler, "long", log).read(100 * QUANTUM_STEPS)
    short = Client(read_scheduler, "short", log)
    short.read(2)
    for _ in range(QUANTUM_STEPS + 1):
        loop.iterate()
    assert short.outcome == "SHORT"


def test_short_reads_share_an_iteration(
    loop: Loop, read_scheduler: ReadScheduler
) -> None:
    """Several reads with a single step are completed in the same iteration."""
    clients = [
        Client(read_scheduler, f"{number}", []) for number in range(1 + COMPLETED_MAX)
    ]
    for client in clients:
        client.read(1)
    assert clients[0].outcome == "0"
    assert clients[1].outcome is None
    loop.iterate()
    assert all(client.outcome is not None for client in clients)


def test_a_canceled_read_is_closed(loop: Loop, read_scheduler: ReadScheduler) -> None:
    """The steps of a canceled read are closed, so that it can clean up."""
    log: list[str] = []
    client = Client(read_scheduler, "a", log)
    client.read(10)
    client.canceled = True
    loop.iterate()
    assert log == ["a", "a ends"]
    assert client.outcome is None


@pytest.mark.parametrize(
    ("raised", "error"),
    [
        (errors.COMPACTED, errors.COMPACTED),
        (StorageError("gone"), errors.storage_failure(StorageError("gone"))),
        (ZeroDivisionError(), INTERNAL_ERROR),
    ],
)
def test_an_exception_fails_only_its_read(
    loop: Loop, read_scheduler: ReadScheduler, raised: Exception, error: Exception
) -> None:
    """An exception in a step is returned as an error, and does not affect other
    reads."""

    def fails() -> Steps[str]:
        yield
        raise raised

    results: list[object] = []
    read_scheduler.run(fails(), results.append, lambda: False)
    other = Client(read_scheduler, "b", [])
    other.read(2)
    while loop.scheduled:
        loop.iterate()
    assert results == [error]
    assert other.outcome == "B"


def test_a_limited_number_of_reads_is_in_progress(loop: Loop) -> None:
    """Further reads start only when earlier ones have ended."""
    scheduler = ReadScheduler(loop)
    log: list[str] = []
    clients = [Client(scheduler, f"{n}", log) for n in range(2 * STARTED_MAX)]
    for client in clients:
        client.read(2 * QUANTUM_STEPS)
    while loop.scheduled:
        loop.iterate()
    assert len(set(log[: log.index("0 ends")])) == STARTED_MAX
    assert all(client.outcome for client in clients)
