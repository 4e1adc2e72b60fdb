"""The embedded shell: drives a member on a dedicated thread.

Callers reach the thread through its ``inbox``, and ``life_cycle`` has its phases.

Invariants:

1. Only the store's thread opens, drives and closes the member. Python runs no signal
   handlers on that thread.
2. The store's thread never waits for a lock that a caller can hold, except that the
   backend waits for reads before it unmaps a file; see ``Inbox.on_long_wait``.
3. No matter how the thread exits, every job gets a result and the data directory is
   unlocked.
"""

from __future__ import annotations

import heapq
import logging
import os
import shutil
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from revstore.common import logs, native
from revstore.common.clock import MonotonicClock
from revstore.common.fork import guard_forks, notice_fork
from revstore.common.native import (
    Empty,
    SimpleQueue,
    Thread,
    get_ident,
    start_new_thread,
)
from revstore.errors import ApiError, ClosedError, Code, LockedError, Unavailable
from revstore.plugin.manager import PluginManager
from revstore_library.embedded import full_disk, open_stores
from revstore_library.embedded.inbox import Inbox
from revstore_library.embedded.life_cycle import (
    RUNNING,
    Trigger,
    failure_error,
    replay_error,
)
from revstore_library.embedded.lock_free_reads import HeadReader
from revstore_library.embedded.member_start import MemberStart
from revstore_library.embedded.promises import Promise
from revstore_library.embedded.services import preload_services
from revstore_library.embedded.upkeep import Upkeep
from revstore_member.replica.mode import EMBEDDED
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup.member import OpenMember, close_member

LOG = logs.get(__name__)

T = TypeVar("T")

LISTENER_POLL_S = 0.005
SHORT_SCRIPT_S = 1.0
"""A store that is open for longer loads all its services. By their first call, the
program may have run out of file descriptors, or an upgrade may have replaced them."""
JOBS_PER_ITERATION = 1_000
"""Maximum number of jobs to run before pumping the replica."""


class EmbeddedShell(Inbox):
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
        super().__init__(os.path.realpath(settings.data_dir), opened_at, self.clock)
        self.close_errors: list[Exception] = []
        """The error of the final write, until ``close`` has raised it."""
        self.temporary = False
        """True if the directory is deleted when the store is closed."""
        self._lock_deadline = lock_deadline
        """When to stop waiting for the directory lock; None waits forever."""
        self._plugins = plugins
        self._worker_queue: SimpleQueue[Any] = SimpleQueue()
        """Tasks from ``run_in_thread``; None stops the worker."""
        self._worker_tasks = 0
        self._pending: set[Promise] = set()
        self._close_waiters: list[Promise] = []
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._timer_sequence = 0
        self._next_tick = self._wait_s = 0.0
        self._pump_requested = False
        self._opening: Promise | None = None
        """The promise of the caller that waits in ``open``, until it is resolved."""
        self._member: OpenMember | None = None

    # ----- called by application threads

    def open(self, promise: Promise | None) -> None:
        """Start the threads; ``promise`` is resolved once the store is open."""
        self._opening = promise
        try:
            start_new_thread(self._start, ())
        except RuntimeError as exc:
            raise Unavailable(f"cannot start the store's thread: {exc}") from exc

    def after_fork_in_child(self) -> None:
        """See ``Forkable``."""
        super().after_fork_in_child()
        open_stores.stores.pop(self, None)

    # ----- called by the replica (``Shell``)

    def request_pump(self) -> None:
        """See ``Shell``."""
        self._pump_requested = True

    def wake(self) -> None:
        """See ``Shell``."""
        self._jobs.put((self.request_pump, None))

    def call_from_thread(self, work: Callable[[], None]) -> None:
        """See ``Shell``."""
        self._jobs.put((work, None))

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
        start = MemberStart(self.settings, self._plugins)
        try:
            member = start.open(
                self,
                self.mode,
                may_wait=self._may_wait_for_lock,
                is_canceled=lambda: self.will_close,
                on_batch=self._on_converted_batch,
            )
        except LockedError as exc:
            raise open_stores.add_advice(exc, self) from exc
        self._member = member  # From here on, a failure closes it.
        start.attach(member.replica, self.post_call)
        self.head = HeadReader(member.replica)
        self._upkeep = Upkeep(member, self._was_closed())
        return member.replica

    def _may_wait_for_lock(self) -> bool:
        if self.closing:
            return False
        return self._lock_deadline is None or self.clock.now() < self._lock_deadline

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
        if replica.lifecycle.stopped:
            return True
        if not self.closing:
            return False
        replica.shrinking.stop()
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
        elif self.phase is not RUNNING:
            promise.resolve(self.make_error())
        else:
            self._pending.add(promise)
            try:
                begin(replica, promise)
            except Exception as exc:
                promise.resolve(exc)

    def _notify_callers(self) -> None:
        member = self._member
        if member is not None and member.replica.lifecycle.stopped:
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

    def _fail(self, error: BaseException) -> None:
        """Stop after an internal failure."""
        if self._member is None:
            advised = full_disk.with_advice(error, self.settings)
            self._begin_failing(lambda: advised)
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
            factory = failure_error if self._opening is None else replay_error
            failure = full_disk.with_advice(failure, self.settings)
            self._begin_failing(partial(factory, failure))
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
        for promise in self._pending:
            promise.resolve(self.make_error())
        for promise in self.ready:
            # Replace the error that a stopped replica returns to remote clients.
            if getattr(promise.outcome, "code", None) == Code.UNAVAILABLE:
                promise.outcome = self.make_error()
        self._notify_callers()

    def _shut_down(self) -> None:
        """Wake everyone waiting in ``close`` and reject any further jobs."""
        self._worker_queue.put(None)
        if self.temporary:
            shutil.rmtree(self.directory, ignore_errors=True)
        open_stores.stores.pop(self, None)
        self._advance(Trigger.CLOSE)
        if self._opening is not None:
            self._opening.resolve(self.make_error())
        for waiter in self._close_waiters:
            waiter.resolve(None)
        self._notify_callers()
        self._mark_exited()
