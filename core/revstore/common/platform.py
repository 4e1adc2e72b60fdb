"""All platform-specific file operations; see docs/install.md.

Functions in ``os`` are looked up on every call, so that tests can remove them.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from revstore.common import native
from revstore.errors import ConfigError

try:
    import fcntl
except ModuleNotFoundError:  # Windows
    fcntl = None  # type: ignore[assignment]  # mypy assumes POSIX

_NOT_SUPPORTED = frozenset(
    {errno.EINVAL, errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY}
)


LARGE_FILE_BYTES = 4 << 20


def check_platform() -> None:
    """Raise ConfigError if this system lacks the file locks a data directory needs."""
    if fcntl is None:
        raise ConfigError(
            "data directories are not supported on this system: revstore requires "
            "Linux or macOS; on Windows use WSL, or connect to a server with "
            "revstore.client"
        )


def sync_file(handle: int) -> None:
    """Make an open file's contents and size durable. Raises: OSError."""
    if hasattr(os, "fdatasync") and not hasattr(fcntl, "F_FULLFSYNC"):
        os.fdatasync(handle)
    else:
        _sync_fully(handle)


def _sync_fully(handle: int) -> None:
    # On macOS, fsync does not flush the drive's cache.
    full_sync = getattr(fcntl, "F_FULLFSYNC", None)
    if full_sync is not None:
        try:
            fcntl.fcntl(handle, full_sync)
            return
        except OSError as exc:
            if exc.errno not in _NOT_SUPPORTED:
                raise
    os.fsync(handle)


def sync_directory(path: Path) -> None:
    """Make a directory's entries durable. Raises: OSError."""
    handle = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        _sync_fully(handle)
    except OSError as exc:
        # Some network file systems update entries synchronously and reject fsync.
        if exc.errno not in _NOT_SUPPORTED:
            raise
    finally:
        os.close(handle)


def make_durable(path: Path) -> None:
    """Durably create a private directory and any missing parents. Raises: OSError."""
    if not path.is_dir():
        make_durable(path.parent)
        path.mkdir(mode=0o700, exist_ok=True)
        sync_directory(path.parent)


def reserve(handle: int, size: int) -> None:
    """Zero-extend a file to at least ``size`` bytes. Raises: OSError.

    If the file system cannot preallocate, a later write may still run out of space.
    """
    if hasattr(os, "posix_fallocate"):
        try:
            os.posix_fallocate(handle, 0, size)
        except OSError as exc:
            if exc.errno not in _NOT_SUPPORTED:
                raise
    if os.fstat(handle).st_size < size:
        os.ftruncate(handle, size)


def remove_file(path: Path) -> None:
    """Remove a file without waiting for its space to be freed. Raises: OSError.

    Freeing takes about a millisecond per megabyte, and is done by the last ``close``.
    """
    if os.path.islink(path):  # Opening it would fail if its target is gone.
        os.remove(path)
        return
    handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    is_large = False
    try:
        is_large = os.fstat(handle).st_size >= LARGE_FILE_BYTES
        os.remove(path)
    finally:
        if is_large:
            free_in_background(partial(os.close, handle))
        else:
            os.close(handle)


def free_in_background(close: Callable[[], None]) -> None:
    """Run a function that closes a removed file on a new thread, if possible."""
    try:
        native.Thread(target=close, name="revstore-free").start()
    except RuntimeError:  # Python is exiting, or there are too many threads.
        close()


def try_lock(handle: int, *, shared: bool = False) -> bool:
    """Lock an open file; return False if there is a conflicting lock.

    The lock belongs to the open file rather than the process, so two locks in the same
    process can conflict. It lasts until every inherited copy of the file is closed.

    Raises:
        ConfigError: see ``check_platform``.
        OSError: the file system does not support locks.
    """
    check_platform()
    try:
        kind = fcntl.LOCK_SH if shared else fcntl.LOCK_EX
        fcntl.flock(handle, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def unlock(handle: int) -> None:
    """Release the lock, even if children have inherited the file. Raises: OSError."""
    fcntl.flock(handle, fcntl.LOCK_UN)


def wait_for_shared_lock(handle: int) -> None:
    """Block until no exclusive lock is left on an open file. Raises: OSError."""
    fcntl.flock(handle, fcntl.LOCK_SH)


def duplicate_above(handle: int, number: int) -> int:
    """Like ``os.dup``, but the result is greater than ``number``. Raises: OSError."""
    return fcntl.fcntl(handle, fcntl.F_DUPFD_CLOEXEC, number + 1)


def resize_pipe(handle: int, size: int) -> None:
    """Let an empty pipe hold ``size`` bytes. Only Linux can, and up to 1 MiB."""
    with suppress(AttributeError, OSError):
        fcntl.fcntl(handle, fcntl.F_SETPIPE_SZ, size)


def control_file(handle: int, request: int, argument: bytes) -> bytes:
    """Send an ``ioctl``, and return its argument as filled in. Raises: OSError."""
    return fcntl.ioctl(handle, request, argument)


def boot_id() -> str:
    """Return an ID that changes when the machine restarts; "" except on Linux."""
    with suppress(OSError):
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return ""
