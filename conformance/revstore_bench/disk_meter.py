"""Counts the disk writes of one sample."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from revstore_bench import devices
from revstore_bench.devices import Traffic
from revstore_bench.volumes import Volume

JOURNAL_BYTES_MAX = 32_768
"""What a file system may write for a sync, beyond the store's own pages."""


class DiskMeter:
    """Counts from its creation on: at the device, and at each member's throttle."""

    def __init__(self, directory: Path, volumes: Sequence[Volume]) -> None:
        self._device = devices.find_device(directory)
        self._earlier = devices.written(self._device) if self._device else Traffic()
        self._volumes = [(volume, volume.written()) for volume in volumes]

    def by_member(self) -> list[Traffic]:
        """Return the writes that each throttle has seen; none without volumes."""
        return [volume.written() - earlier for volume, earlier in self._volumes]

    def at_device(self, syncs: int, dirtied_bytes: int) -> Traffic | None:
        """Return the device's writes, unless most must be those of other programs.

        ``syncs`` and ``dirtied_bytes`` bound what the store did; 0 bytes is unknown.
        """
        if not self._device:
            return None
        traffic = devices.written(self._device) - self._earlier
        # Linux charges a process for whole folios, so a throttle knows better.
        own_bytes = sum(each.size_bytes for each in self.by_member()) or dirtied_bytes
        if own_bytes and traffic.size_bytes > 2 * own_bytes + syncs * JOURNAL_BYTES_MAX:
            return None
        return traffic
