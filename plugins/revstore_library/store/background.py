"""Tasks and threads behind one interface, so that one source can serve both APIs.

The threads are the program's own kind: under gevent they are greenlets.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

from revstore.errors import RevstoreError, UsageError

T = TypeVar("T")

AsyncMutex = asyncio.Lock


def Mutex() -> threading.Lock:  # noqa: N802 - the twin of a class
    return threading.Lock()  # gevent may have replaced it since this import.


class AsyncBackground:
    """Runs a function in a task of its own."""

    def __init__(self, function: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._task = asyncio.create_task(function())

    async def stop(self, timeout_s: float | None = None) -> None:
        """Cancel the function, and wait for its end."""
        self._task.cancel()
        await self.join(timeout_s)

    async def join(self, timeout_s: float | None = None) -> None:
        """Wait for the function's end."""
        await asyncio.wait([self._task], timeout=timeout_s)


class Background:
    """Runs a function on a thread of its own, which does not delay the exit."""

    def __init__(self, function: Callable[[], None]) -> None:
        self._thread = threading.Thread(target=function, name="revstore", daemon=True)
        self._thread.start()

    def stop(self, timeout_s: float | None = None) -> None:
        """Wait for the function's end, which the caller must have arranged."""
        self.join(timeout_s)

    def join(self, timeout_s: float | None = None) -> None:
        """Wait for the function's end, unless that is the caller."""
        if self._thread is not threading.current_thread():
            self._thread.join(timeout_s)


class AsyncFlow:
    """Pauses, and calls of the program's functions, in a task."""

    @staticmethod
    async def sleep(delay_s: float) -> None:
        await asyncio.sleep(delay_s)

    @staticmethod
    async def call(function: Callable[[Any], Awaitable[T]], argument: object) -> T:
        """Raises UsageError unless the function is a coroutine function."""
        result = function(argument)
        if not inspect.isawaitable(result):
            raise UsageError(f"with asyncio, define {function!r} with 'async def'")
        return await result

    @staticmethod
    async def call_stoppable(
        function: Callable[[Any], Awaitable[object]],
        argument: object,
        on_stop: Callable[[Callable[[], object]], None],
    ) -> None:
        """Like ``call``, but return early once the callback for ``on_stop`` is called.

        The function is cancelled then, and has ended when this returns.
        """
        task = asyncio.create_task(AsyncFlow.call(function, argument))
        # Not ``task.cancelling()``, which also counts the function's own timeouts.
        is_stopped = False

        def stop() -> None:
            nonlocal is_stopped
            if not is_stopped:  # A second cancellation would interrupt its cleanup.
                is_stopped = True
                task.cancel()

        on_stop(stop)
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            stop()
            await asyncio.wait([task])
            raise
        if not (is_stopped and task.cancelled()):
            task.result()


class Flow:
    """Pauses, and calls of the program's functions, on a thread."""

    @staticmethod
    def sleep(delay_s: float) -> None:
        time.sleep(delay_s)

    @staticmethod
    def call(function: Callable[[Any], T], argument: object) -> T:
        """Raises UsageError for a coroutine function, whose body would never run."""
        result = function(argument)
        if inspect.iscoroutine(result):
            result.close()
            raise UsageError(
                f"a synchronous store cannot await {function!r}; define it with "
                "'def', or open the store with revstore.aio"
            )
        return result

    @staticmethod
    def call_stoppable(
        function: Callable[[Any], object],
        argument: object,
        on_stop: Callable[[Callable[[], object]], None],
    ) -> None:
        """Like ``call``. Nothing can stop a thread, so the function must end itself.

        Ctrl-C and ``sys.exit`` propagate, even if the function's cleanup then fails.
        """
        outer = sys.exception()
        try:
            Flow.call(function, argument)
        except RevstoreError as error:
            earlier = error.__context__
            while earlier is not None and earlier is not outer:
                if isinstance(earlier, KeyboardInterrupt | SystemExit):
                    raise earlier from None
                earlier = earlier.__context__
            raise
