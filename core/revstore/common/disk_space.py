"""Checks that a disk has room for defragmentation, and for the writes beside it."""

from __future__ import annotations

import shutil
from pathlib import Path

from revstore.errors import StorageError

RESERVE_BYTES_MIN = 1 << 20
RESERVE_BYTES_MAX = 64 << 20
"""Room for the next log segment and a flush, since a failed write stops the member."""


def room_for_copy(size_bytes: int) -> int:
    """Return the free space that a copy of this size needs, with the other writes."""
    return size_bytes + min(size_bytes + RESERVE_BYTES_MIN, RESERVE_BYTES_MAX)


def check_room_for_copy(directory: Path, size_bytes: int) -> None:
    """Raise StorageError unless a copy of this size leaves room for other writes."""
    needed = room_for_copy(size_bytes)
    free = shutil.disk_usage(directory).free
    if free < needed:
        raise StorageError(
            f"defragmenting {directory} needs {-(-needed >> 20)} MiB for a copy, but"
            f" only {free >> 20} MiB are free; free up space first"
        )
