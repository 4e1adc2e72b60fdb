"""Counts the disk writes of one sample.

Only the device knows how many requests a store's writes become, but it counts those of
all programs. If a backup runs during a sample, its writes look like the store's, and
the cost of a put comes out far too high. So the meter compares the device's count with
an estimate of the store's own writes, and reports nothing if the count is much larger.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from revstore_bench import devices
from revstore_bench.devices import Traffic
from revstore_bench.volumes import Volume

JOURNAL_BYTES_MAX = 32_768
"""The most that a file system is expected to add to its journal for one sync."""


class DiskMeter:
    """Counts the writes since its creation: the device's, and those of each member."""

    def __init__(self, directory: Path, volumes: Sequence[Volume]) -> None:
        self._device = devices.find_device(directory)
        self._earlier = devices.written(self._device) if self._device else Traffic()
        self._volumes = [(volume, volume.written()) for volume in volumes]

    def by_member(self) -> list[Traffic]:
        """Return the writes to each member's volume; the list is empty without volumes."""
        return [volume.written() - earlier for volume, earlier in self._volumes]

    def at_device(self, syncs: int, dirtied_bytes: int) -> Traffic | None:
        """Return the device's writes, or None if they are unknown or implausible.

        ``syncs`` is the most syncs that the store can have made. ``dirtied_bytes`` is
        what Linux has charged its processes for writing, or 0 if that is unknown.
        """
        if not self._device:
            return None
        traffic = devices.written(self._device) - self._earlier
        # Prefer the volumes' count. Linux caches files in blocks of several pages, and
        # charges a process for a whole block even if it changes only one page.
        own_bytes = sum(each.size_bytes for each in self.by_member()) or dirtied_bytes
        plausible_bytes = 2 * own_bytes + syncs * JOURNAL_BYTES_MAX
        # Without an estimate, there is no reason to doubt the device.
        if own_bytes and traffic.size_bytes > plausible_bytes:
            return None
        return traffic
