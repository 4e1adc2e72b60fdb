"""Runs the gateway's large conversions in steps, as one task of the scheduler.

Unlike a read, a conversion has a known size, so it can queue with others like it.

Invariants:

1. A conversion waits only for those in its own queue. The queues take turns, one step
   each.
2. A queue runs one conversion at a time, so few half-converted messages are in memory.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Any, TypeVar

from revstore.common import logs
from revstore.common.steps import Steps
from revstore.errors import ApiError
from revstore.interfaces.transport_tools import INTERNAL_ERROR
from revstore_member.replica.scheduler import Scheduler, Task

LOG = logs.get(__name__)

T = TypeVar("T")


def size_class(kind: str, size: int) -> Hashable:
    """Return the queue for messages of one kind whose sizes differ less than twofold."""
    return kind, size.bit_length()


@dataclass(slots=True)
class _Conversion:
    steps: Steps[Any]
    done: Callable[[Any], None]
    is_cancelled: Callable[[], bool]


class Conversions:
    """The conversions of one listener."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._task = Task(scheduler, self._step)
        self._queues: OrderedDict[Hashable, deque[_Conversion]] = OrderedDict()
        """The queues that have work, in the order of their turns."""

    def run(
        self,
        queue: Hashable,
        steps: Steps[T],
        done: Callable[[T | ApiError], None],
        is_cancelled: Callable[[], bool],
    ) -> None:
        """Add a conversion to a queue. It starts in a later loop iteration.

        ``done`` receives the result or the error. It is not called if ``is_cancelled``
        returns True before the conversion is complete.
        """
        waiting = self._queues.setdefault(queue, deque())
        waiting.append(_Conversion(steps, done, is_cancelled))
        self._task.start()

    def _step(self) -> bool:
        if self._queues:
            queue = next(iter(self._queues))
            self._queues.move_to_end(queue)
            self._advance(queue)
        return bool(self._queues)

    def _advance(self, queue: Hashable) -> None:
        conversion = self._queues[queue][0]
        if conversion.is_cancelled():
            self._remove_first(queue)
            return
        try:
            next(conversion.steps)
        except StopIteration as end:
            outcome = end.value
        except Exception:
            LOG.exception("JSON conversion failed")
            outcome = INTERNAL_ERROR
        else:
            return
        self._remove_first(queue)
        conversion.done(outcome)

    def _remove_first(self, queue: Hashable) -> None:
        self._queues[queue].popleft()
        if not self._queues[queue]:
            del self._queues[queue]
