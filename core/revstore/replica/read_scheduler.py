"""Fair scheduling for long reads.

Invariants:

1. A loop iteration runs up to ``COMPLETED_MAX`` steps, and stops at the first that does
   not complete its read. Other requests and heartbeats thus wait a few steps at most.
2. A read is preempted after ``QUANTUM_STEPS`` steps. Typical reads finish sooner, so
   few responses are in memory at once, yet a very long read cannot starve the others.
3. At most ``STARTED_MAX`` reads are in progress, because each may hold memory and a
   backend read view. The rest are queued.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar

from revstore import errors
from revstore.common import logs
from revstore.common.steps import Steps
from revstore.errors import ApiError, StorageError
from revstore.interfaces.ports import Clock
from revstore.interfaces.transport_tools import INTERNAL_ERROR

LOG = logs.get(__name__)

QUANTUM_STEPS = 32
COMPLETED_MAX = 4
STARTED_MAX = 64
SLOW_STEP_S = 0.005
PAUSE_S = 0.001
"""Pause after a slow step. A put needs several loop iterations, and would otherwise
wait for another slow step in each of them."""

T = TypeVar("T")


class Loop(Protocol):
    """An event loop."""

    @property
    def clock(self) -> Clock:
        """Monotonic time."""

    def schedule(self, work: Callable[[], None], delay_s: float = 0.0) -> None:
        """Run a function in the next iteration."""


@dataclass(slots=True)
class _Read:
    steps: Steps[Any]
    done: Callable[[Any], None]
    is_cancelled: Callable[[], bool]
    steps_left: int = QUANTUM_STEPS


class ReadScheduler:
    """Runs a member's long reads, round-robin."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._reads: deque[_Read] = deque()
        self._ran_this_iteration = self._was_slow = False

    def run(
        self,
        steps: Steps[T],
        done: Callable[[T | ApiError], None],
        is_cancelled: Callable[[], bool],
    ) -> None:
        """Run a read; the first step runs immediately if possible.

        ``done`` receives the result or the error. It is not called if ``is_cancelled``
        returns True before the read is complete.
        """
        self._reads.append(_Read(steps, done, is_cancelled))
        if not self._ran_this_iteration:
            self._run_steps()

    def _run_steps(self) -> None:
        self._ran_this_iteration = True
        self._loop.schedule(self._next_iteration)
        started_at = self._loop.clock.now()
        for _ in range(COMPLETED_MAX):
            if not self._reads or not self._step(self._reads[0]):
                break
        self._was_slow = self._loop.clock.now() - started_at > SLOW_STEP_S

    def _next_iteration(self) -> None:
        if self._was_slow:
            self._was_slow = False
            self._loop.schedule(self._next_iteration, PAUSE_S)
            return
        self._ran_this_iteration = False
        if self._reads:
            self._run_steps()

    def _step(self, read: _Read) -> bool:
        """Advance the read at the head of the queue; return whether it finished."""
        outcome: Any
        try:
            if read.is_cancelled():
                self._reads.popleft()
                read.steps.close()
                return True
            next(read.steps)
        except StopIteration as end:
            outcome = end.value
        except ApiError as exc:
            outcome = exc
        except StorageError as exc:
            outcome = errors.storage_failure(exc)
        except Exception as exc:
            LOG.error("read failed", exc_info=exc)
            outcome = INTERNAL_ERROR
        else:
            read.steps_left -= 1
            if not read.steps_left:
                read.steps_left = QUANTUM_STEPS
                self._reads.insert(STARTED_MAX - 1, self._reads.popleft())
            return False
        self._reads.popleft()
        read.done(outcome)
        return True
