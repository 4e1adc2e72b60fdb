"""Promises carry job results from the store's thread to a caller.

Invariants:

1. The store's thread calls ``resolve`` and ``notify``; the caller only waits. If the
   caller is interrupted at any point, the result is simply never collected.
2. An outcome is a value, or an exception to raise in the caller.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Protocol

from revstore.common.native import is_green, make_waiter
from revstore.errors import ApiError

PENDING: Any = object()

LONG_WAIT_S = 0.2
"""How often a waiting caller calls ``Producer.on_long_wait``."""


class Producer(Protocol):
    """The part of the shell that a promise depends on."""

    ready: list[Promise]
    """Resolved promises whose callers have not been notified yet."""

    def on_long_wait(self, promise: Promise) -> None:
        """Release whatever the calling thread holds that the store may wait for.

        If the store's thread has exited, finish the promise instead.
        """
        ...


class Promise(ABC):
    """The eventual outcome of a job."""

    __slots__ = ("awaits_close", "outcome", "producer")

    blocks_thread = False

    def __init__(self, producer: Producer) -> None:
        self.producer = producer
        self.outcome: Any = PENDING
        self.awaits_close = False

    def resolve(self, outcome: Any) -> None:
        """Set the outcome; only the first call has an effect."""
        if self.outcome is PENDING:
            self.outcome = outcome
            self.producer.ready.append(self)

    def finish(self, outcome: Any) -> None:
        """Resolve and notify after the store's thread exits; safe to repeat."""
        if self.outcome is PENDING:
            self.outcome = outcome
        with suppress(RuntimeError):  # The caller has been notified already.
            self.notify()

    def value(self) -> Any:
        """Return the outcome, or raise it if it is an exception."""
        outcome = self.outcome
        if isinstance(outcome, BaseException):
            # ApiErrors are shared constants, so raise a copy.
            raise outcome.fresh() if isinstance(outcome, ApiError) else outcome
        return outcome

    @abstractmethod
    def notify(self) -> None:
        """Wake the caller, once the outcome is set."""

    @classmethod
    def notify_all(cls, promises: Sequence[Promise]) -> None:
        """Call ``notify`` on a batch of promises of this class."""
        for promise in promises:
            promise.notify()


class ThreadPromise(Promise):
    """A promise that a thread blocks on."""

    __slots__ = ("_done",)

    blocks_thread = True

    def __init__(self, producer: Producer) -> None:
        super().__init__(producer)
        self._done = make_waiter()

    def notify(self) -> None:
        self._done.release()

    @staticmethod
    def give_turn() -> None:
        """Let this thread's other greenlets run, as a wait would."""
        if is_green():
            from revstore.common.greenlets import give_turn

            give_turn()

    def wait(self) -> Any:
        """Wait for the outcome and return its value, or raise its exception."""
        self.wait_done(None)
        return self.value()

    def wait_done(self, timeout_s: float | None) -> bool:
        """Return False on timeout. On success, call ``value`` rather than ``wait``."""
        if timeout_s is not None:
            return self._done.acquire(True, timeout_s)
        while not self._done.acquire(True, LONG_WAIT_S):
            self.producer.on_long_wait(self)
        return True
