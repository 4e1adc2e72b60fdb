"""An event loop on its own thread, for programs without one.

Invariants:

1. The caller owns nothing that the loop needs. It passes a function to the loop and
   waits on its own lock. An exception in the caller, such as KeyboardInterrupt, can
   occur between any two instructions; it only discards the result. For the same reason
   a signal handler that interrupts a call can make calls itself.
2. The running loop holds no reference to its ``LoopThread``. If the program drops the
   ``LoopThread`` without closing it, the loop ends.
"""

from __future__ import annotations

import asyncio
import threading
from _thread import LockType, allocate_lock
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Generic, ParamSpec, TypeVar

from revstore.client.pool import CLOSED, FORKED
from revstore.common.closing import program_line, warn_unclosed
from revstore.common.fork import guard_forks, make_immortal
from revstore.errors import ClosedError, Unavailable, UsageError

Result = TypeVar("Result")
Arguments = ParamSpec("Arguments")

LIVENESS_CHECK_S = 1.0
"""Interval at which a waiting caller checks that the loop is still running."""


def _acquired_lock() -> LockType:
    lock = allocate_lock()
    lock.acquire()
    return lock


class _Call(Generic[Result]):
    """A coroutine function that runs on the loop while a caller waits."""

    def __init__(self, function: Callable[[], Coroutine[Any, Any, Result]]) -> None:
        self._function = function
        self.task: asyncio.Task[None] | None = None
        self._abandoned = False
        self.done = _acquired_lock()
        self.result: Result
        self.error: BaseException | None = None

    def start(self, calls: set[_Call[Any]]) -> None:
        """Start on the loop, unless the caller was interrupted."""
        if not self._abandoned:
            calls.add(self)
            self.task = asyncio.get_running_loop().create_task(self._run(calls))

    async def _run(self, calls: set[_Call[Any]]) -> None:
        try:
            self.result = await self._function()
        except BaseException as error:
            self.error = error
        finally:
            calls.discard(self)
            self.done.release()

    def abandon(self) -> None:
        """Cancel the coroutine, called on the loop; the caller no longer waits."""
        if self.task is not None and not self._abandoned:
            self.task.cancel()
        self._abandoned = True


class _LoopState:
    """The state that the thread uses."""

    def __init__(self) -> None:
        self.loop: asyncio.AbstractEventLoop | None = None
        self.ready = _acquired_lock()
        self.calls: set[_Call[Any]] = set()
        self.at_end: Callable[[], Awaitable[None]] | None = None
        self.closing = False
        self._stopped = False
        self.ended = False
        self.waiting: list[LockType] = []
        """Locks of callers that wait for the thread to end."""

    def run(self) -> None:
        """Create and run the loop; an interrupted caller cannot leak it."""
        self.loop = loop = asyncio.new_event_loop()
        self.ready.release()
        try:
            if not self.closing:
                loop.run_forever()
            loop.run_until_complete(self._finish())
            loop.run_until_complete(loop.shutdown_asyncgens())
        finally:
            loop.close()
            self.ended = True
            for lock in self.waiting:
                lock.release()

    async def _finish(self) -> None:
        if self.at_end is None:
            # An interrupted ``connect`` is closing its sockets. A second cancellation
            # would leave them open.
            for call in self.calls:
                call.abandon()
            opening = [call.task for call in self.calls if call.task]
            await asyncio.gather(*opening, return_exceptions=True)
        if self.at_end is not None:
            await self.at_end()
        current = asyncio.current_task()
        tasks = [task for task in asyncio.all_tasks() if task is not current]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def close_soon(self) -> None:
        """Request the end of the thread without waiting."""
        # Do both on every call, since the first caller may have been interrupted here.
        self.closing = True
        self.call_soon(self._stop)

    def _stop(self) -> None:
        if not self._stopped and self.loop is not None:
            self._stopped = True
            self.loop.stop()

    def call_soon(self, function: Callable[[], object]) -> bool:
        """Schedule a function on the loop; return False if the loop has ended."""
        if self.loop is None:
            return False
        try:
            self.loop.call_soon_threadsafe(function)
        except RuntimeError:
            return False
        return True


class LoopThread:
    """An event loop on its own thread; must be closed."""

    def __init__(self, description: str) -> None:
        self._unusable = ""
        self._description = description
        self._opened_at = program_line()
        self._state = state = _LoopState()
        guard_forks(self)
        self._thread = threading.Thread(
            target=state.run, name="revstore-client", daemon=True
        )
        self._thread.start()
        state.ready.acquire()

    def close_at_end(self, close: Callable[[], Awaitable[None]]) -> None:
        """Register a function that the loop awaits before it ends."""
        self._state.at_end = close

    def start(self, function: Callable[[], Coroutine[Any, Any, object]]) -> None:
        """Start a coroutine function on the loop without waiting for it.

        Raises: Unavailable: as ``run``.
        """
        self._check_open()
        state = self._state
        state.call_soon(partial(_Call(function).start, state.calls))

    def run(
        self,
        function: Callable[Arguments, Coroutine[Any, Any, Result]],
        *arguments: Arguments.args,
        **keywords: Arguments.kwargs,
    ) -> Result:
        """Run a coroutine function on the loop and return its result.

        Raises:
            Unavailable: the thread is closed, or belongs to the parent of this process.
        """
        self._check_open()
        state = self._state
        call = _Call(partial(function, *arguments, **keywords))
        try:
            if not state.call_soon(partial(call.start, state.calls)):
                raise ClosedError(CLOSED)
            while not call.done.acquire(True, LIVENESS_CHECK_S):
                if state.ended:
                    raise ClosedError(CLOSED)
                if threading.current_thread() is self._thread:
                    raise UsageError("this call would wait for its own thread")
        except BaseException:
            state.call_soon(call.abandon)
            raise
        if call.error is None:
            return call.result
        if isinstance(call.error, asyncio.CancelledError):
            raise ClosedError("the client was closed during the call") from None
        raise call.error

    def _check_open(self) -> None:
        if self._unusable:
            raise Unavailable(self._unusable)
        if self._state.closing:
            raise ClosedError(CLOSED)

    def close(self) -> None:
        """End the thread and wait for it; can be called again, from any thread."""
        state = self._state
        if self._unusable:
            return
        state.close_soon()
        if threading.current_thread() is self._thread:
            return
        end = _acquired_lock()
        state.waiting.append(end)
        while not state.ended and not end.acquire(True, LIVENESS_CHECK_S):
            continue
        # The thread is about to return. Use a timeout, since a signal handler that
        # interrupts this call may wait here, too.
        self._thread.join(LIVENESS_CHECK_S)

    def after_fork_in_child(self) -> None:
        """Reject further use: connections and selector are shared with the parent."""
        self._unusable = FORKED
        make_immortal(self._state)

    def __del__(self) -> None:
        state = getattr(self, "_state", None)
        if state is not None and not state.closing and not self._unusable:
            state.close_soon()
            warn_unclosed(self._description, self._opened_at, self)
