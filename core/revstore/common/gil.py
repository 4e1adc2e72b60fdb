"""Shares the GIL between a background thread and the thread that serves requests.

CPython's switch interval is not enough. LMDB releases the GIL for each row, which has
two effects. A thread that scans rows loses the GIL to a busy thread again and again,
for a whole interval each time. And each brief release restarts the timeout of a waiting
thread, which may then never force a switch. Sleeping avoids both.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import TypeVar

from revstore.common import native
from revstore.common.native import perf_counter, sleep

T = TypeVar("T")

CHUNK_ITEMS = 256
TURN_S = 0.001
"""How long a thread runs between pauses."""
SHORT_PAUSE_S = 0.00001
"""Long enough for a waiting thread to take the GIL."""
BACKGROUND_PAUSE_S = 0.0005


class _Turn(native.local):
    ends_at = 0.0
    pause_s = SHORT_PAUSE_S
    is_urgent: Callable[[], bool] | None = None


_turn = _Turn()


def use_long_pauses() -> None:
    """Make the calling thread's pauses long enough for others to make progress."""
    _turn.pause_s = BACKGROUND_PAUSE_S


def is_background() -> bool:
    """Return whether the calling thread has called ``use_long_pauses``."""
    return _turn.pause_s == BACKGROUND_PAUSE_S


def run_with_urgency(work: Callable[[], T], is_urgent: Callable[[], bool]) -> T:
    """Run ``work``, with short pauses while ``is_urgent()`` is True.

    If other threads are waiting for its result, a long pause only idles the CPU.
    """
    _turn.is_urgent = is_urgent
    try:
        return work()
    finally:
        _turn.is_urgent = None


def begin_turn() -> None:
    """Put off this thread's next pause by ``TURN_S``."""
    _turn.ends_at = perf_counter() + TURN_S


def pause_if_due() -> None:
    """Sleep briefly, unless this thread did so within the last ``TURN_S``."""
    if perf_counter() >= _turn.ends_at:
        is_urgent = _turn.is_urgent is not None and _turn.is_urgent()
        sleep(SHORT_PAUSE_S if is_urgent else _turn.pause_s)
        begin_turn()


def chunks(
    items: Sequence[T], start: int = 0, stop: int | None = None, size: int = CHUNK_ITEMS
) -> Iterator[Sequence[T]]:
    """Yield ``items[start:stop]`` in chunks, with pauses in between."""
    stop = len(items) if stop is None else stop
    for first in range(start, stop, size):
        if first > start:
            pause_if_due()
        yield items[first : min(first + size, stop)]


def paced(items: Sequence[T]) -> Iterator[T]:
    """Iterate over a list that may be long, with pauses."""
    if len(items) <= CHUNK_ITEMS:
        return iter(items)
    return chain.from_iterable(chunks(items))
