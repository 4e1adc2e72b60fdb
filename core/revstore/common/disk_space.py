"""Checks that a disk has room for defragmentation, and for the writes beside it."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path

from revstore.common import btrfs
from revstore.errors import StorageError

RESERVE_BYTES_MIN = 1 << 20
RESERVE_BYTES_MAX = 64 << 20
"""Room for the next log segment and a flush, since a failed write stops the member."""
DATA_FILE_BYTES_MIN = 1 << 20
"""An engine's lock file is smaller. Whoever opens and closes that drops its locks."""


def room_for_copy(size_bytes: int) -> int:
    """Return the free space that a copy of this size needs, with the other writes."""
    return size_bytes + min(size_bytes + RESERVE_BYTES_MIN, RESERVE_BYTES_MAX)


def check_room_for_copy(directory: Path, size_bytes: int) -> None:
    """Raise StorageError unless a copy of this size leaves room for other writes."""
    needed = room_for_copy(size_bytes)
    free = shutil.disk_usage(directory).free + preallocated_bytes(directory)
    if (uuid := btrfs.find_uuid(directory)) is not None:
        free = max(free - btrfs.uncommitted_bytes(uuid), 0)
    if free < needed:
        raise StorageError(
            f"defragmenting {directory} needs {-(-needed >> 20)} MiB for a copy, but"
            f" only {free >> 20} MiB are free; free up space first"
        )


def preallocated_bytes(directory: Path) -> int:
    """Return the space that a directory's files hold past their ends.

    XFS gives it to a growing file and counts it as used, but takes it back when needed.
    """
    statuses = list_large_files(directory).values()
    return sum(max(each.st_blocks * 512 - each.st_size, 0) for each in statuses)


def list_large_files(directory: Path) -> dict[str, os.stat_result]:
    """Return the status of each data file in a directory, by path. Never raises."""
    files = {}
    with suppress(OSError), os.scandir(directory) as entries:
        for entry in entries:
            with suppress(FileNotFoundError):  # An engine deletes files at any time.
                status = entry.stat()
                if entry.is_file() and status.st_size >= DATA_FILE_BYTES_MIN:
                    files[entry.path] = status
    return files
