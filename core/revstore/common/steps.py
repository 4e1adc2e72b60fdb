"""Long operations that run in short steps, so that the thread can do other work.

An operation is a generator that does a bounded amount of work between yields.
Work that may wait for the disk is yielded as a ``Job``, for another thread.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, closing
from typing import Any, Generic, TypeVar

T = TypeVar("T")

CLEAR_ITEMS = 4096


class Job(Generic[T]):
    """Work that a step offers to another thread.

    A driver that accepts calls ``run`` there, and leaves the steps alone until it has
    returned. If the driver ignores the job, the next step does the work.
    """

    def __init__(self, work: Callable[[], T]) -> None:
        self._work: Callable[[], T] | None = work
        self._error: Exception | None = None
        self.seconds = 0.0
        """The duration of ``run``, if the driver has measured it."""

    def run(self) -> None:
        """Do the work, unless it is done. An error is kept for ``result``."""
        work = self._work
        self._work = None
        if work is not None:
            try:
                self._result = work()
            except Exception as exc:
                self._error = exc

    def result(self) -> T:
        """Return the work's result, or raise its error."""
        self.run()
        if self._error is not None:
            raise self._error
        return self._result


Steps = Generator[Any, None, T]
"""An operation with a result of type ``T``. Each ``next`` runs one step, and returns
None or a ``Job``."""


def advance(steps: Steps[None]) -> bool:
    """Run one step; return False if it was the last."""
    return next(steps, False) is not False


def off_loop(work: Callable[[], T]) -> Steps[T]:
    """Offer work to another thread, and return its result."""
    job = Job(work)
    yield job
    return job.result()


def on_this_thread(steps: Steps[T]) -> Generator[None, None, T]:
    """Run the same steps without offering their jobs."""
    with closing(steps):
        while True:
            try:
                next(steps)
            except StopIteration as stop:
                result: T = stop.value
                return result
            yield


def within(context: AbstractContextManager[object], steps: Steps[T]) -> Steps[T]:
    """Enter a context now, and exit it when the steps finish or are closed."""

    def run() -> Steps[T]:
        with context:
            yield
            return (yield from steps)

    running = run()
    next(running)
    return running


def finish(steps: Steps[T]) -> T:
    """Run all remaining steps and return the result."""
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            result: T = stop.value
            return result


def finished(result: T) -> Steps[T]:
    """Return an operation whose result is already known."""
    yield from ()
    return result


def clear(*containers: list[Any] | dict[Any, Any]) -> Steps[None]:
    """Empty containers in steps. Freeing 100,000 objects at once takes about 10 ms."""
    for items in containers:
        while items:
            if isinstance(items, list):
                del items[-CLEAR_ITEMS:]
            else:
                for _ in range(min(len(items), CLEAR_ITEMS)):
                    items.popitem()
            yield
