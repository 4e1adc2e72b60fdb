"""Waits for a condition that another task or thread makes true."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from revstore.common.native import make_waiter
from revstore_library.store.arguments import deadline_after, time_left


class AsyncSignal:
    """For the tasks of one event loop."""

    def __init__(self) -> None:
        self._changed = asyncio.Event()

    def notify(self) -> None:
        """Make all waiters check their conditions."""
        self._changed.set()

    async def wait(self, is_met: Callable[[], bool], timeout_s: float | None) -> bool:
        """Wait until ``is_met()``; return False after the timeout."""
        timeout_s = time_left(deadline_after(timeout_s))
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not is_met():
                    self._changed.clear()
                    await self._changed.wait()
        return is_met()


class Signal:
    """For threads. It has no mutex, which an interrupted waiter could leave held."""

    def __init__(self) -> None:
        self._waiters: set[Any] = set()

    def notify(self) -> None:
        """Make all waiters check their conditions."""
        for waiter in self._waiters.copy():
            with suppress(RuntimeError):  # It has been woken already.
                waiter.release()

    def wait(self, is_met: Callable[[], bool], timeout_s: float | None) -> bool:
        """Wait until ``is_met()``; return False after the timeout."""
        deadline = deadline_after(timeout_s)
        waiter = make_waiter()
        try:
            self._waiters.add(waiter)
            while not is_met():
                if (left_s := time_left(deadline)) == 0:
                    return False
                waiter.acquire(True, -1 if left_s is None else left_s)
            return True
        finally:
            self._waiters.discard(waiter)
