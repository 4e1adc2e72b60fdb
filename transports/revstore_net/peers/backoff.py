"""Back-off between attempts to connect to a member (P-06)."""

from __future__ import annotations

from random import Random


class Backoff:
    """Exponential back-off from ``least_s`` to ``most_s``, with jitter.

    A pause is between half of the current step and the full step. So members that lost
    their connection at the same time do not reconnect at the same time.
    """

    __slots__ = ("_least_s", "_most_s", "_random", "_step_s")

    def __init__(self, least_s: float, most_s: float, random: Random) -> None:
        self._least_s = least_s
        self._most_s = most_s
        self._random = random
        self._step_s = least_s

    def next_s(self) -> float:
        """Return the delay before the next attempt."""
        step = self._step_s
        self._step_s = min(step * 2, self._most_s)
        return step * (0.5 + self._random.random() / 2)

    def longest(self) -> None:
        """Jump to the maximum delay, because the peer rejected us."""
        self._step_s = self._most_s

    def reset(self) -> None:
        """Reset to the minimum delay after a successful connection."""
        self._step_s = self._least_s
