"""State shared by everything in a run: time, randomness, statistics, the transcript."""

from __future__ import annotations

import heapq
import itertools
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from traceback import format_exception
from typing import Any, NoReturn, TypeVarTuple

from revstore_sim.profile import Profile

Ts = TypeVarTuple("Ts")

START_PREFIX = "starts:"
"""Only transcript lines with this prefix show raw member IDs."""
STALE_CODE_ERRORS = (AttributeError, NameError, TypeError)
"""Exceptions that no injected fault explains, such as those after a missed rename."""


class Violation(AssertionError):  # noqa: N818 - a result, not a simulator error
    """An invariant violation found by a checker."""

    def __init__(self, checker: str, message: str) -> None:
        super().__init__(f"{checker}: {message}")
        self.checker = checker
        self.message = message


class Loop:
    """An event loop on virtual time. Simultaneous events run in FIFO order."""

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, Callable[..., None], Any]] = []
        self._sequence = itertools.count()
        self.now = 0.0
        self.steps = 0

    def after(self, delay_s: float, action: Callable[[*Ts], None], *args: *Ts) -> None:
        event = self.now + delay_s, next(self._sequence), action, args
        heapq.heappush(self._heap, event)

    def run(self, until_s: float, done: Callable[[], bool] = lambda: False) -> None:
        while self._heap and self._heap[0][0] <= until_s:
            self.now, _, action, args = heapq.heappop(self._heap)
            self.steps += 1
            action(*args)
            if done():
                return
        self.now = max(self.now, until_s)


@dataclass
class World:
    seed: int
    profile: Profile
    write_line: Callable[[str], None] | None = None
    """Called with each transcript line; None disables tracing."""
    loop: Loop = field(default_factory=Loop)
    counters: Counter[str] = field(default_factory=Counter)
    violation: Violation | None = None
    """The first violation. It ends the run even if the exception is swallowed."""
    faults_enabled: bool = True
    active_member: str = ""
    names: dict[int, str] = field(default_factory=dict)
    """Member names by ID, for the transcript."""

    @property
    def tracing(self) -> bool:
        return self.write_line is not None

    def random(self, purpose: str) -> Random:
        return Random(f"{self.seed}/{purpose}")

    def trace(self, source: str, text: str) -> None:
        """Write a transcript line; check ``tracing`` first if it is costly to build."""
        if self.write_line is None:
            return
        if not text.startswith(START_PREFIX):
            for member, name in self.names.items():
                text = text.replace(f"{member:x}", name).replace(f"{member}", name)
        self.write_line(f"{self.loop.now:10.4f}  {source:<6} {text}")

    def fail(self, checker: str, message: str) -> NoReturn:
        """Record and raise a violation."""
        violation = Violation(checker, message)
        if self.violation is None:
            self.violation = violation
            self.trace("CHECK", f"VIOLATION {violation}")
        raise violation

    def report_exception(self, error: BaseException) -> None:
        """Record an exception as the violation, unless there already is one."""
        if self.violation is None:
            for line in "".join(format_exception(error)).splitlines():
                self.trace("sim", line)
            with suppress(Violation):
                self.fail("no unexpected exception", f"{type(error).__name__}: {error}")

    def run_for(self, time_s: float, until: Callable[[], bool] = lambda: False) -> None:
        """Advance the simulation, raising the first violation."""
        end_s = self.loop.now + time_s
        self.loop.run(end_s, lambda: self.violation is not None or until())
        if self.violation is not None:
            raise self.violation
