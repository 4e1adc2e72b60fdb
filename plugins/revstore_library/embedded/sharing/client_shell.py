"""The shell of ``shared="process"``: a separate process owns the store."""

from __future__ import annotations

from contextlib import suppress
from math import inf

from revstore.common import native
from revstore.errors import RevstoreError, StorageError, Unavailable, UsageError
from revstore.plugin.manager import PluginManager
from revstore_library.client.shared_files import SharedFiles, is_locked
from revstore_library.embedded.open_stores import EXIT_WAIT_S
from revstore_library.embedded.promises import Promise
from revstore_library.embedded.sharing.client_files import ClientFile, live_clients
from revstore_library.embedded.sharing.launch import Launch, launch
from revstore_library.embedded.sharing.standby import EXIT_POLL_S, RETRY_S, StandbyShell
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import MemberSettings

RETRY_MAX_S = 4.0
"""The pause after a failed start doubles up to this, since each one loads Python."""
START_S = 3.0
"""A start that has produced no owner by then is taken for suspended or stuck."""
PROBE_S = 0.2
"""The same for another client's test of the lock, which takes microseconds."""


class ClientShell(StandbyShell):
    """Starts an owner process when the store has no owner."""

    def __init__(
        self,
        settings: MemberSettings,
        plugins: PluginManager | None,
        opened_at: str,
        lock_deadline: float | None,
        call_timeout_s: float | None,
    ) -> None:
        """Raises the errors of ``StandbyShell``, or UsageError."""
        if plugins is not None:
            raise UsageError(
                'with shared="process", the store runs in another process, which loads '
                "only installed plugins; leave out plugins=, or pass shared=True"
            )
        # An owner that is about to end would still hold us to its settings.
        wait_s = min(EXIT_WAIT_S, call_timeout_s or inf)
        _outwait_abandoned_owner(
            SharedFiles(settings.data_dir), wait_s, is_patient=False
        )
        super().__init__(settings, None, opened_at, lock_deadline, call_timeout_s)
        self._launch: Launch | None = None
        self._retry_s = RETRY_S
        self._blocked: tuple[int, float] | None = None
        """The inode of the locked file that keeps us from starting an owner, and since when."""
        self._has_timed_out = False
        try:
            self._file: ClientFile | None = ClientFile(self._files)
        except OSError as exc:
            self._registration.close()
            raise StorageError(f"data directory {self.directory}: {exc}") from exc

    def keep_lease(self, lease_id: int) -> None:
        if (file := self._file) is not None:
            file.keep(lease_id)

    def release_lease(self, lease_id: int) -> None:
        if (file := self._file) is not None:
            file.release(lease_id)

    def _open_member(self) -> Replica:
        """Stand by until the store closes, and then raise ClosedError."""
        return self._stand_by(self._try_start_owner)

    @property
    def _is_starting_owner(self) -> bool:
        return self._launch is not None and self._launch.is_working

    def _try_attach(self, opening: Promise, deadline: float) -> None:
        if self._launch is not None:
            deadline = max(deadline, self._launch.due_at)
        try:
            super()._try_attach(opening, deadline)
        except Unavailable:
            self._has_timed_out = True
            raise

    def _try_start_owner(self) -> None:
        try:
            if self._launch is None:
                self._launch_if_needed()
            elif self._launch.is_done():
                self._finish_launch(self._launch)
        except RevstoreError as exc:
            self._on_failed_start(exc)
        except OSError as exc:
            self._on_failed_start(StorageError(f"cannot start the owner: {exc}"))

    def _launch_if_needed(self) -> None:
        files = self._files
        if is_locked(files.beacon):
            self._blocked = None
            return
        if self._owner_answers():
            # It had no room for a beacon.
            self._blocked = None
            self._next_attempt = self.clock.now() + RETRY_S
            return
        is_starting = is_locked(files.process)
        if not is_starting:
            self._launch = launch(files, self.settings, self._lock_wait_s())
        if self._launch is None:
            self._break_stale_lock(START_S if is_starting else PROBE_S)
        else:
            self._blocked = None

    def _break_stale_lock(self, patience_s: float) -> None:
        """Remove ``SharedFiles.process`` if a suspended process seems to hold it.

        A mistake is harmless: of two owner processes, the slower one ends at once.
        """
        now = self.clock.now()
        with suppress(FileNotFoundError):
            inode = self._files.process.stat().st_ino
            # Another file means that another client has just started over.
            if self._blocked is None or self._blocked[0] != inode:
                self._blocked = inode, now
            elif now >= self._blocked[1] + patience_s:
                self._blocked = None
                self._files.process.unlink()

    def _on_failed_start(self, error: RevstoreError) -> None:
        """Raise the error in ``open``, unless the process was merely killed."""
        may_pass = isinstance(error, Unavailable) and self._retry_s < RETRY_MAX_S
        if self._opening is not None and not may_pass:
            raise error
        self._note_obstacle(error)
        self._next_attempt = self.clock.now() + self._retry_s
        self._retry_s = min(2 * self._retry_s, RETRY_MAX_S)

    def _finish_launch(self, done: Launch) -> None:
        self._launch = None
        done.close()
        if error := done.error():
            raise error
        self.attachment.obstacle = ""
        self._retry_s = RETRY_S

    def _lock_wait_s(self) -> float | None:
        if self._lock_deadline is None:
            return None
        now: float = self.clock.now()
        return max(self._lock_deadline - now, 0.0)

    def _leave(self) -> None:
        """The last client waits for the owner, so that the directory is free afterwards."""
        super()._leave()
        file, self._file = self._file, None
        if file is not None:
            file.leave()
        if self._launch is not None:
            self._launch.close()
        if not self._has_timed_out:  # An owner that is stuck would not end either.
            _outwait_abandoned_owner(self._files, EXIT_WAIT_S, is_patient=True)


def _outwait_abandoned_owner(
    files: SharedFiles, wait_s: float, *, is_patient: bool
) -> None:
    """With ``is_patient``, each sign of progress restarts the time limit."""
    deadline = native.monotonic() + wait_s
    progress = files.read_progress()
    with suppress(OSError):
        while is_locked(files.process) and native.monotonic() < deadline:
            if any(live_clients(files)):
                return
            native.sleep(EXIT_POLL_S)
            previous, progress = progress, files.read_progress()
            if is_patient and progress > previous:
                deadline = native.monotonic() + wait_s
