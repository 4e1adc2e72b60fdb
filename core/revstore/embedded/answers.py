"""Job results, passed from the store's thread to a caller.

Invariants:

1. The store's thread calls ``reply`` and ``arrive``; the caller only waits. An
   exception in the caller, at any point, only means that it does not take the result.
2. An outcome is a value, or an exception to raise in the caller.
"""

from __future__ import annotations

from _thread import allocate_lock
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any, Protocol

from revstore.errors import ApiError

PENDING: Any = object()
"""Placeholder until there is an outcome."""

LOOK_S = 1.0
"""Interval at which a waiting caller checks that the store's thread is alive."""


class Provider(Protocol):
    """The store's thread, as seen by an answer."""

    ready: list[Answer]
    """Answers that have an outcome but were not delivered yet."""

    def check_running(self) -> None:
        """Raises: RevstoreError: the thread has ended, so no outcome will come."""
        ...


class Answer(ABC):
    """The outcome of one job."""

    __slots__ = ("outcome", "provider")

    def __init__(self, provider: Provider) -> None:
        self.provider = provider
        self.outcome: Any = PENDING

    def reply(self, outcome: Any) -> None:
        """Set the outcome; only the first call has an effect."""
        if self.outcome is PENDING:
            self.outcome = outcome
            self.provider.ready.append(self)

    def finish(self, outcome: Any) -> None:
        """Set the outcome and deliver it, after the store's thread has ended."""
        self.outcome = outcome
        self.arrive()

    def value(self) -> Any:
        """Return the outcome's value. Raises: the exception, if the outcome is one."""
        outcome = self.outcome
        if isinstance(outcome, BaseException):
            # ApiErrors are shared constants, so raise a copy.
            raise outcome.fresh() if isinstance(outcome, ApiError) else outcome
        return outcome

    @abstractmethod
    def arrive(self) -> None:
        """Wake the caller; called once, after ``reply``."""

    @classmethod
    def arrive_together(cls, answers: Sequence[Answer]) -> None:
        """Call ``arrive`` for several answers of this class."""
        for answer in answers:
            answer.arrive()


class ThreadAnswer(Answer):
    """An outcome that a thread waits for."""

    __slots__ = ("_arrived",)

    def __init__(self, provider: Provider) -> None:
        super().__init__(provider)
        self._arrived = allocate_lock()
        self._arrived.acquire()

    def arrive(self) -> None:
        self._arrived.release()

    def wait(self) -> Any:
        """Wait for the outcome and return its value, or raise its exception."""
        self.arrives_in(None)
        return self.value()

    def arrives_in(self, timeout_s: float | None) -> bool:
        """Wait at most ``timeout_s``; afterwards use ``value``, not ``wait``."""
        if timeout_s is not None:
            return self._arrived.acquire(True, timeout_s)
        while not self._arrived.acquire(True, LOOK_S):
            self.provider.check_running()
        return True
