"""Job results, passed from the store's thread to a caller.

Invariants:

1. The store's thread calls ``resolve`` and ``notify``; the caller only waits. An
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

LIVENESS_CHECK_S = 1.0
"""Interval at which a waiting caller checks that the store's thread is alive."""


class Producer(Protocol):
    """The store's thread, as seen by an answer."""

    ready: list[Promise]
    """Answers that have an outcome but were not delivered yet."""

    def check_running(self) -> None:
        """Raises: RevstoreError: the thread has ended, so no outcome will come."""
        ...


class Promise(ABC):
    """The outcome of one job."""

    __slots__ = ("outcome", "producer")

    def __init__(self, producer: Producer) -> None:
        self.producer = producer
        self.outcome: Any = PENDING

    def resolve(self, outcome: Any) -> None:
        """Set the outcome; only the first call has an effect."""
        if self.outcome is PENDING:
            self.outcome = outcome
            self.producer.ready.append(self)

    def finish(self, outcome: Any) -> None:
        """Set the outcome and deliver it, after the store's thread has ended."""
        self.outcome = outcome
        self.notify()

    def value(self) -> Any:
        """Return the outcome's value. Raises: the exception, if the outcome is one."""
        outcome = self.outcome
        if isinstance(outcome, BaseException):
            # ApiErrors are shared constants, so raise a copy.
            raise outcome.fresh() if isinstance(outcome, ApiError) else outcome
        return outcome

    @abstractmethod
    def notify(self) -> None:
        """Wake the caller; called once, after ``resolve``."""

    @classmethod
    def notify_all(cls, promises: Sequence[Promise]) -> None:
        """Call ``notify`` for several answers of this class."""
        for promise in promises:
            promise.notify()


class ThreadPromise(Promise):
    """An outcome that a thread waits for."""

    __slots__ = ("_done",)

    def __init__(self, producer: Producer) -> None:
        super().__init__(producer)
        self._done = allocate_lock()
        self._done.acquire()

    def notify(self) -> None:
        self._done.release()

    def wait(self) -> Any:
        """Wait for the outcome and return its value, or raise its exception."""
        self.wait_done(None)
        return self.value()

    def wait_done(self, timeout_s: float | None) -> bool:
        """Wait at most ``timeout_s``; afterwards use ``value``, not ``wait``."""
        if timeout_s is not None:
            return self._done.acquire(True, timeout_s)
        while not self._done.acquire(True, LIVENESS_CHECK_S):
            self.producer.check_running()
        return True
