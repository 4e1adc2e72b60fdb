"""State shared by everything in a run: time, randomness, statistics, the transcript."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from random import Random

from revstore_sim.loop import Loop
from revstore_sim.profile import Profile

STARTS = "starts:"
"""Prefix of the only transcript lines that contain member IDs."""


class Violation(AssertionError):  # noqa: N818 - a result, not a simulator error
    """An invariant violation found by a checker."""

    def __init__(self, checker: str, text: str) -> None:
        super().__init__(f"{checker}: {text}")
        self.checker = checker
        self.text = text


class World:
    """The environment of one run."""

    def __init__(
        self,
        seed: int,
        profile: Profile,
        write_line: Callable[[str], None] | None = None,
    ) -> None:
        """``write_line`` is called with each transcript line; None disables it."""
        self.seed = seed
        self.profile = profile
        self.loop = Loop()
        self.counters: Counter[str] = Counter()
        self.violation: Violation | None = None
        """The first violation; it ends the run, even if other code catches the
        exception.
        """
        self.faults_on = True
        self.active_member = ""
        """The member that is currently active."""
        self.names: dict[int, str] = {}
        """Member names by ID, for the transcript."""
        self.tracing = write_line is not None
        self._write_line = write_line

    def random(self, purpose: str) -> Random:
        return Random(f"{self.seed}/{purpose}")

    def trace(self, source: str, text: str) -> None:
        """Write a line to the transcript; check ``tracing`` before building long
        messages."""
        if self._write_line is not None:
            self._write_line(f"{self.loop.now:10.4f}  {source:<6} {self._named(text)}")

    def _named(self, text: str) -> str:
        """Replace member IDs with names."""
        if not text.startswith(STARTS):
            for member, name in self.names.items():
                text = text.replace(f"{member:x}", name).replace(f"{member}", name)
        return text

    def violated(self, checker: str, text: str) -> Violation:
        """Record a violation and return it, for the caller to raise."""
        violation = Violation(checker, text)
        if self.violation is None:
            self.violation = violation
            self.trace("CHECK", f"VIOLATION {violation}")
        return violation

    def is_violated(self) -> bool:
        return self.violation is not None

    def every(
        self, random: Random, period_s: float, action: Callable[[], None]
    ) -> None:
        """Call a function at random times until the fault phase ends."""
        if period_s <= 0:
            return

        def run() -> None:
            if self.faults_on:
                action()
                self.loop.after(random.expovariate(1 / period_s), run)

        self.loop.after(random.expovariate(1 / period_s), run)
