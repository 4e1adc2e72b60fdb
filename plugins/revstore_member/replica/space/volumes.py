"""Measures the volumes that hold a member's backend and its log.

This is all of the reserve's I/O, so a simulated member simply has no volumes.
"""

from __future__ import annotations

import os
from contextlib import suppress
from math import inf
from pathlib import Path

import msgspec

from revstore.common import btrfs, disk_space

PLENTY_BYTES = 8 << 30
"""With this much free space, the backend's files are not worth examining."""


class Usage(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a member's volumes at one moment."""

    backend_free_bytes: float = inf
    log_free_bytes: float = inf
    capacity_bytes: float = inf
    """The size of the smaller volume."""
    is_one_volume: bool = True
    preallocated_bytes: int = 0
    """The space that the backend's files hold past their ends, as they do on XFS."""
    copies_on_write: bool = False
    """True if overwriting the backend's files takes new space."""


class Volumes:
    """The directories of a member's backend and log. Thread-safe; never raises."""

    def __init__(self, backend: Path, log: Path) -> None:
        self._backend = _Volume(backend)
        self._log = _Volume(log)

    def measure(self) -> Usage:
        """Return the usage now. A volume that cannot be measured counts as unlimited."""
        is_one_volume = self._backend.identity == self._log.identity
        free, capacity = self._backend.measure()
        log_free, log_capacity = (
            (free, capacity) if is_one_volume else self._log.measure()
        )
        is_scarce = free < PLENTY_BYTES
        return Usage(
            backend_free_bytes=free,
            log_free_bytes=log_free,
            capacity_bytes=min(capacity, log_capacity),
            is_one_volume=is_one_volume,
            preallocated_bytes=self._backend.preallocated_bytes() if is_scarce else 0,
            copies_on_write=is_scarce and self._backend.copies_on_write(),
        )

    @property
    def frees_late(self) -> bool:
        """True if deleted files take up space until ``settle``."""
        return bool(self._backend.btrfs_uuid or self._log.btrfs_uuid)

    def settle(self) -> None:
        """Make the space of deleted files available. This waits for the disk."""
        for volume in (self._backend, self._log):
            if volume.btrfs_uuid is not None:
                btrfs.commit(volume.directory)


def free_bytes(path: Path) -> float:
    """Return the free space at a directory; infinity if the file system does not tell."""
    free, _ = _Volume(path).measure()
    return free


class _Volume:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.btrfs_uuid = btrfs.find_uuid(directory)
        # The subvolumes of btrfs share their space, but not their device number.
        self.identity = self.btrfs_uuid or _device(directory)

    def measure(self) -> tuple[float, float]:
        """Return the free space and the capacity."""
        try:
            status = os.statvfs(self.directory)
        except OSError:
            return inf, inf
        if not status.f_blocks:
            return inf, inf
        # Not ``f_bfree`` for root: in a container, it may not use the reserved blocks.
        free = status.f_bavail * status.f_frsize
        if self.btrfs_uuid is not None:
            free = max(free - btrfs.uncommitted_bytes(self.btrfs_uuid), 0)
        return free, status.f_blocks * status.f_frsize

    def preallocated_bytes(self) -> int:
        return disk_space.preallocated_bytes(self.directory)

    def copies_on_write(self) -> bool:
        if self.btrfs_uuid is None:
            return False
        files = disk_space.list_large_files(self.directory)
        return any(btrfs.is_copied_on_write(Path(file)) for file in files)


def _device(path: Path) -> int | None:
    with suppress(OSError):
        return path.stat().st_dev
    return None
