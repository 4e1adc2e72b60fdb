"""The common part of the shells of a shared store.

A process *stands by* while another one owns the store. It sends its calls to the owner,
and its thread checks regularly that there still is one. The two shells differ in what
they do if there is none::

    StandbyShell
        SharedShell    shared=True        takes the store over
        ClientShell    shared="process"   starts an owner process
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from math import inf
from typing import Any

from revstore.common import logs, native
from revstore.common.fork import guard_forks
from revstore.errors import (
    ClosedError,
    Unavailable,
)
from revstore.interfaces.channel import NotSent
from revstore.plugin.manager import PluginManager
from revstore_library.client.shared_files import TRANSPORT, SharedFiles
from revstore_library.embedded.life_cycle import RUNNING, WITHOUT_THREAD
from revstore_library.embedded.lock_free_reads import HeadReader
from revstore_library.embedded.promises import Promise, ThreadPromise
from revstore_library.embedded.sharing import inherited_sockets, uwsgi_master
from revstore_library.embedded.sharing.attachment import Attachment
from revstore_library.embedded.sharing.local_copy import LocalCopy
from revstore_library.embedded.sharing.registration import Registration
from revstore_library.embedded.sharing.waking_queue import WakingQueue
from revstore_library.embedded.sharing.worker_exit import close_at_worker_exit
from revstore_library.embedded.store_thread import EmbeddedShell
from revstore_library.store.calls import Call
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import MemberSettings

LOG = logs.get(__name__)

POLL_S = 0.025
"""How often a process that stands by checks that the store has an owner."""
RETRY_S = 0.5
"""The pause after a failed attempt to get an owner, in which others can try."""
PROBE_TIMEOUT_S = 1.0
EXIT_POLL_S = 0.005


class StandbyShell(EmbeddedShell):
    """One process's part in a shared store. A subclass's thread calls ``_stand_by``."""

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
        self.successor: dict[None, StandbyShell] = {}
        """Holds the shell that replaces this one; ``setdefault`` is atomic."""
        self._files = SharedFiles(self.directory)
        self._transport = (plugins or PluginManager()).make_transport(TRANSPORT)
        self._registration = Registration(self._files, settings)
        self.attachment = Attachment(self._files, self._transport, call_timeout_s)
        self.local_copy = LocalCopy(self._files)
        self._ran_out_of_space = False
        self._next_attempt = -inf
        """The earliest time for another attempt to get an owner."""
        guard_forks(self)
        close_at_worker_exit()
        uwsgi_master.leave_before_forks(self)

    def after_fork_in_child(self) -> None:
        """See ``Forkable``."""
        super().after_fork_in_child()
        self.owned_head = self._jobs.pipe = None
        self.local_copy.close()
        inherited_sockets.release_all()

    def leave_until_next_call(self) -> None:
        """Close the store, and let this process join it again as a child would."""
        if self.will_close or self.phase is not RUNNING:
            return
        self.close_soon()
        promise = ThreadPromise(self)
        self.when_closed(promise)
        promise.wait()
        # The thread changes the phase once more after it has woken its waiters.
        while self.phase not in WITHOUT_THREAD:
            native.sleep(EXIT_POLL_S)
        self.closing = False
        self.owned_head = None
        super().after_fork_in_child()

    @property
    def needs_successor(self) -> bool:
        """True if this shell has ended, but the program may go on using the store."""
        return self.forked or self._ran_out_of_space

    def make_successor(self) -> StandbyShell:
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

    def _stand_by(self, ensure_owner: Callable[[], Replica | None]) -> Replica:
        """Call ``ensure_owner`` regularly, until it has made this process the owner.

        Meanwhile, ``open`` finishes as soon as another process serves the store.
        Raises ClosedError when the store closes.
        """
        patience_s = self.attachment.timeout_s or inf
        lock_deadline = inf if self._lock_deadline is None else self._lock_deadline
        deadline = max(lock_deadline, self.clock.now() + patience_s)
        progress = self._files.read_progress()
        while not self.will_close:
            self._registration.check_in_place()
            is_due = self.clock.now() >= self._next_attempt
            if is_due and (replica := ensure_owner()) is not None:
                self.local_copy.close()
                return replica
            self.local_copy.follow_owner()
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

    def _note_obstacle(self, error: Exception) -> None:
        obstacle = f"this process cannot take the store over: {error}"
        if obstacle != self.attachment.obstacle:
            self.attachment.obstacle = obstacle
            LOG.error(obstacle)

    def _try_attach(self, opening: Promise, deadline: float) -> None:
        """Finish opening if another process serves the store."""
        if self._owner_answers():
            # It may have started only just now.
            self.local_copy.follow_owner(PROBE_TIMEOUT_S)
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

    # ----- closing

    def _fail(self, error: BaseException) -> None:
        if self._member is None and self.will_close:
            self._begin_closing()
        else:
            super()._fail(error)

    def _shut_down(self) -> None:
        if not self._ran_out_of_space:
            self._begin_closing()
        self._leave()
        super()._shut_down()

    def _leave(self) -> None:
        assert self.phase is not RUNNING
        self.attachment.close(self.make_error)
        self.local_copy.close()
        self._registration.close()
