"""What a store must know about btrfs; see docs/design/space.md.

Other file systems reject these requests. No function raises an error for that.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path

from revstore.common.platform import control_file

SYSFS = Path("/sys/fs/btrfs")

# From linux/btrfs.h and linux/fs.h.
_FS_INFO, _FS_INFO_BYTES = 0x8400941F, 1024
_SYNC = 0x9408
_GET_FLAGS, _SET_FLAGS = 0x80086601, 0x40086602
_NO_COPY_ON_WRITE = 0x00800000


def find_uuid(path: Path) -> str | None:
    """Return the UUID of the file system that holds ``path``, if that is btrfs."""
    info = _request(path, _FS_INFO, bytes(_FS_INFO_BYTES))
    if info is None:
        return None
    digits = info[16:32].hex()
    return "-".join(
        (digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:])
    )


def uncommitted_bytes(uuid: str) -> int:
    """Return the space that is taken, but that ``statvfs`` still reports as free."""
    counters = SYSFS / uuid / "allocation" / "data"
    with suppress(OSError, ValueError):
        names = "bytes_reserved", "bytes_may_use"
        return sum(int((counters / name).read_bytes()) for name in names)
    return 0


def commit(path: Path) -> None:
    """Make the space of deleted files available, which otherwise takes up to 30 s."""
    # The request that only starts a commit can itself wait for those 30 s.
    _request(path, _SYNC, bytes(8))


def overwrite_in_place(directory: Path) -> None:
    """Turn off copy-on-write for the files that are created in a directory on btrfs.

    Overwriting them then takes no space. They get no checksums from the file system.
    """
    if find_uuid(directory) is None:
        return
    flags = _read_flags(directory)
    if flags is not None and not flags & _NO_COPY_ON_WRITE:
        argument = (flags | _NO_COPY_ON_WRITE).to_bytes(4, sys.byteorder)
        _request(directory, _SET_FLAGS, argument + bytes(4))


def is_copied_on_write(file: Path) -> bool:
    """Return whether overwriting part of a file on btrfs takes new space."""
    flags = _read_flags(file)
    return flags is not None and not flags & _NO_COPY_ON_WRITE


def _read_flags(path: Path) -> int | None:
    # The request's number declares a long, but the kernel uses an int.
    result = _request(path, _GET_FLAGS, bytes(8))
    return None if result is None else int.from_bytes(result[:4], sys.byteorder)


def _request(path: Path, number: int, argument: bytes) -> bytes | None:
    if sys.platform == "linux":
        with suppress(OSError):
            handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            try:
                return control_file(handle, number, argument)
            finally:
                os.close(handle)
    return None
