"""The queue of long reads, which is one task of the scheduler.

Invariants:

1. A read never waits for a client or a peer, because it may hold compaction back.
2. A read is preempted after ``TURN_S``. Typical reads finish sooner, so few responses
   are in memory at once, yet a very long read cannot starve the others.
3. At most ``STARTED_MAX`` reads are in progress, because each may hold memory and a
   backend read view. The rest are queued.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

from revstore import errors
from revstore.common import logs
from revstore.common.steps import Steps
from revstore.errors import ApiError, StorageError
from revstore.interfaces.transport_tools import INTERNAL_ERROR
from revstore.replica.scheduler import Scheduler, Task

LOG = logs.get(__name__)

TURN_S = 0.03
PATIENT_AFTER_S = 0.004
"""A lone read that has run this long lets writes finish first. For shorter or queued
reads, an idle loop would cost more than it saves."""
STARTED_MAX = 64

T = TypeVar("T")


@dataclass(slots=True)
class _Read:
    steps: Steps[Any]
    done: Callable[[Any], None]
    is_cancelled: Callable[[], bool]
    queued_at_s: float
    """The value of ``Scheduler.busy_s`` when the read arrived."""


class LongReads:
    """Runs a member's long reads, round-robin."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._task = Task(scheduler, self._step)
        self._reads: deque[_Read] = deque()
        """The reads that can run; those in progress come first."""
        self._offloaded = 0
        """The number of reads that wait for a job."""
        self._turn_ends_s: float | None = None
        """The value of ``Scheduler.busy_s`` at which the first read is preempted."""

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
        self._reads.append(_Read(steps, done, is_cancelled, self._scheduler.busy_s))
        self._task.is_patient = False
        self._task.start_now()

    def _step(self) -> bool:
        if not self._reads or self._offloaded == STARTED_MAX:
            return False
        busy_s = self._scheduler.busy_s
        if self._turn_ends_s is not None and busy_s >= self._turn_ends_s:
            self._requeue(self._end_turn())
        if self._turn_ends_s is None:
            self._turn_ends_s = busy_s + TURN_S
        read = self._reads[0]
        is_long = busy_s - read.queued_at_s > PATIENT_AFTER_S
        self._task.is_patient = is_long and len(self._reads) == 1
        self._advance(read)
        return bool(self._reads)

    def _end_turn(self) -> _Read:
        self._turn_ends_s = None
        return self._reads.popleft()

    def _requeue(self, read: _Read) -> None:
        self._reads.insert(STARTED_MAX - 1 - self._offloaded, read)

    def _on_job_done(self, read: _Read) -> None:
        self._offloaded -= 1
        self._requeue(read)
        self._task.start_now()

    def _advance(self, read: _Read) -> None:
        outcome: Any
        try:
            if read.is_cancelled():
                self._end_turn()
                read.steps.close()
                return
            job = next(read.steps)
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
            if job is not None:
                self._offloaded += 1
                self._scheduler.offload(
                    job, partial(self._on_job_done, self._end_turn())
                )
            return
        self._end_turn()
        read.done(outcome)
