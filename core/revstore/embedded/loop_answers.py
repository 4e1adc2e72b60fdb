"""Job results for asyncio tasks."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from revstore.embedded.answers import Answer, Provider


class LoopAnswer(Answer):
    """An outcome that a task of the running event loop waits for."""

    __slots__ = ("_future", "_loop")

    def __init__(self, provider: Provider) -> None:
        super().__init__(provider)
        self._loop = asyncio.get_running_loop()
        self._future: asyncio.Future[None] = self._loop.create_future()

    async def wait(self) -> Any:
        """Wait for the outcome and return its value, or raise its exception."""
        await self._future
        return self.value()

    async def arrives_in(self, timeout_s: float | None) -> bool:
        """Wait at most ``timeout_s``; afterwards use ``value``, not ``wait``."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._future
        except TimeoutError:
            return False
        return True

    def arrive(self) -> None:
        _wake(self._loop, [self])

    @classmethod
    def arrive_together(cls, answers: Sequence[Answer]) -> None:
        """See ``Answer``; one call into each loop wakes all of its tasks."""
        by_loop: dict[asyncio.AbstractEventLoop, list[LoopAnswer]] = {}
        for answer in answers:
            assert isinstance(answer, LoopAnswer)
            by_loop.setdefault(answer._loop, []).append(answer)
        for loop, group in by_loop.items():
            _wake(loop, group)

    def resume(self) -> None:
        """Resume the task, unless it was cancelled."""
        if not self._future.done():
            self._future.set_result(None)


def _wake(loop: asyncio.AbstractEventLoop, answers: Sequence[LoopAnswer]) -> None:
    try:
        loop.call_soon_threadsafe(_resume, loop, answers)
    except RuntimeError:
        pass  # The loop is closed: no task waits any more.


def _resume(loop: asyncio.AbstractEventLoop, answers: Sequence[LoopAnswer]) -> None:
    try:
        for answer in answers:
            answer.resume()
    except BaseException:
        # A signal handler raised an exception here; resume the remaining tasks.
        loop.call_soon(_resume, loop, answers)
        raise
