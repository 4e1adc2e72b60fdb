"""The embedded shell: drives a member on a dedicated thread.

An application can be interrupted anywhere: by Ctrl-C, by ``sys.exit`` in a signal
handler, or by hitting a recursion or memory limit. Application threads therefore own
none of the store's state.

Invariants:

1. Only the store's thread opens, drives and closes the member. Python runs no signal
   handlers on that thread.
2. A caller enqueues a job and waits for the result. Enqueuing is a single reentrant C
   call, so it is safe in signal handlers and destructors.
3. The store's thread never waits for a lock that a caller can hold, except that the
   backend waits for reads before it unmaps a file; see ``on_long_wait``.
4. No matter how the thread exits, every job gets a result and the data directory is
   unlocked.
"""

from __future__ import annotations

import heapq
import logging
import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from random import SystemRandom
from typing import Any, TypeVar
from weakref import ref

from revstore.common import logs, native
from revstore.common.clock import MonotonicClock
from revstore.common.fork import guard_forks, make_immortal, notice_fork
from revstore.common.native import (
    Empty,
    SimpleQueue,
    Thread,
    get_ident,
    start_new_thread,
)
from revstore.errors import (
    ApiError,
    ClosedError,
    Code,
    ConfigError,
    LockedError,
    PluginError,
    PoisonedError,
    RevstoreError,
    Unavailable,
    UsageError,
)
from revstore.plugin.manager import PluginManager
from revstore_library.embedded import disk_guard, open_stores
from revstore_library.embedded.jobs import JobFunction
from revstore_library.embedded.lock_free_reads import HeadReader
from revstore_library.embedded.polling import JobPoller
from revstore_library.embedded.promises import Promise
from revstore_library.embedded.services import preload_services
from revstore_library.embedded.upkeep import Upkeep
from revstore_member.replica.damage.repair_files import RepairFiles, check_in_place
from revstore_member.replica.mode import EMBEDDED
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup.bootstrap import (
    OpenMember,
    close_member,
    open_member,
)
from revstore_member.replica.startup.force_record import ForceRecord
from revstore_member.replica.startup.layout import OUTVOTED

LOG = logs.get(__name__)

T = TypeVar("T")

LISTENER_POLL_S = 0.005
LOCK_POLL_S = 0.05
SHORT_SCRIPT_S = 1.0
"""A store that is open for longer loads all its services. By their first call, the
program may have run out of file descriptors, or an upgrade may have replaced them."""
"""How often to retry when another process has the directory locked."""
JOBS_PER_ITERATION = 1_000
"""Maximum number of jobs to run before pumping the replica."""


class EmbeddedShell:
    """One open store; see the invariants above."""

    mode = EMBEDDED

    def __init__(
        self,
        settings: MemberSettings,
        plugins: PluginManager | None,
        opened_at: str,
        lock_deadline: float | None = 0.0,
    ) -> None:
        native.check_threads()
        notice_fork()
        self.clock = MonotonicClock()
        self.settings = settings
        self.directory = os.path.realpath(settings.data_dir)
        self.opened_at = opened_at
        """The ``file:line`` at which the application opened the store."""
        self.ready: list[Promise] = []
        """Resolved promises whose callers have not been notified yet."""
        self._close_called = False
        self.closing = False
        """True once the store has been asked to close."""
        self.close_errors: list[Exception] = []
        """The error of the final write, until ``close`` has raised it."""
        self.temporary = False
        """True if the directory is deleted when the store is closed."""
        self.make_error: Callable[[], BaseException] | None = None
        """Creates the error that new jobs are rejected with, or None while open."""
        self._lock_deadline = lock_deadline
        """When to stop waiting for the directory lock; None waits forever."""
        self._plugins = plugins
        self._jobs: SimpleQueue[tuple[Any, Promise | None]] = SimpleQueue()
        """(job, promise) pairs. A job without a promise is a plain function call. A
        promise without a job is resolved once the store has closed."""
        self._poller = JobPoller(self.clock)
        self._worker_queue: SimpleQueue[Any] = SimpleQueue()
        """Tasks from ``run_in_thread``; None stops the worker."""
        self._worker_tasks = 0
        self._pending: set[Promise] = set()
        self._close_waiters: list[Promise] = []
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._timer_sequence = 0
        self._next_tick = self._wait_s = 0.0
        self._pump_requested = False
        self._handle: ref[object] | None = None
        self._own_threads: set[int] = set()
        self._exited = False
        self._opening: Promise | None = None
        self.head: HeadReader | None = None
        self._member: OpenMember | None = None

    # ----- called by application threads

    def open(self, promise: Promise | None) -> None:
        """Start the threads; ``promise`` is resolved once the store is open."""
        self._opening = promise
        try:
            start_new_thread(self._start, ())
        except RuntimeError as exc:
            raise Unavailable(f"cannot start the store's thread: {exc}") from exc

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
        if self._exited:
            self._reject_jobs()

    def post_call(self, call: Callable[[], None]) -> None:
        """Call a function on the store's thread, unless the thread has exited."""
        if not self._exited:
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
        return not self._close_called and self.make_error in (None, _closed_error)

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
            raise _forked_error()
        if get_ident() in self._own_threads:
            promise.finish(None)
            return
        promise.awaits_close = True
        self._jobs.put((None, promise))
        if self._exited:
            self._reject_jobs()

    def check_open(self) -> None:
        """Raise Unavailable or PoisonedError if the store no longer accepts jobs."""
        notice_fork()
        if self.make_error is not None:
            raise self.make_error()

    def on_long_wait(self, promise: Promise) -> None:
        """See ``Producer``; in a forked child the store's thread does not exist."""
        notice_fork()
        if self._exited:
            self._reject(promise)
        elif self.head is not None:
            # The caller may be a signal handler that has suspended a read.
            self.head.close_own_views()

    @property
    def forked(self) -> bool:
        """True in a child process that inherited the store."""
        notice_fork()
        return self.make_error is _forked_error

    def after_fork_in_child(self) -> None:
        """See ``Forkable``."""
        self.make_error = _forked_error
        self._exited = True
        open_stores.stores.pop(self, None)
        make_immortal(self)

    # ----- called by the replica (``Shell``)

    def request_pump(self) -> None:
        """See ``Shell``."""
        self._pump_requested = True

    def wake(self) -> None:
        """See ``Shell``."""
        self._jobs.put((self.request_pump, None))

    def schedule(self, work: Callable[[], None], delay_s: float = 0.0) -> None:
        """See ``Shell``."""
        self._timer_sequence += 1
        heapq.heappush(
            self._timers, (self.clock.now() + delay_s, self._timer_sequence, work)
        )

    def run_in_thread(
        self, work: Callable[[], T], done: Callable[[T | Exception], None]
    ) -> None:
        """See ``Shell``."""
        self._worker_tasks += 1
        self._worker_queue.put((work, done))

    run_in_reader = run_in_thread

    def _run_worker(self) -> None:
        """Main loop of the flush thread."""
        self._own_threads.add(get_ident())
        while (task := self._worker_queue.get()) is not None:
            work, done = task
            try:
                result = work()
            except BaseException as exc:
                result = exc
            self._jobs.put((partial(self._on_worker_done, done, result), None))
        self._own_threads.remove(get_ident())  # Another thread may get this ID.

    def _on_worker_done(self, done: Callable[[Any], None], result: Any) -> None:
        self._worker_tasks -= 1
        done(result)
        if self.head is not None:
            self.head.refresh()  # Old views would keep compacted rows in the backend.
            self._upkeep.on_worker_done()

    # ----- the store's thread

    def _start(self) -> None:
        """Start the store's thread from a short-lived helper thread.

        ``Thread.start`` is written in Python: an exception in the caller's thread could
        leave it half done.
        """
        try:
            Thread(target=self._run, name="revstore", daemon=True).start()
        except RuntimeError as exc:
            self._fail(Unavailable(f"cannot start the store's thread: {exc}"))
            self._shut_down()

    def _run(self) -> None:
        self._own_threads.add(get_ident())
        open_stores.stores[self] = None
        guard_forks(self)
        try:
            Thread(target=self._run_worker, name="revstore-flush", daemon=True).start()
            if not self.closing:
                self._drive(self._open_member())
        except BaseException as exc:
            self._fail(exc)
        try:
            self._close_member()
        except BaseException as exc:
            self._fail(exc)
        finally:
            self._shut_down()

    def _drive(self, replica: Replica) -> None:
        replica.read(self._on_first_read)
        while not self._should_exit(replica):
            self._run_once(replica)

    def _on_converted_batch(self) -> None:
        if self.will_close:
            raise ClosedError("the conversion of the store was canceled")

    def _open_member(self) -> Replica:
        open_stores.wait_until_released(self)
        check_in_place(self.settings.data_dir)
        if self.settings.listener_flags:
            from revstore_member.backup.own_history import check_embedded_start

            check_embedded_start(self.settings)
        # Only an archive tells a new flag from a leftover one, since there are no peers.
        flag = ForceRecord.of(self.settings) if self.settings.listener_flags else None
        is_forced = flag is not None and flag.is_new
        plugins = self._plugins or PluginManager()
        until = inf if self._lock_deadline is None else self._lock_deadline
        while True:
            try:
                if self.settings.convert_backend:
                    from revstore_member.replica.startup.conversion import (
                        convert_backend,
                    )

                    convert_backend(self.settings, plugins, lambda: self.will_close)
                member = open_member(
                    self.settings,
                    plugins,
                    self,
                    threaded=True,
                    mode=self.mode,
                    random=SystemRandom(),
                    unix_time=native.time(),
                    on_batch=self._on_converted_batch,
                    is_force_chosen=is_forced,
                )
                break
            except LockedError as exc:
                if self.closing or self.clock.now() >= until:
                    raise open_stores.add_advice(exc, self) from exc
                native.sleep(LOCK_POLL_S)
        self._member = member
        _resume_quarantine(member.replica)
        if flag is not None:  # Most programs never need these modules.
            from revstore_member.backup.feed import start_listeners

            start_listeners(member.replica, is_forced=is_forced)
            flag.save()
        if native.is_green():
            from revstore.common.greenlets import check_no_green_threads

            check_no_green_threads()
        self.head = HeadReader(member.replica)
        self._upkeep = Upkeep(member, self._was_closed())
        return member.replica

    def _was_closed(self) -> bool:
        """Return False if processes that have used the store still have it open."""
        return True

    def _on_first_read(self, error: ApiError | None) -> None:
        """Finish opening if the first read succeeded; otherwise retry it."""
        assert self._member is not None
        replica = self._member.replica
        is_ready = error is None and replica.recovery_record.may_serve()
        if is_ready and replica.listeners.are_ready():
            self._upkeep.start(self._on_ready)
        elif not replica.stopped:
            interval = replica.settings.heartbeat_s if error else LISTENER_POLL_S
            self.schedule(partial(replica.read, self._on_first_read), interval)

    def _on_ready(self) -> None:
        opening, self._opening = self._opening, None
        if opening is not None:
            opening.resolve(None)
            self.schedule(preload_services, SHORT_SCRIPT_S)

    def _should_exit(self, replica: Replica) -> bool:
        if replica.stopped:
            return True
        if not self.closing:
            return False
        if self._opening is not None:
            return True  # The caller was interrupted; the next start replays the log.
        if not self._jobs.empty() or self._worker_tasks or replica.busy():
            return False
        return self._upkeep.wind_down()

    def _run_once(self, replica: Replica) -> None:
        """Deliver results, wait for jobs or a timer, and process them."""
        wait_s = 0.0 if self._pump_requested else self._wait_s
        if self.ready:
            self._notify_callers()
        jobs = self._jobs
        try:
            self._run_job(replica, *self._poller.get(jobs, wait_s))
            jobs_left = JOBS_PER_ITERATION
            while jobs_left and not jobs.empty():
                jobs_left -= 1
                self._run_job(replica, *jobs.get())
        except Empty:
            pass
        if self._pump_requested:
            self._pump_requested = False
            replica.pump(background=False)
            # The rest of this iteration runs while the callers' threads wake up.
            self._notify_callers()
            replica.run_background_work()
        now = self.clock.now()
        while self._timers and self._timers[0][0] <= now:
            heapq.heappop(self._timers)[2]()
        if now >= self._next_tick:
            self._next_tick = now + replica.settings.heartbeat_s
            replica.tick()
            self._upkeep.tick()
            assert self.head is not None
            self.head.refresh()
        until = (
            min(self._next_tick, self._timers[0][0])
            if self._timers
            else self._next_tick
        )
        self._wait_s = max(0.0, until - now)

    def _run_job(self, replica: Replica, begin: Any, promise: Promise | None) -> None:
        if promise is None:
            begin()
        elif begin is None:
            self._close_waiters.append(promise)
        elif self.make_error is not None:
            promise.resolve(self.make_error())
        else:
            self._pending.add(promise)
            try:
                begin(replica, promise)
            except Exception as exc:
                promise.resolve(exc)

    def _notify_callers(self) -> None:
        member = self._member
        if member is not None and member.replica.stopped:
            # The replica has failed. ``_close_member`` will replace the error meant for
            # remote clients with one that suits local callers.
            return
        ready, self.ready = self.ready, []
        self._pending.difference_update(ready)
        if len(ready) == 1:
            ready[0].notify()
            return
        kinds: set[type[Promise]] = {type(promise) for promise in ready}
        for kind in kinds:
            kind.notify_all([promise for promise in ready if type(promise) is kind])

    # ----- closing

    def _begin_closing(self) -> None:
        self.closing = True
        if self.make_error is None:
            self.make_error = _closed_error

    def _fail(self, error: BaseException) -> None:
        """Stop after an internal failure."""
        if self._member is None:
            advised = disk_guard.with_advice(error, self.settings)
            self.make_error = lambda: advised
            return
        failure = error if isinstance(error, Exception) else RuntimeError(repr(error))
        self._member.replica.fail(failure)

    def _close_member(self) -> None:
        """Fail the pending jobs, then release all resources."""
        member = self._member
        if member is None:
            return
        # Stopping fails the pending requests, whose callbacks still use the member.
        member.replica.stop()
        self._member = None
        failure = member.replica.failure
        if failure is not None:
            # Include the traceback: the program's log format may not show extra fields.
            logging.getLogger(logs.logger_name(__name__)).error(
                "the store in %s has failed: %s",
                self.directory,
                failure,
                exc_info=failure,
            )
            factory = _failure_error if self._opening is None else _replay_error
            failure = disk_guard.with_advice(failure, self.settings)
            self.make_error = partial(factory, failure)
        self._fail_pending()
        while self._worker_tasks:
            self._run_job(member.replica, *self._jobs.get())
            self._notify_callers()
        try:
            close_member(member)
        except Exception as exc:
            LOG.error("the final write to the backend failed", error=f"{exc}")
            if failure is None or self._close_waiters:
                self.close_errors.append(exc)

    def _fail_pending(self) -> None:
        make_error = self.make_error or _closed_error
        for promise in self._pending:
            promise.resolve(make_error())
        for promise in self.ready:
            # Replace the error that a stopped replica returns to remote clients.
            if getattr(promise.outcome, "code", None) == Code.UNAVAILABLE:
                promise.outcome = make_error()
        self._notify_callers()

    def _shut_down(self) -> None:
        """Wake everyone waiting in ``close`` and reject any further jobs."""
        self._worker_queue.put(None)
        if self.temporary:
            shutil.rmtree(self.directory, ignore_errors=True)
        open_stores.stores.pop(self, None)
        if self.make_error is None:
            self.make_error = _closed_error
        if self._opening is not None:
            self._opening.resolve(self.make_error())
        for waiter in self._close_waiters:
            waiter.resolve(None)
        self._notify_callers()
        self._exited = True
        self._reject_jobs()

    def _reject_jobs(self) -> None:
        """Reject jobs that were posted too late; runs on any thread."""
        with suppress(Empty):
            while True:
                if (promise := self._jobs.get(False)[1]) is not None:
                    self._reject(promise)

    def _reject(self, promise: Promise) -> None:
        succeeded = promise.awaits_close and not self.forked
        promise.finish(None if succeeded else (self.make_error or _closed_error)())


def _closed_error() -> RevstoreError:
    return ClosedError("the store is closed")


def _forked_error() -> RevstoreError:
    return Unavailable(
        "a store cannot be used across a fork; open it after the fork, or with "
        "shared=True; a child then needs its own watches, iterators and leases"
    )


def _failure_error(failure: Exception) -> RevstoreError:
    return _poisoned_error(
        f"the store has failed; close and reopen it: {failure}", failure
    )


def _replay_error(failure: Exception) -> RevstoreError:
    if isinstance(failure, ConfigError | PluginError):
        return failure  # The log is not at fault.
    return _poisoned_error(f"the log cannot be replayed: {failure}", failure)


def _poisoned_error(text: str, cause: Exception) -> RevstoreError:
    error = PoisonedError(text)
    error.__cause__ = cause
    return error


def _resume_quarantine(replica: Replica) -> None:
    """Attach the checks of integrity if the directory is an outvoted member's."""
    settings = replica.settings
    if RepairFiles.of(settings).read_note(OUTVOTED) is not None:
        from revstore_member.server.features import Features
        from revstore_member.server.hookspecs import Opening, Setup

        Features(["integrity"]).attach(replica, Setup(settings), Opening(settings))
