"""An event loop on a background thread, for synchronous programs.

Invariants:

1. The caller never holds anything the loop needs: it hands the loop a function and
   waits on a private lock. An exception such as KeyboardInterrupt can interrupt the
   caller at any instruction; at worst, the result is discarded. For the same reason, a
   signal handler that interrupts a call can safely make calls of its own.
2. The running loop does not reference its ``LoopThread``, so the loop stops when an
   unclosed ``LoopThread`` is garbage-collected.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, Generic, ParamSpec, TypeVar

from revstore.common import native
from revstore.common.closing import caller_location, warn_unclosed
from revstore.common.fork import guard_forks, make_immortal, notice_fork
from revstore.common.native import make_waiter
from revstore.errors import ClosedError, Unavailable, UsageError
from revstore_library.client.native_loop import NativeLoop
from revstore_library.client.pool import CLOSED, FORKED, cancel_all

Result = TypeVar("Result")
Arguments = ParamSpec("Arguments")

LIVENESS_CHECK_S = 1.0
"""How often a waiting caller checks that the loop is still running."""


class _Call(Generic[Result]):
    """A coroutine function that runs on the loop while a caller waits."""

    def __init__(self, function: Callable[[], Coroutine[Any, Any, Result]]) -> None:
        self._function = function
        self.task: asyncio.Task[None] | None = None
        self._abandoned = False
        self.done = make_waiter()
        self.result: Result
        self.error: BaseException | None = None

    def start(self, calls: set[_Call[Any]]) -> None:
        """Start the coroutine on the loop, unless the caller was interrupted."""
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
        """Cancel the coroutine because the caller gave up. Runs on the loop."""
        if self.task is not None and not self._abandoned:
            self.task.cancel()
        self._abandoned = True


class _LoopState:
    def __init__(self) -> None:
        self.loop: asyncio.AbstractEventLoop | None = None
        self.ready = make_waiter()
        self.calls: set[_Call[Any]] = set()
        self.cleanup: Callable[[], Awaitable[None]] | None = None
        self.closing = False
        self._stopped = False
        self.exited = False
        self.on_exit: list[Callable[[], None]] = []
        self.thread_id: int | None = None

    def run(self) -> None:
        # Create the loop here so that an interrupted caller cannot leak it.
        self.loop = loop = NativeLoop()
        self.thread_id = native.get_ident()
        self.ready.release()
        try:
            if not self.closing:
                loop.run_forever()
            loop.run_until_complete(self._finish())
            loop.run_until_complete(loop.shutdown_asyncgens())
        finally:
            loop.close()
            self.exited = True
            self.thread_id = None  # Another thread may get it.
            for wake in self.on_exit:
                wake()

    async def _finish(self) -> None:
        if self.cleanup is None:
            # An interrupted ``connect`` is closing its sockets. A second cancellation
            # would leave them open.
            for call in self.calls:
                call.abandon()
            pending = [call.task for call in self.calls if call.task]
            await asyncio.gather(*pending, return_exceptions=True)
        if self.cleanup is not None:
            await self.cleanup()
        await cancel_all(asyncio.all_tasks() - {asyncio.current_task()})

    def close_soon(self) -> None:
        # Repeat both steps, since an earlier call may have been interrupted midway.
        self.closing = True
        self.call_soon(self._stop)

    def _stop(self) -> None:
        if not self._stopped and self.loop is not None:
            self._stopped = True
            self.loop.stop()

    def call_soon(self, function: Callable[[], object]) -> bool:
        """Schedule a function on the loop; return False if the loop is not running."""
        if self.loop is not None:
            with suppress(RuntimeError):
                self.loop.call_soon_threadsafe(function)
                return True
        return False


class LoopThread:
    """An event loop on its own thread; must be closed."""

    def __init__(self, description: str) -> None:
        """Dropping it unclosed gives a warning, unless ``description`` is empty."""
        native.check_threads()
        self._forked = False
        self._description = description
        self._opened_at = caller_location()
        self._state = state = _LoopState()
        guard_forks(self)
        self._thread = native.Thread(
            target=state.run, name="revstore-client", daemon=True
        )
        self._thread.start()
        state.ready.acquire()

    @property
    def forked(self) -> bool:
        """True in a child process that inherited this object."""
        if not self._forked:  # A destructor may ask after the globals are gone.
            notice_fork()
        return self._forked

    @property
    def is_current(self) -> bool:
        """True on the loop's own thread."""
        return native.get_ident() == self._state.thread_id and not self.forked

    def set_cleanup(self, cleanup: Callable[[], Awaitable[None]]) -> None:
        """Register a function for the loop to await before it exits."""
        self._state.cleanup = cleanup

    def call_soon(self, function: Callable[[], object]) -> None:
        """Schedule a function on the loop without waiting. Raises: Unavailable."""
        self._check_open()
        self._state.call_soon(function)

    def run(
        self,
        function: Callable[Arguments, Coroutine[Any, Any, Result]],
        *args: Arguments.args,
        **kwargs: Arguments.kwargs,
    ) -> Result:
        """Run a coroutine function on the loop and return its result.

        Raises Unavailable after ``close``, or in a forked child.
        """
        self._check_open()
        state = self._state
        call = _Call(partial(function, *args, **kwargs))
        try:
            if not state.call_soon(partial(call.start, state.calls)):
                raise ClosedError(CLOSED)
            while not call.done.acquire(True, LIVENESS_CHECK_S):
                if self.forked:
                    raise Unavailable(FORKED)
                if state.exited and call.done.locked():  # It may have just finished.
                    raise ClosedError(CLOSED)
                if self.is_current:
                    raise UsageError("the client cannot be called from its own thread")
        except BaseException:
            state.call_soon(call.abandon)
            raise
        if call.error is None:
            return call.result
        if isinstance(call.error, asyncio.CancelledError):
            raise ClosedError("the client was closed during the call") from None
        raise call.error

    def _check_open(self) -> None:
        if self.forked:
            raise Unavailable(FORKED)
        if self._state.closing or sys.is_finalizing():
            raise ClosedError(CLOSED)

    def close(self) -> None:
        """Stop the thread and wait for it. Idempotent, and safe from any thread."""
        state = self._state
        if self.forked:
            return
        state.close_soon()
        # Daemon threads no longer run once the interpreter is shutting down.
        if sys.is_finalizing() or self.is_current:
            return
        waiter = make_waiter()
        state.on_exit.append(waiter.release)
        while not (state.exited or self.forked):
            waiter.acquire(True, LIVENESS_CHECK_S)
        # The thread is about to return. Use a timeout, since a signal handler that
        # interrupts this call may wait here, too.
        self._thread.join(LIVENESS_CHECK_S)

    def after_fork_in_child(self) -> None:
        """Reject further use: the sockets and selector are shared with the parent."""
        self._forked = True
        make_immortal(self._state)

    def __del__(self) -> None:
        state = getattr(self, "_state", None)
        if state is not None and not state.closing and not self.forked:
            state.close_soon()
            if self._description:
                warn_unclosed(self._description, self._opened_at, self)
