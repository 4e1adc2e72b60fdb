"""Long operations that run in short steps, so that the thread can do other work.

An operation is a generator that does a bounded amount of work between yields.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import AbstractContextManager
from typing import Any, TypeVar

T = TypeVar("T")

CLEAR_ITEMS = 4096

Steps = Generator[None, None, T]
"""An operation with a result of type ``T``. Each ``next`` runs one step."""


def advance(steps: Steps[None]) -> bool:
    """Run one step; return False if it was the last."""
    return next(steps, False) is None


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
