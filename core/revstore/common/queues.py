"""A timed wait on a ``SimpleQueue`` that always ends."""

from __future__ import annotations

from queue import Empty, SimpleQueue
from typing import TypeVar

T = TypeVar("T")


def get_within(queue: SimpleQueue[T], timeout_s: float) -> T:
    """Return the next item. Only one thread may get items. Raises: Empty.

    Before CPython 3.13, a timed ``get`` after a successful one first retakes the queue's
    lock, and waits forever if the timeout has passed by then. An untimed ``get`` retakes
    the lock harmlessly.
    """
    try:
        return queue.get(False)
    except Empty:
        pass
    return queue.get(True, timeout_s)
