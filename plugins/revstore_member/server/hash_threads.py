"""Hashes passwords on threads of their own, as many as there are spare cores.

Logins and storage thus never wait for each other's thread, and a slow hash does not
delay shutdown. See docs/design/auth.md for how spare cores are found.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from math import inf
from typing import Any

from revstore.common.detached import run_detached
from revstore_member.server import cpu_limits
from revstore_member.state.auth.hash_queue import OnResult, Work

THREADS_MAX = 16
"""Anyone can ask for a hash, and must not get all the cores of a large host."""
CORE_SHARE_MIN = 0.75
"""A hash that runs for a smaller part of its time has competed for its core. The
logins themselves and an idle host's chores take some of it, and a busy thread half."""
BACKOFF_S = 2.0
"""After that, no thread is added for this long. Each try slows down other work."""


def run_on_thread(work: Work, done: OnResult) -> None:
    """Run one job of a ``HashQueue``, which limits their number, on a new thread."""
    future = asyncio.wrap_future(run_detached(work, "hash"))
    future.add_done_callback(lambda _: done(future.exception() or future.result()))


class HashThreads:
    """Runs hashes, and learns from their speed how many may run at once."""

    def __init__(
        self,
        run: Callable[[Work, OnResult], None] = run_on_thread,
        now: Callable[[], float] = time.monotonic,
        thread_time: Callable[[], float] = time.thread_time,
    ) -> None:
        self._run = run
        self._now = now
        self._thread_time = thread_time
        self._running = 0
        self._slots = 1
        self._slots_max = _count_threads_max()
        self._backoff_until = -inf

    def slots(self) -> int:
        """Return the number of hashes that may run at once, which is at least one."""
        return self._slots

    def run(self, work: Work, done: OnResult) -> None:
        """Start a hash. ``slots`` is up to date when ``done`` is called."""
        had_own_core = False

        def measure() -> Any:
            nonlocal had_own_core
            started_at = self._now()
            cpu_before_s = self._thread_time()
            result = work()
            cpu_s = self._thread_time() - cpu_before_s
            had_own_core = cpu_s >= CORE_SHARE_MIN * (self._now() - started_at)
            return result

        def finish(result: Any) -> None:
            self._adapt(had_own_core)
            self._running -= 1
            done(result)

        self._running += 1
        self._run(measure, finish)

    def _adapt(self, had_own_core: bool) -> None:
        # Start from the threads that run: nothing is known about slots that were free.
        if not had_own_core:
            self._slots = max(min(self._slots, self._running - 1), 1)
            self._backoff_until = self._now() + BACKOFF_S
        elif self._now() >= self._backoff_until:
            self._slots = min(self._running + 1, self._slots_max)


def _count_threads_max() -> int:
    # A container that uses up its quota is paused as a whole, so one core's worth is
    # always left to the loop and the flushes.
    cores = min(cpu_limits.count_cores(), cpu_limits.read_quota() - 1, THREADS_MAX)
    return max(int(cores), 1)
