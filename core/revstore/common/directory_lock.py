"""An exclusive lock on a directory.

The lock is released when its owner exits, even after a fork, because child processes
close the inherited file. The pid in the file is only used for error messages.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from revstore.common import native
from revstore.common.fork import guard_forks, no_fork
from revstore.common.platform import check_platform, try_lock, unlock
from revstore.errors import LockedError

_PID_BYTES_MAX = 20
_IN_USE_ATTEMPTS = 20
_IN_USE_RETRY_S = 0.005

_held_locks: set[tuple[int, int]] = set()
"""The device and inode of each file this process has locked. Comparing pids is not
enough, because processes in different containers can have the same pid."""


class InUseLock:
    """A shared lock on a directory itself, until ``release``.

    systemd-tmpfiles deletes old files in /tmp and elsewhere, but skips such a directory
    and all below it. No data depends on this lock, so a failure to get it is ignored.
    """

    _handle = -1

    def acquire(self, directory: Path) -> None:
        guard_forks(self)
        with suppress(OSError):
            with no_fork:
                self._handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
            # The cleaner locks a directory while it looks inside.
            for _ in range(_IN_USE_ATTEMPTS):
                if try_lock(self._handle, shared=True):
                    return
                native.sleep(_IN_USE_RETRY_S)

    def release(self) -> None:
        """Idempotent. In a forked child, the parent keeps the lock."""
        # ``pop`` is atomic, so only one thread closes the descriptor.
        if (handle := vars(self).pop("_handle", -1)) >= 0:
            os.close(handle)

    after_fork_in_child = release


class DirectoryLock:
    """An exclusive lock on a file, which is held until ``release``."""

    def __init__(self, file: Path) -> None:
        """Acquire the lock, creating the file if necessary.

        Raises:
            LockedError: another store holds the lock; the message includes its pid.
            ConfigError: this system cannot lock files.
            OSError: the file cannot be created or locked.
        """
        check_platform()
        self._file = file
        self._acquired = False
        self._handle = -1
        self._in_use = InUseLock()
        self._release_mutex = native.Lock()
        is_new = not file.exists()
        guard_forks(self)
        try:
            while not self._acquire():
                self.release()
            self._in_use.acquire(file.parent)
        except LockedError:
            self.release()
            raise
        except BaseException:
            self.release(remove=is_new)
            raise

    def _acquire(self) -> bool:
        """Lock the file; return False if its previous owner removed it first."""
        with no_fork:
            self._handle = os.open(self._file, os.O_RDWR | os.O_CREAT, 0o600)
        if not try_lock(self._handle):
            raise LockedError(self._error_message())
        if not self._is_in_place(self._handle):
            return False
        self._acquired = True
        _held_locks.add(_file_id(os.fstat(self._handle)))
        os.truncate(self._handle, 0)
        os.write(self._handle, b"%d\n" % os.getpid())
        return True

    def _is_in_place(self, handle: int) -> bool:
        try:
            return _file_id(os.stat(self._file)) == _file_id(os.fstat(handle))
        except FileNotFoundError:
            return False

    def _error_message(self) -> str:
        directory = self._file.parent
        if _file_id(os.fstat(self._handle)) in _held_locks:
            return (
                f"{directory} is already open in this process (pid {os.getpid()}); "
                "reuse that store, or close it first"
            )
        owner = os.read(self._handle, _PID_BYTES_MAX).strip().decode("ascii", "replace")
        return (
            f"{directory} is open in another process (pid {owner or 'unknown'}); stop "
            "it, or use another directory"
        )

    def release(self, *, remove: bool = False) -> None:
        """Release the lock, optionally deleting the file. Idempotent."""
        self._in_use.release()
        with self._release_mutex:
            handle, self._handle = self._handle, -1
        if handle < 0:
            return
        try:
            if self._acquired:
                _held_locks.discard(_file_id(os.fstat(handle)))
            if remove and self._is_in_place(handle):
                self._file.unlink(missing_ok=True)
            # Unlock explicitly, since a child forked by C code may have the file open.
            unlock(handle)
        except OSError:
            pass  # Closing the file releases the lock, too.
        finally:
            os.close(handle)

    def after_fork_in_child(self) -> None:
        """Close the inherited file; the parent keeps the lock."""
        _held_locks.clear()
        self._release_mutex = native.Lock()
        handle, self._handle = self._handle, -1
        if handle >= 0:
            os.close(handle)


def _file_id(status: os.stat_result) -> tuple[int, int]:
    return status.st_dev, status.st_ino
