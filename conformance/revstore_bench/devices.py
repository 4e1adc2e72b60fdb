"""Finds the block device under a directory, and counts its writes."""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path

import msgspec

from revstore_bench.mounts import mount_of

BLOCK_DEVICES = Path("/sys/dev/block")
SECTOR_BYTES = 512
# Positions in a device's "stat" file.
WRITES = 4
WRITTEN_SECTORS = 6
FLUSHES = 15


class Traffic(msgspec.Struct, frozen=True):
    """Requests to a disk, and their size."""

    requests: int = 0
    size_bytes: int = 0

    def __sub__(self, earlier: Traffic) -> Traffic:
        requests = self.requests - earlier.requests
        return Traffic(max(0, requests), self.size_bytes - earlier.size_bytes)


def find_device(directory: Path) -> str | None:
    """Return the "major:minor" of the whole disk that holds a directory, if one does."""
    for number in _candidates(directory):
        device = BLOCK_DEVICES / f"{os.major(number)}:{os.minor(number)}"
        if (device / "partition").exists():
            # Linux limits only whole disks, and counts only their flushes.
            return (device.resolve().parent / "dev").read_text().strip()
        if device.exists():
            return device.name
    return None


def _candidates(directory: Path) -> list[int]:
    """Return the device numbers that may lead to a disk, the most direct first."""
    numbers = [directory.stat().st_dev]
    if mount := mount_of(directory):
        with suppress(OSError):
            # The files of Btrfs have a made-up number.
            if stat.S_ISBLK((source := Path(mount.source).stat()).st_mode):
                numbers.append(source.st_rdev)
        for name, _, path in (option.partition("=") for option in mount.options):
            # So have those of an overlay. A container cannot see where it writes.
            if name == "upperdir":
                with suppress(OSError):
                    numbers.append(Path(path).stat().st_dev)
    return numbers


def written(device: str) -> Traffic:
    """Return what all programs have written to a device so far."""
    fields = list(map(int, (BLOCK_DEVICES / device / "stat").read_text().split()))
    # A request that only flushes the disk's cache also counts as a write.
    flushes = fields[FLUSHES] if len(fields) > FLUSHES else 0
    return Traffic(fields[WRITES] - flushes, fields[WRITTEN_SECTORS] * SECTOR_BYTES)
