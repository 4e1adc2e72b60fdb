"""Tracks the threads or tasks that share one lock object.

Each has its own lease and key, so the store alone decides their order. Changes here are
single list operations: a mutex would not survive a fork or a signal handler.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Mapping
from dataclasses import dataclass, field
from types import FrameType
from typing import Any, Generic, TypeVar
from weakref import WeakSet

from revstore.common.fork import guard_forks
from revstore.errors import UsageError
from revstore.library.txn import Compare

L = TypeVar("L")

_dedicated_threads: WeakSet[threading.Thread] = WeakSet()
"""Remembered, because a program may drop an executor whose thread still works."""


def calling_task() -> object:
    """Return the running task; outside of one, the thread."""
    try:
        return asyncio.current_task() or calling_thread()
    except RuntimeError:
        return calling_thread()


def calling_thread() -> object:
    """Return the running greenlet or thread, or the call that a thread pool runs."""
    greenlet = sys.modules.get("greenlet")
    if greenlet is not None and greenlet.getcurrent().parent is not None:
        return greenlet.getcurrent()
    return _pool_call() or threading.current_thread()


def _pool_call() -> object | None:
    """A pool runs a call on any thread, so the thread says nothing about the caller.

    No pool publishes its current call, so this reads it from the worker's frame.
    """
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        function = frame.f_globals.get("__name__"), frame.f_code.co_qualname
        if function == ("anyio._backends._asyncio", "WorkerThread.run"):
            return frame.f_locals.get("future")
        if function == ("concurrent.futures.thread", "_worker"):
            return _executor_call(frame.f_locals)
        frame = frame.f_back
    return None


def _executor_call(worker: Mapping[str, Any]) -> object | None:
    """An executor with one thread counts as that thread, which cannot wait for itself."""
    executor = worker.get("executor_reference", lambda: None)()
    if getattr(executor, "_max_workers", 0) == 1:
        _dedicated_threads.add(threading.current_thread())
    is_dedicated = threading.current_thread() in _dedicated_threads
    return None if is_dedicated else worker.get("work_item")


@dataclass(eq=False)
class Turn(Generic[L]):
    """One caller's wait for the lock, and then its time as the holder."""

    caller: object
    lease: L | None = None
    holds: Compare | None = None
    fence: int = 0
    rivals: WeakSet[Any] = field(default_factory=WeakSet)
    """Callers whose own turns ended during this one. They cannot mean this one."""


class Turns(Generic[L]):
    """The turns of this process; a forked or unpickled copy starts with none."""

    def __init__(self) -> None:
        self.after_fork_in_child()
        guard_forks(self)

    def after_fork_in_child(self) -> None:
        """See ``Forkable``."""
        self._active: list[Turn[L]] = []
        self._blocks: list[Turn[L]] = []
        self.last_fence = 0

    def __reduce__(self) -> tuple[Any, ...]:
        return Turns, ()

    def __contains__(self, turn: Turn[L]) -> bool:
        return turn in self._active

    def begin(self, turn: Turn[L]) -> None:
        """Raises UsageError if the caller would wait for itself."""
        if _find_own(self._active, turn.caller) is not None:
            raise UsageError(
                "this thread or task is already holding or waiting for the lock, which "
                "is not reentrant; release it first"
            )
        self._active.append(turn)

    def find(self, caller: object) -> Turn[L] | None:
        """Return the caller's own turn, or else the one on whose behalf it acts."""
        others = (turn for turn in tuple(self._active) if caller not in turn.rivals)
        # Prefer the oldest holder: if there are two, its ``holds`` is safely false.
        return _find_own(self._active, caller) or min(
            others, key=lambda turn: (turn.holds is None, turn.fence), default=None
        )

    def maybe_end(self, turn: Turn[L]) -> bool:
        """Return False if the turn has ended already, or is the parent process's."""
        try:
            self._active.remove(turn)
        except ValueError:
            return False
        return True

    def note_rival(self, caller: object) -> None:
        """Keep a caller's repeated ``release`` away from the remaining turns."""
        for turn in tuple(self._active):
            turn.rivals.add(caller)

    def enter_block(self, caller: object) -> None:
        if (turn := self.find(caller)) is not None:
            self._blocks.append(turn)

    def leave_block(self, caller: object) -> Turn[L] | None:
        """Return the turn to end. Frameworks may leave a block on another thread."""
        block = _find_own(self._blocks, caller) or next(iter(self._blocks), None)
        if block is None:
            return self.find(caller)
        self._blocks.remove(block)
        # The block may have released the lock, and perhaps acquired it again.
        return block if block in self else self.find(caller)


def _find_own(turns: list[Turn[L]], caller: object) -> Turn[L] | None:
    return next((turn for turn in turns[::-1] if turn.caller is caller), None)
