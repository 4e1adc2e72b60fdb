"""The shell of a shared store: stands by, and then owns the store until it closes.

Invariants:

1. The owner holds ``SharedFiles.owner`` and the directory's lock. Only the kernel takes
   them from a process, so a suspended owner is never replaced.
2. The socket listens only while the member is ready, and it is drained before the
   member stops.
3. While it owns the store, the thread runs an event loop for the socket. Each
   iteration of ``EmbeddedShell`` is then one callback, a *turn*.
4. A shell never owns the store twice. If it fails on a full disk, the next call in its
   process starts a successor, as in a forked child.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from math import inf
from typing import Any

from revstore.common import logs, native
from revstore.common.directory_lock import DirectoryLock
from revstore.common.fork import guard_forks
from revstore.errors import (
    ClosedError,
    LockedError,
    RevstoreError,
    StorageError,
    Unavailable,
)
from revstore.interfaces.channel import NotSent
from revstore.plugin.manager import PluginManager
from revstore_client.native_loop import NativeLoop
from revstore_client.shared_files import TRANSPORT, SharedFiles
from revstore_embedded import disk_guard
from revstore_embedded.lock_free_reads import HeadReader
from revstore_embedded.promises import Promise, ThreadPromise
from revstore_embedded.sharing import inherited_sockets, uwsgi_master
from revstore_embedded.sharing.attachment import Attachment
from revstore_embedded.sharing.beacon import Beacon
from revstore_embedded.sharing.gathering import Gathering
from revstore_embedded.sharing.registration import Registration
from revstore_embedded.sharing.service import OwnerService
from revstore_embedded.sharing.waking_queue import Pipe, WakingQueue
from revstore_embedded.sharing.worker_exit import close_at_worker_exit
from revstore_embedded.store_thread import EmbeddedShell
from revstore_library.calls import Call
from revstore_replica.mode import SHARED
from revstore_replica.replica import Replica
from revstore_replica.settings import MemberSettings

LOG = logs.get(__name__)

POLL_S = 0.025
"""How often a process that stands by tries the owner's lock."""
RETRY_S = 0.5
"""The pause after a failed takeover, in which other processes can try."""
FILE_CHECK_S = 0.25
"""How often the owner checks that its directory and socket are still in place."""
PROBE_TIMEOUT_S = 1.0
TIMER_SLACK_S = 0.001


class SharedShell(EmbeddedShell):
    """One process's part in a shared store; see the invariants above."""

    mode = SHARED

    def __init__(
        self,
        settings: MemberSettings,
        plugins: PluginManager | None,
        opened_at: str,
        lock_deadline: float | None,
        call_timeout_s: float | None,
    ) -> None:
        """Raises the errors of ``Registration``, or PluginError."""
        super().__init__(settings, plugins, opened_at, lock_deadline)
        self._jobs: WakingQueue = WakingQueue()
        self.owned_head: HeadReader | None = None
        """Set once this process is the owner; jobs may then be posted."""
        self.successor: dict[None, SharedShell] = {}
        """Holds the shell that replaces this one; ``setdefault`` is atomic."""
        self._files = SharedFiles(self.directory)
        self._transport = (plugins or PluginManager()).make_transport(TRANSPORT)
        self._registration = Registration(self._files, settings)
        self.attachment = Attachment(self._files, self._transport, call_timeout_s)
        self._ran_out_of_space = False
        self._next_attempt = -inf
        """The earliest time for another takeover."""
        self._ownership: DirectoryLock | None = None
        self._beacon: Beacon | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._has_turn = False
        """True while a turn is scheduled or running."""
        self._gathering = Gathering(self.clock)
        self._timer: asyncio.TimerHandle | None = None
        guard_forks(self)
        close_at_worker_exit()
        uwsgi_master.leave_before_forks(self)

    def after_fork_in_child(self) -> None:
        """See ``Forkable``."""
        super().after_fork_in_child()
        self.owned_head = self._jobs.pipe = None
        inherited_sockets.release_all()

    def leave_until_next_call(self) -> None:
        """Close the store, and let this process join it again as a child would."""
        if self.will_close or self.make_error is not None:
            return
        self.close_soon()
        promise = ThreadPromise(self)
        self.when_closed(promise)
        promise.wait()
        self.closing = False
        self.owned_head = None
        super().after_fork_in_child()

    @property
    def needs_successor(self) -> bool:
        """True if this shell has ended, but the program may go on using the store."""
        return self.forked or self._ran_out_of_space

    def make_successor(self) -> SharedShell:
        """Return a new shell with the same settings. Raises: ClosedError, or as above."""
        if self.closing:
            raise ClosedError("the store is closed")
        timeout_s = self.attachment.timeout_s
        return type(self)(self.settings, self._plugins, self.opened_at, 0.0, timeout_s)

    def keep_lease(self, lease_id: int) -> None:
        """Called on an application thread, as the attachment starts renewing a lease."""

    def release_lease(self, lease_id: int) -> None:
        """The opposite of ``keep_lease``."""

    # ----- calling the owner, from application threads

    def call_blocking(self, call: Call[Any]) -> Any:
        """Return the owner's response. Raises: as ``Attachment.call``."""
        response = self.attachment.maybe_call_here(call)
        if response is None:
            response = self.run_blocking(partial(self.attachment.call, call))
        return response

    def run_blocking(self, function: Callable[[], Awaitable[Any]]) -> Any:
        promise = ThreadPromise(self)
        with self.running(function, promise):
            return promise.wait()

    @contextmanager
    def running(
        self, function: Callable[[], Awaitable[Any]], promise: Promise
    ) -> Iterator[None]:
        """Run a function on the attachment's thread, while the block awaits it."""
        self.check_open()
        try:
            self.attachment.start(function, promise)
            yield
        except BaseException:
            self.attachment.abandon(promise)
            raise

    # ----- standing by

    def _open_member(self) -> Replica:
        """Wait for this process's turn as the owner. Raises ClosedError if it closes."""
        patience_s = self.attachment.timeout_s or inf
        lock_deadline = inf if self._lock_deadline is None else self._lock_deadline
        deadline = max(lock_deadline, self.clock.now() + patience_s)
        progress = self._files.read_progress()
        while not self.will_close:
            self._registration.check_in_place()
            is_due = self.clock.now() >= self._next_attempt
            if is_due and (replica := self._try_take_over()) is not None:
                return replica
            if self._opening is not None:
                previous, progress = progress, self._files.read_progress()
                if progress > previous or self._is_starting_owner:
                    deadline = max(deadline, self.clock.now() + patience_s)
                self._try_attach(self._opening, deadline)
            native.finish_closes()
            native.sleep(POLL_S)
        raise ClosedError("the store is closed")

    @property
    def _is_starting_owner(self) -> bool:
        """True while a process that this one has started is seen to open the store."""
        return False

    def _try_lock(self) -> bool:
        # An owner would probably fail, and this process would lose its streams with it.
        if self.attachment.has_streams and disk_guard.is_full(self.settings):
            self.attachment.obstacle = "the disk is full"
            return False
        try:
            self._ownership = DirectoryLock(self._files.owner)
        except LockedError:
            pass
        except OSError as exc:  # A full disk, or a lack of descriptors, may pass.
            self._note_obstacle(exc)
        else:
            self._beacon = Beacon(self._files.beacon)
        return self._ownership is not None

    def _try_take_over(self) -> Replica | None:
        if not self._try_lock():
            return None
        try:
            return super()._open_member()
        except RevstoreError as exc:
            if self._opening is not None or self._member is not None:
                raise
            self._note_obstacle(exc)
            self._release_ownership()
            self._next_attempt = self.clock.now() + RETRY_S
            return None

    def _on_converted_batch(self) -> None:
        super()._on_converted_batch()
        self._files.report_progress()  # Other processes then keep waiting.

    def _was_closed(self) -> bool:
        return self._files.reopened.exists()

    def _note_obstacle(self, error: Exception) -> None:
        obstacle = f"this process cannot take the store over: {error}"
        if obstacle != self.attachment.obstacle:
            self.attachment.obstacle = obstacle
            LOG.error(obstacle)

    def _try_attach(self, opening: Promise, deadline: float) -> None:
        """Finish opening if another process serves the store."""
        if self._owner_answers():
            self._opening = None
            opening.finish(None)
            return
        if self.clock.now() >= deadline:
            silence = self.attachment.describe_silence()
            raise Unavailable(f"{silence}; if it is still starting, raise timeout_s")

    def _owner_answers(self) -> bool:
        try:
            self._transport.dial_blocking(
                self._files.socket_url, PROBE_TIMEOUT_S
            ).close()
        except NotSent:
            return False
        return True

    # ----- owning

    def _drive(self, replica: Replica) -> None:
        self._replica = replica
        self._service = OwnerService(replica, self._files, not self._was_closed())
        self._is_ready = asyncio.Event()
        self._is_leaving = asyncio.Event()
        loop = self._loop = NativeLoop()
        try:
            loop.run_until_complete(self._serve(loop))
        finally:
            self._loop = self._jobs.pipe = None
            loop.close()
        while not self._should_exit(replica):
            self._run_once(replica)
        if self.owned_head is not None and not replica.stopped:
            self._service.pass_on_lease_deadlines()

    async def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        pipe = self._jobs.pipe = Pipe()
        loop.add_reader(pipe.reading, self._on_wake, pipe)
        self._replica.read(self._on_first_read)
        self._request_turn()
        await self._wait_until_ready()
        if self._is_leaving.is_set():
            return
        await self._service.start(self._transport)
        self.owned_head = self.head
        self.attachment.obstacle = ""
        super()._on_ready()
        self._request_turn()
        await self._watch_files()
        await self._service.stop()

    async def _wait_until_ready(self) -> None:
        """Report progress meanwhile, since many expired keys can take long to delete."""
        while not self._is_ready.is_set():
            applied = self._replica.applied
            with suppress(TimeoutError):
                async with asyncio.timeout(FILE_CHECK_S):
                    await self._is_ready.wait()
            if self._replica.applied > applied and not self._is_ready.is_set():
                self._files.report_progress()

    async def _watch_files(self) -> None:
        """Until the owner leaves, react to deleted files and to the clients' leases."""
        while not self._is_leaving.is_set():
            with suppress(TimeoutError):
                async with asyncio.timeout(FILE_CHECK_S):
                    await self._is_leaving.wait()
            try:
                self._registration.check_in_place()
            except StorageError as error:
                # Another store may appear at this path, and we would change its files.
                self._fail(error)
                return
            await self._service.restore_socket(self._transport)
            self._service.renew_kept_leases()

    def _on_ready(self) -> None:
        self._is_ready.set()

    def request_pump(self) -> None:
        """See ``Shell``."""
        self._pump_requested = True
        if not self._has_turn:
            self._request_turn()

    def schedule(self, work: Callable[[], None], delay_s: float = 0.0) -> None:
        """See ``Shell``."""
        super().schedule(work, delay_s)
        self._request_turn()

    def _request_turn(self) -> None:
        if not self._has_turn and self._loop is not None:
            self._has_turn = True
            self._loop.call_soon(self._turn)

    def _on_wake(self, pipe: Pipe) -> None:
        os.read(pipe.reading, 4096)
        if not self._has_turn:
            self._turn()

    def _on_timer(self) -> None:
        self._timer = None
        self._request_turn()

    def _turn(self) -> None:
        replica = self._replica
        self._has_turn = True
        if self._gathering.should_wait(replica.queued_proposals, self._jobs.qsize()):
            self._has_turn = False
            self._request_turn()
            return
        try:
            if not replica.stopped:
                self._wait_s = 0.0  # The event loop does the waiting.
                self._run_once(replica)
                self._service.check_compaction()
        except BaseException as exc:
            self._fail(exc)
        if self.closing or replica.stopped:
            self._is_leaving.set()
            self._is_ready.set()
        if not replica.stopped:
            self._has_turn = False
            self._plan_next_turn()

    def _plan_next_turn(self) -> None:
        assert self._loop is not None
        if self.ready:
            self._notify_callers()
        if self._pump_requested or not self._wait_s or not self._jobs.empty():
            self._request_turn()
            return
        due = self._loop.time() + self._wait_s
        if self._timer is not None and self._timer.when() > due + TIMER_SLACK_S:
            self._timer.cancel()
            self._timer = None
        if self._timer is None:
            self._timer = self._loop.call_at(due, self._on_timer)

    # ----- closing

    def _release_ownership(self) -> None:
        ownership, self._ownership = self._ownership, None
        if ownership is not None:
            ownership.release(remove=True)
        if self._beacon is not None:
            self._beacon.close()

    def _fail(self, error: BaseException) -> None:
        if self._member is None and self.will_close:
            self._begin_closing()
        else:
            super()._fail(error)

    def _close_member(self) -> None:
        failure = self._member and self._member.replica.failure
        if failure and self._opening is None and not self.closing:
            self._ran_out_of_space = disk_guard.explains(failure, self.settings)
        if self._ran_out_of_space:
            self.owned_head = None
        super()._close_member()

    def _shut_down(self) -> None:
        self._release_ownership()
        if not self._ran_out_of_space:
            self._begin_closing()
        self._leave()
        super()._shut_down()

    def _leave(self) -> None:
        assert self.make_error is not None
        self.attachment.close(self.make_error)
        self._registration.close()
