"""Runs production coroutines on virtual time."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

T = TypeVar("T")

Resume = Callable[[Any], None]


@dataclass
class Suspension:
    """Suspends a coroutine until the callback that ``begin`` receives is called."""

    begin: Callable[[Resume], None]

    def __await__(self) -> Generator[Suspension, Any, Any]:
        return (yield self)


def drive(
    steps: Coroutine[Any, Any, T], done: Callable[[T], None], result: object = None
) -> None:
    """Run a coroutine whose suspensions each resume at most once."""
    try:
        suspension = steps.send(result)
    except StopIteration as end:
        done(end.value)
    else:
        suspension.begin(partial(drive, steps, done))
