"""The queue of long reads, which is one task of the scheduler.

The cost of a read is unknown in advance, so this is a multilevel feedback queue: a read
starts with a short turn, and moves to the next level if that is not enough.

Invariants:

1. A read never waits for a client or a peer, because it may hold compaction back.
2. The levels share the time equally. A short read therefore waits only for the short
   turns of others, and short reads cannot starve long ones.
3. The last level is round-robin, with turns of ``TURN_S``. Typical reads finish sooner,
   so few responses are in memory at once, yet a very long read cannot starve the others.
4. A read in progress may hold memory and a backend read view. The more turns it has had,
   the fewer such reads there may be: ``SHORT_TURNS``, and then ``STARTED_MAX``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

import msgspec

from revstore import errors
from revstore.common import logs
from revstore.common.steps import Job, Steps
from revstore.errors import ApiError, StorageError
from revstore.interfaces.transport_tools import INTERNAL_ERROR
from revstore_member.replica.scheduler import SLICE_S, Scheduler, Task

LOG = logs.get(__name__)

SHORT_TURNS = ((0.0005, 512), (0.004, 128))
"""Each early level's turn in seconds, and how many unfinished reads may have had it."""
TURN_S = 0.03
STARTED_MAX = 64
"""The number of reads that take turns in the last level. The rest are queued."""

T = TypeVar("T")


class _Read(msgspec.Struct):
    steps: Steps[Any]
    done: Callable[[Any], None]
    is_cancelled: Callable[[], bool]
    job: Job[Any] | None = None
    """The job that must run before the next step."""
    used_s: float = 0.0
    """The time used in the current turn."""


class _Level(msgspec.Struct, eq=False):
    turn_s: float
    passed_max: int = 0
    """For an early level, the limit on the reads in later ones."""
    reads: deque[_Read] = msgspec.field(default_factory=deque)
    """The first read has the turn."""
    served_s: float = 0.0
    """The level's virtual time, as in fair queuing: the lowest runs next."""


class LongReads:
    """Runs long reads, or other work in steps, so that short ones do not wait."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._now = scheduler.loop.clock.now
        self._task = Task(scheduler, self._step)
        self._first, self._second = (_Level(*limits) for limits in SHORT_TURNS)
        self._last = _Level(TURN_S)
        self._served_s = 0.0
        """The virtual time of the level that ran last."""
        self._offloaded = 0
        """The number of reads that wait for a job. They count as in the last level."""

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
        self._first.reads.append(_Read(steps, done, is_cancelled))
        self._task.is_patient = False
        self._task.start_now()

    def _step(self) -> bool:
        level = self._choose_level()
        if level is None:
            return False
        self._advance(level)
        has_short_reads = bool(self._first.reads or self._second.reads)
        # A lone long read lets writes finish first. For shorter or queued reads, an
        # idle loop would cost more than it saves.
        self._task.is_patient = not has_short_reads and len(self._last.reads) == 1
        return has_short_reads or bool(self._last.reads)

    def _choose_level(self) -> _Level | None:
        """Return the least served level that can run; on a tie, the earliest."""
        chosen = None
        if self._last.reads and self._offloaded < STARTED_MAX:
            chosen = self._last
        later_reads = self._offloaded + len(self._last.reads)
        for level in (self._second, self._first):
            can_run = level.reads and later_reads < level.passed_max
            if can_run and (chosen is None or level.served_s <= chosen.served_s):
                chosen = level
            later_reads += len(level.reads)
        return chosen

    def _advance(self, level: _Level) -> None:
        """Run one step of the level's first read."""
        read = level.reads[0]
        outcome: Any
        started_at = self._now()
        try:
            if read.is_cancelled():
                level.reads.popleft()
                read.steps.close()
                return
            read.job = read.job or next(read.steps)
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
            read.used_s += self._charge(level, started_at)
            if read.job is not None or read.used_s >= level.turn_s:
                self._end_turn(level)
            return
        self._charge(level, started_at)
        level.reads.popleft()
        read.done(outcome)

    def _charge(self, level: _Level, started_at: float) -> float:
        """Add a step's duration to the level's time, and return it."""
        # A virtual clock stands still during a step, but the turn must end.
        duration_s = (self._now() - started_at) or SLICE_S
        # A level must not save up time while it has nothing to run.
        if level.served_s > self._served_s:
            self._served_s = level.served_s
        level.served_s = self._served_s + duration_s
        return duration_s

    def _end_turn(self, level: _Level) -> None:
        read = level.reads.popleft()
        read.used_s = 0.0
        if level is self._first and read.job is None:
            self._second.reads.append(read)
        elif level is not self._last:
            # A job may wait for the disk, so only the last level starts them.
            self._last.reads.append(read)
        elif read.job is not None:
            self._offloaded += 1
            self._scheduler.offload(read.job, partial(self._on_job_done, read))
        else:
            self._requeue(read)

    def _requeue(self, read: _Read) -> None:
        self._last.reads.insert(STARTED_MAX - 1 - self._offloaded, read)

    def _on_job_done(self, read: _Read) -> None:
        read.job = None
        self._offloaded -= 1
        self._requeue(read)
        self._task.start_now()
