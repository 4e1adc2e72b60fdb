"""Decides how long the rounds of a comparison are, and when they end."""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Sequence
from math import inf

import msgspec

from revstore_bench.results import Result
from revstore_bench.rounds import CYCLE
from revstore_bench.statistics import FIRST_LOOK, next_look
from revstore_bench.verdict import rank_pairs

ROUNDS = 8
"""Planned number of rounds in a fixed time; enough to tolerate one outlier."""
ROUNDS_MIN = 3
"""Rounds that run even when the time budget is exhausted."""
PLANNED_SHARE = 0.8
"""The share of its time in which a comparison plans to reach its verdict."""
STRETCH = 1.6
"""The usual factor by which latencies and untimed work lengthen a round."""
OVERTIME = 4
"""A verdict may take this many times as long as planned."""


class Budget(msgspec.Struct, frozen=True):
    """The time for one comparison."""

    seconds: float
    limit_s: float = inf
    """The time until the run must end. Without a limit, the ageing takes extra time."""
    reserved_s: float = 0.0
    """The part of ``limit_s`` that later comparisons need."""

    def split(self, share: float) -> tuple[Budget, float]:
        """Set a share of the time aside; return the rest, and those seconds."""
        aside_s = share * self.seconds
        rest = Budget(self.seconds - aside_s, self.limit_s - aside_s, self.reserved_s)
        return rest, aside_s


class Schedule(ABC):
    """Created before the stores are loaded, and consulted before each round."""

    def __init__(self, budget: Budget, shortest_s: float, longest_s: float) -> None:
        self._budget = budget
        self._shortest_s = shortest_s
        self._longest_s = longest_s
        self._start = time.monotonic()

    def start_rounds(self) -> None:  # noqa: B027
        """Note that the stores are loaded."""

    def add_time(self, seconds: float) -> None:
        """Make up for a round that has to be repeated."""
        self._start += seconds

    @abstractmethod
    def sample_s(self, number: int, results: Sequence[Result]) -> float | None:
        """Return each subject's time in a round, or None if the comparison is over.

        ``number`` is negative during the warm-up. ``results`` are those of the subjects
        that have not failed.
        """

    @abstractmethod
    def record(self, sample_s: float, took_s: float) -> None:
        """Note each subject's planned time in the last round, and its actual time."""

    @property
    def _elapsed_s(self) -> float:
        return time.monotonic() - self._start

    def _clamp(self, seconds: float) -> float:
        return min(self._longest_s, max(self._shortest_s, seconds))


class FixedTime(Schedule):
    """Fills the budget with ``ROUNDS`` rounds, or more, whatever their results."""

    _overhead_s = 0.0

    def sample_s(self, number: int, results: Sequence[Result]) -> float | None:
        left_s = self._budget.seconds - self._elapsed_s
        rounds_left = max(1, ROUNDS - number)
        # Let the planned rounds run over budget; too few cannot show a winner.
        grace_s = self._budget.seconds / 2 if rounds_left > 1 else 0
        if number >= ROUNDS_MIN and left_s < -grace_s:
            return None
        available_s = left_s / rounds_left / len(results) - self._overhead_s
        # A short sample would flatter a store that defers work, such as a flush.
        if number >= ROUNDS and available_s < self._longest_s:
            return None
        return self._clamp(available_s)

    def record(self, sample_s: float, took_s: float) -> None:
        self._overhead_s = max(0.0, took_s - sample_s)


class UntilVerdict(Schedule):
    """Plans for a verdict at the first look, and goes on until every pair has one."""

    def __init__(self, budget: Budget, shortest_s: float, longest_s: float) -> None:
        super().__init__(budget, shortest_s, longest_s)
        self._asked_s: list[float] = []
        self._took_s: list[float] = []

    def start_rounds(self) -> None:
        if self._budget.limit_s == inf:
            self._start = time.monotonic()

    def sample_s(self, number: int, results: Sequence[Result]) -> float | None:
        if self._is_over(number, results):
            return None
        # Rounds are of several kinds, so only whole cycles show how long they take.
        if number > 0 and (number % CYCLE or number + CYCLE > FIRST_LOOK):
            return self._asked_s[-1]
        if number == 0:
            self._asked_s.clear()
            self._took_s.clear()
        stretch = sum(self._took_s) / sum(self._asked_s) if number > 0 else STRETCH
        left_s = PLANNED_SHARE * self._budget.seconds - self._elapsed_s
        return self._clamp(left_s / (FIRST_LOOK - number) / len(results) / stretch)

    def record(self, sample_s: float, took_s: float) -> None:
        self._asked_s.append(sample_s)
        self._took_s.append(took_s)

    def _is_over(self, number: int, results: Sequence[Result]) -> bool:
        if number < ROUNDS_MIN:
            return False
        budget = self._budget
        round_s = len(results) * sum(self._took_s) / len(self._took_s)
        limit_s = budget.limit_s
        if number >= FIRST_LOOK:
            limit_s = min(limit_s - budget.reserved_s, OVERTIME * budget.seconds)
        if self._elapsed_s + round_s > limit_s:
            return True
        # To stop at whichever round shows a lead would find leads in mere noise.
        if number != next_look(number):
            return False
        has_time_for_next_look = self._elapsed_s + number * round_s < budget.seconds
        is_decided = all(pair.is_decided for pair in rank_pairs(results))
        return is_decided and not has_time_for_next_look
