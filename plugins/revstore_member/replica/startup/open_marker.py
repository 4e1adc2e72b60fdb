"""Detects a data directory that was copied while it was open.

The files of such a copy are from different moments. It may be missing writes, or fail
later with an unrelated error. An open directory therefore holds a marker file, whose
text is that file's own inode and ctime. A crash leaves the marker behind too, but
changes neither. Copying changes both.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from pathlib import Path

from revstore.errors import CorruptionError

NAME = "open"
TOLERANCE_NS = 100_000_000
"""Allowed error in the recorded ctime, which is only a prediction."""


def check_not_copied(directory: Path) -> None:
    """Raise CorruptionError if the directory was copied while it was open."""
    marker = directory / NAME
    try:
        inode, ctime_ns = map(int, marker.read_text().split())
        status = marker.stat()
    except (FileNotFoundError, ValueError):
        return  # Closed cleanly, or the marker was lost in a power failure.
    # Some file systems renumber inodes on every mount, and "chown -R" updates the
    # ctime. Only copying changes both.
    if status.st_ino != inode and abs(status.st_ctime_ns - ctime_ns) > TOLERANCE_NS:
        raise CorruptionError(
            f"data directory {directory} was copied while it was open, so its files "
            "may be inconsistent. Restore a backup ('revstore restore'), or copy "
            "the directory again while it is closed. If no process was running when "
            "it was copied, for example after a crash, the copy is safe: remove "
            f"{marker}"
        )


def set_marker(directory: Path) -> None:
    """Mark a directory as open. Raises: OSError."""
    fd = os.open(directory / NAME, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        # The marker must contain the ctime that writing it will cause, so predict that.
        # A remote file system has its own clock, so first measure its offset from ours,
        # with a trial write.
        os.ftruncate(fd, 0)
        os.write(fd, b"\n")
        status = os.fstat(fd)
        clock_offset_ns = status.st_ctime_ns - time.time_ns()
        ctime_ns = time.time_ns() + clock_offset_ns
        os.pwrite(fd, b"%d %d\n" % (status.st_ino, ctime_ns), 0)
    finally:
        os.close(fd)


def remove_marker(directory: Path) -> None:
    """Mark a directory as closed."""
    with suppress(OSError):
        (directory / NAME).unlink(missing_ok=True)
