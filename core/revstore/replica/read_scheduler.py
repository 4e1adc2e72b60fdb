"""Fair scheduling of long reads on one loop.

Invariants:

1. An iteration of the loop runs one step that does not complete its read, or up to
   ``COMPLETED_MAX`` steps that do. So other requests and heartbeats wait for a few
   steps at most.
2. Reads take turns after ``QUANTUM_STEPS`` steps. Responses of normal size are complete
   by then, so few are in memory at a time, and a very long read does not block others.
3. At most ``STARTED_MAX`` reads take turns, because each may hold memory and a read
   view of the backend. The others wait until one of them ends.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Protocol, TypeVar

from revstore import errors
from revstore.common import logs
from revstore.common.steps import Steps
from revstore.errors import ApiError, StorageError
from revstore.interfaces.transport_tools import INTERNAL_ERROR

LOG = logs.get(__name__)

QUANTUM_STEPS = 32
COMPLETED_MAX = 4
STARTED_MAX = 64

T = TypeVar("T")


class Loop(Protocol):
    """An event loop."""

    def schedule(self, work: Callable[[], None], delay_s: float = 0.0) -> None:
        """Run a function in the next iteration."""
        ...


class _Read:
    """A read, and the callback for its result."""

    __slots__ = ("done", "is_cancelled", "steps", "steps_left")

    def __init__(
        self,
        steps: Steps[Any],
        done: Callable[[Any], None],
        is_cancelled: Callable[[], bool],
    ) -> None:
        self.steps = steps
        self.done = done
        self.is_cancelled = is_cancelled
        self.steps_left = QUANTUM_STEPS
        """Number of steps until the next read has its turn."""


class ReadScheduler:
    """Runs the long reads of one member."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._reads: deque[_Read] = deque()
        self._ran_steps = False
        """True if steps were run in this iteration of the loop."""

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
        if not self._ran_steps:
            self._run_steps()

    def _run_steps(self) -> None:
        self._ran_steps = True
        self._loop.schedule(self._next_iteration)
        for _ in range(COMPLETED_MAX):
            if not self._reads or not self._step(self._reads[0]):
                break

    def _next_iteration(self) -> None:
        self._ran_steps = False
        if self._reads:
            self._run_steps()

    def _step(self, read: _Read) -> bool:
        """Run one step of the first read; return True if the read has ended."""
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
            LOG.error("a read failed", exc_info=exc)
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
