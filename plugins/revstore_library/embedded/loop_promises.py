"""Promises for asyncio tasks."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from revstore_library.embedded.promises import Producer, Promise


class LoopPromise(Promise):
    """A promise awaited by a task on the running event loop."""

    __slots__ = ("_future", "_loop")

    def __init__(self, producer: Producer) -> None:
        super().__init__(producer)
        self._loop = asyncio.get_running_loop()
        self._future: asyncio.Future[None] = self._loop.create_future()

    @staticmethod
    async def give_turn() -> None:
        """Let the loop's other tasks run, as a wait would."""
        await asyncio.sleep(0)

    async def wait(self) -> Any:
        """Wait for the outcome and return its value, or raise its exception."""
        await self._future
        return self.value()

    async def wait_done(self, timeout_s: float | None) -> bool:
        """Return False on timeout. On success, call ``value`` rather than ``wait``."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._future
        except TimeoutError:
            return False
        return True

    def notify(self) -> None:
        _wake(self._loop, [self])

    @classmethod
    def notify_all(cls, promises: Sequence[Promise]) -> None:
        """Wake all the tasks with a single call per event loop."""
        by_loop: dict[asyncio.AbstractEventLoop, list[LoopPromise]] = {}
        for promise in promises:
            assert isinstance(promise, LoopPromise)
            by_loop.setdefault(promise._loop, []).append(promise)
        for loop, group in by_loop.items():
            _wake(loop, group)

    def resume(self) -> None:
        """Resume the task, unless it was cancelled."""
        if not self._future.done():
            self._future.set_result(None)


def _wake(loop: asyncio.AbstractEventLoop, promises: Sequence[LoopPromise]) -> None:
    try:
        loop.call_soon_threadsafe(_resume, loop, promises)
    except RuntimeError:
        pass  # The loop is closed, so nothing is waiting.


def _resume(loop: asyncio.AbstractEventLoop, promises: Sequence[LoopPromise]) -> None:
    try:
        for promise in promises:
            promise.resume()
    except BaseException:
        # A signal handler raised an exception here; resume the remaining tasks.
        loop.call_soon(_resume, loop, promises)
        raise
