"""Reconnect back-off (P-06)."""

from __future__ import annotations

from random import Random


class Backoff:
    """Exponential back-off from ``min_s`` to ``max_s``, with jitter.

    Each delay is 50-100% of the current step, so members that disconnect together do
    not all reconnect together.
    """

    __slots__ = ("_max_s", "_min_s", "_random", "_step_s")

    def __init__(self, min_s: float, max_s: float, random: Random) -> None:
        self._min_s = min_s
        self._max_s = max_s
        self._random = random
        self._step_s = min_s

    def next_delay_s(self) -> float:
        """Return the delay before the next attempt."""
        step = self._step_s
        self._step_s = min(step * 2, self._max_s)
        return step * (0.5 + self._random.random() / 2)

    def jump_to_max(self) -> None:
        """Skip ahead to the maximum delay. Used when a peer rejects us."""
        self._step_s = self._max_s

    def reset(self) -> None:
        """Reset to the minimum delay after a successful connection."""
        self._step_s = self._min_s
