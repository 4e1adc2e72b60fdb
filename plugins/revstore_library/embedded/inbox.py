"""The side of an embedded store that application threads call.

An application can be interrupted anywhere: by Ctrl-C, by ``sys.exit`` in a signal
handler, or by hitting a recursion or memory limit. Application threads therefore own
none of the store's state.

Invariants:

1. A caller enqueues a job and waits for the result. Enqueuing is a single reentrant C
   call, so it is safe in signal handlers and destructors.
2. A caller checks the phase after it has enqueued, and the exiting thread empties the
   queue after it has changed the phase. So one of them rejects a job that comes late.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any
from weakref import ref

from revstore.common.fork import make_immortal, notice_fork
from revstore.common.native import Empty, SimpleQueue, get_ident
from revstore.errors import UsageError
from revstore.interfaces.ports import Clock
from revstore_library.embedded.jobs import JobFunction
from revstore_library.embedded.life_cycle import (
    FORKED,
    RUNNING,
    TRANSITIONS,
    WITHOUT_THREAD,
    Trigger,
    closed_error,
    forked_error,
)
from revstore_library.embedded.lock_free_reads import HeadReader
from revstore_library.embedded.polling import JobPoller
from revstore_library.embedded.promises import Promise


class Inbox:
    """Accepts jobs, and requests to close. The subclass's thread carries them out."""

    def __init__(self, directory: str, opened_at: str, clock: Clock) -> None:
        self.directory = directory
        self.opened_at = opened_at
        """The ``file:line`` at which the application opened the store."""
        self.phase = RUNNING
        self.make_error: Callable[[], BaseException] = closed_error
        """Creates the error for a rejected job. It is set before the phase changes."""
        self.closing = False
        """True once the store has been asked to close. Any thread may ask, in any
        phase, so this is not a phase."""
        self._close_called = False
        self.ready: list[Promise] = []
        """Resolved promises whose callers have not been notified yet."""
        self.head: HeadReader | None = None
        self._jobs: SimpleQueue[tuple[Any, Promise | None]] = SimpleQueue()
        """(job, promise) pairs. A job without a promise is a plain function call. A
        promise without a job is resolved once the store has closed."""
        self._poller = JobPoller(clock)
        self._handle: ref[object] | None = None
        self._own_threads: set[int] = set()

    def post(self, begin: JobFunction, promise: Promise) -> None:
        """Queue a job for the store's thread.

        Raises:
            Unavailable: the store is closed, or was opened before a fork.
            PoisonedError: the store has failed and must be reopened.
            UsageError: called on the store's thread, which cannot wait for itself.
        """
        self.check_open()
        if get_ident() in self._own_threads:
            raise UsageError(
                "calling the store from its own thread would deadlock; this happens "
                "in a function passed to run(), or in a destructor invoked by the "
                "garbage collector; make the call from another thread"
            )
        self._jobs.put((begin, promise))
        self._poller.ring()
        if self.phase is not RUNNING and self.phase in WITHOUT_THREAD:
            self._reject_jobs()

    def post_call(self, call: Callable[[], None]) -> None:
        """Call a function on the store's thread, unless the thread has exited."""
        if self.phase not in WITHOUT_THREAD:
            self._jobs.put((call, None))

    def when_dropped(self, target: object, call: Callable[[], None]) -> ref[object]:
        """Run ``call`` on the store's thread when ``target`` is garbage collected.

        The caller must keep the returned reference alive. Unlike a destructor, the
        callback runs entirely in C, so an exception cannot interrupt it.
        """
        return ref(target, partial(SimpleQueue.put, self._jobs, (call, None)))

    def set_owner(self, handle: object) -> None:
        """Close the store when ``handle`` is garbage collected."""
        self._handle = self.when_dropped(handle, self._begin_closing)

    @property
    def is_unclosed(self) -> bool:
        """True if the application should have called ``close`` but has not.

        ``closing`` is not enough: it is also set when the handle is dropped.
        """
        return not self._close_called and self.phase.needs_close

    @property
    def will_close(self) -> bool:
        """True if the store is closing, or is about to because its owner is gone."""
        return self.closing or (self._handle is not None and self._handle() is None)

    def close_soon(self) -> None:
        """Start closing; jobs that are already queued still run."""
        # Queue the job first: an exception may occur between the two statements.
        self._jobs.put((self._begin_closing, None))
        self.closing = self._close_called = True

    def when_closed(self, promise: Promise) -> None:
        """Resolve ``promise`` once the store has closed, or at once on its own threads.

        Raises:
            Unavailable: the store was opened before a fork.
        """
        if self.forked:
            raise forked_error()
        if get_ident() in self._own_threads:
            promise.finish(None)
            return
        promise.awaits_close = True
        self._jobs.put((None, promise))
        if self.phase in WITHOUT_THREAD:
            self._reject_jobs()

    def check_open(self) -> None:
        """Raise Unavailable or PoisonedError if the store no longer accepts jobs."""
        notice_fork()
        if self.phase is not RUNNING:
            raise self.make_error()

    def on_long_wait(self, promise: Promise) -> None:
        """See ``Producer``; in a forked child the store's thread does not exist."""
        notice_fork()
        if self.phase in WITHOUT_THREAD:
            self._reject(promise)
        elif self.head is not None:
            # The caller may be a signal handler that has suspended a read.
            self.head.close_own_views()

    @property
    def forked(self) -> bool:
        """True in a child process that inherited the store."""
        notice_fork()
        return self.phase is FORKED

    def after_fork_in_child(self) -> None:
        """See ``Forkable``."""
        self.make_error = forked_error
        self._advance(Trigger.FORK)
        make_immortal(self)

    # ----- changes of the phase

    def _advance(self, trigger: Trigger) -> None:
        self.phase = TRANSITIONS[self.phase].get(trigger, self.phase)

    def _begin_closing(self) -> None:
        self.closing = True
        self._advance(Trigger.CLOSE)

    def _begin_failing(self, make_error: Callable[[], BaseException]) -> None:
        self.make_error = make_error
        self._advance(Trigger.FAIL)

    def _mark_exited(self) -> None:
        self._advance(Trigger.EXIT)
        self._reject_jobs()

    def _reject_jobs(self) -> None:
        """Reject jobs that were posted too late; runs on any thread."""
        with suppress(Empty):
            while True:
                if (promise := self._jobs.get(False)[1]) is not None:
                    self._reject(promise)

    def _reject(self, promise: Promise) -> None:
        succeeded = promise.awaits_close and not self.forked
        promise.finish(None if succeeded else self.make_error())
