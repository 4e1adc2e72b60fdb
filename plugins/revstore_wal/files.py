"""The log does all disk I/O through this interface, so that tests can simulate it.

Methods raise ``OSError`` on failure and never retry. After a failed ``fdatasync``
there is no way to know which data is durable.
"""

from __future__ import annotations

import os
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Protocol, runtime_checkable

from revstore.interfaces.backend_tools import DirectoryLock
from revstore.interfaces.plugin_tools import (
    WITNESS_NAME,
    overwrite_in_place,
    remove_file,
    reserve,
    sync_directory,
    sync_file,
)

BLOCK_BYTES = 4096
MOUNTS = Path("/proc/self/mountinfo")
IN_PLACE_FILE_SYSTEMS = (b"ext4", b"xfs")
"""Zeros help only where blocks are overwritten in place. With copy-on-write, they would
use up the space that was reserved for the records."""
SPARE_BYTES_MIN = 64 << 20
"""Zeros take space if the file system could not preallocate it, so leave enough for the
next segment and a flush."""


class Lock(Protocol):
    def release(self) -> None: ...


class Files(Protocol):
    """File system operations. A handle is a small integer, valid until it is closed."""

    def make_dir(self, directory: Path) -> None:
        """Ensure a directory exists (mode 0700); its parent must already exist."""

    def listdir(self, directory: Path) -> list[str]:
        """Return the names in a directory, in any order."""

    def open(self, path: Path, create: bool = False) -> int:
        """Open a file read-write; with ``create``, it must be new (mode 0600)."""

    def close(self, handle: int) -> None: ...

    def size(self, handle: int) -> int: ...

    def read(self, handle: int, size: int, offset: int) -> bytes:
        """Read ``size`` bytes at ``offset``, or fewer at EOF."""

    def pwrite(self, handle: int, data: bytes, offset: int) -> None:
        """Write all of ``data`` at ``offset``."""

    def fdatasync(self, handle: int) -> None:
        """Make the file's contents and length durable."""

    def fallocate(self, handle: int, size: int) -> None:
        """Zero-extend the file to at least ``size``, reserving space if possible."""

    def suits_zeros(self, directory: Path) -> bool:
        """Return True if zeros make later syncs faster here, and space is plentiful."""

    def truncate(self, handle: int, size: int) -> None:
        """Truncate or extend the file to ``size``."""

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file atomically."""

    def remove(self, path: Path) -> None: ...

    def fsync_dir(self, directory: Path) -> None:
        """Make a directory's entries durable."""

    def lock(self, path: Path) -> Lock:
        """Lock a file exclusively, creating it if needed. Raises: LockedError."""


@runtime_checkable
class NamedFiles(Protocol):
    """An optional part of ``Files``; without it, the log trusts no prepared segment."""

    def identify(self, file: Path | int) -> object | None:
        """Return a value that is equal only for the same file at the same length.

        ``file`` is a path or a handle. Return None if it is gone or has several names.
        """


class OsFiles:
    """The real file system."""

    def make_dir(self, directory: Path) -> None:
        directory.mkdir(mode=0o700, exist_ok=True)
        overwrite_in_place(directory)

    def listdir(self, directory: Path) -> list[str]:
        return os.listdir(directory)

    def open(self, path: Path, create: bool = False) -> int:
        flags = os.O_RDWR | os.O_CLOEXEC
        if create:
            flags |= os.O_CREAT | os.O_EXCL
        handle = os.open(path, flags, 0o600)
        if create and path.name == WITNESS_NAME:
            # btrfs keeps a smaller file in its metadata, where each write takes space.
            with suppress(OSError):
                reserve(handle, BLOCK_BYTES)
        return handle

    def close(self, handle: int) -> None:
        os.close(handle)

    def size(self, handle: int) -> int:
        return os.fstat(handle).st_size

    def identify(self, file: Path | int) -> object | None:
        try:
            status = os.fstat(file) if isinstance(file, int) else os.lstat(file)
        except FileNotFoundError:
            return None
        if status.st_nlink > 1:  # Some file systems do not count links, and report 0.
            return None
        return status.st_dev, status.st_ino, status.st_size

    def read(self, handle: int, size: int, offset: int) -> bytes:
        data = os.pread(handle, size, offset)
        while len(data) < size and (
            more := os.pread(handle, size - len(data), offset + len(data))
        ):
            data += more
        return data

    def pwrite(self, handle: int, data: bytes, offset: int) -> None:
        written = os.pwrite(handle, data, offset)
        while written < len(data):
            written += os.pwrite(handle, memoryview(data)[written:], offset + written)

    def fdatasync(self, handle: int) -> None:
        sync_file(handle)

    def fallocate(self, handle: int, size: int) -> None:
        reserve(handle, size)

    def suits_zeros(self, directory: Path) -> bool:
        with suppress(OSError):
            if _file_system_type(directory.stat().st_dev) in IN_PLACE_FILE_SYSTEMS:
                usage = os.statvfs(directory)
                return usage.f_bavail * usage.f_frsize >= SPARE_BYTES_MIN
        return False

    def truncate(self, handle: int, size: int) -> None:
        os.ftruncate(handle, size)

    def rename(self, source: Path, target: Path) -> None:
        os.rename(source, target)

    def remove(self, path: Path) -> None:
        remove_file(path)

    def fsync_dir(self, directory: Path) -> None:
        sync_directory(directory)

    def lock(self, path: Path) -> Lock:
        return DirectoryLock(path)


class UnsyncedFiles(OsFiles):
    """The real file system with syncs disabled, for fast tests."""

    def fdatasync(self, handle: int) -> None:
        """Do nothing."""

    def fsync_dir(self, directory: Path) -> None:
        """Do nothing."""

    def suits_zeros(self, directory: Path) -> bool:
        return False


@lru_cache(maxsize=16)
def _file_system_type(device: int) -> bytes | None:
    """Return the type of a mounted device. Raises: OSError, except on Linux."""
    number = b"%d:%d" % (os.major(device), os.minor(device))
    # A path's line feeds are escaped, but not its carriage returns.
    for line in filter(None, MOUNTS.read_bytes().split(b"\n")):
        mount, _, file_system = line.partition(b" - ")
        if mount.split(b" ")[2] == number:
            return file_system.partition(b" ")[0]
    return None
