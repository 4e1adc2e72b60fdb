"""The shell of ``shared=True``: stands by, and then owns the store until it closes.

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
from collections.abc import Callable
from contextlib import suppress

from revstore.common.directory_lock import DirectoryLock
from revstore.errors import (
    LockedError,
    RevstoreError,
    StorageError,
)
from revstore.plugin.manager import PluginManager
from revstore_library.client.native_loop import NativeLoop
from revstore_library.embedded import full_disk
from revstore_library.embedded.sharing.beacon import Beacon
from revstore_library.embedded.sharing.gathering import Gathering
from revstore_library.embedded.sharing.service import OwnerService
from revstore_library.embedded.sharing.standby import RETRY_S, StandbyShell
from revstore_library.embedded.sharing.waking_queue import Pipe
from revstore_member.replica.mode import SHARED
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import MemberSettings

FILE_CHECK_S = 0.25
"""How often the owner checks that its directory and socket are still in place."""
TIMER_SLACK_S = 0.001


class SharedShell(StandbyShell):
    """Takes the store over when it has no owner; see the invariants above."""

    mode = SHARED

    def __init__(
        self,
        settings: MemberSettings,
        plugins: PluginManager | None,
        opened_at: str,
        lock_deadline: float | None,
        call_timeout_s: float | None,
    ) -> None:
        """Raises the errors of ``StandbyShell``."""
        super().__init__(settings, plugins, opened_at, lock_deadline, call_timeout_s)
        self._ownership: DirectoryLock | None = None
        self._beacon: Beacon | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._has_turn = False
        """True while a turn is scheduled or running."""
        self._gathering = Gathering(self.clock)
        self._timer: asyncio.TimerHandle | None = None

    # ----- taking over

    def _open_member(self) -> Replica:
        """Wait for this process's turn as the owner. Raises ClosedError if it closes."""
        return self._stand_by(self._try_take_over)

    def _try_lock(self) -> bool:
        # An owner would probably fail, and this process would lose its streams with it.
        if self.attachment.has_streams and full_disk.is_full(self.settings):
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

    # ----- owning

    @property
    def published_revision(self) -> int:
        """See ``OwnerService``."""
        return self._service.published_revision

    def _drive(self, replica: Replica) -> None:
        self._replica = replica
        self._service = OwnerService(replica, self._files, not self._was_closed())
        self._is_ready = asyncio.Event()
        self._is_leaving = asyncio.Event()
        loop = self._loop = NativeLoop()
        try:
            loop.run_until_complete(self._serve(loop))
        finally:
            self._service.withdraw_stamps()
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
        lifecycle = replica.lifecycle
        try:
            if not lifecycle.stopped:
                self._wait_s = 0.0  # The event loop does the waiting.
                self._run_once(replica)
                self._service.check_compaction()
        except BaseException as exc:
            self._fail(exc)
        if self.closing or lifecycle.stopped:
            self._is_leaving.set()
            self._is_ready.set()
        if not lifecycle.stopped:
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

    def _close_member(self) -> None:
        failure = self._member and self._member.replica.failure
        if failure and self._opening is None and not self.closing:
            self._ran_out_of_space = full_disk.explains(failure, self.settings)
        if self._ran_out_of_space:
            self.owned_head = None
        super()._close_member()

    def _shut_down(self) -> None:
        self._release_ownership()
        super()._shut_down()
