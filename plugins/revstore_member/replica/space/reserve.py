"""Keeps part of a member's volumes free, so that a full store can still be compacted.

A compaction needs room too: for its log entry, and for the pages that it rewrites.
"""

from __future__ import annotations

from math import inf

from revstore.common.disk_space import room_for_copy
from revstore.interfaces.backend import BackendCapabilities, BackendStats
from revstore_member.replica.space.volumes import Volumes

RESERVE_BYTES_MAX = 32 << 20
"""The log's next segment comes out of the reserve too. That is never larger than the
data, so a small store works on a small disk."""
MERGE_RESERVE_BYTES_MAX = 1 << 30
"""An engine that defers deletes frees nothing until it has copied some of its files."""
MERGE_GROWTH = 3
"""Its reserve has room for the copy, for the writes beside it, and for the log."""
REUSABLE_SHARE = 0.75
"""Not all free pages can be used: a large value needs adjacent ones."""
FLUSH_GROWTH = 2
"""A row takes up to this many times its size in half-empty pages."""


class Reserve:
    """Turns the volumes' free space into room for writes."""

    def __init__(self, volumes: Volumes | None, engine: BackendCapabilities) -> None:
        self._volumes = volumes if engine.persistent else None
        self._engine = engine

    def measure_room(self, stats: BackendStats) -> float:
        """Return the bytes of writes, unflushed ones included, that leave the reserve."""
        if self._volumes is None:
            return inf
        room = self._volumes.measure().free_bytes
        if self._engine.defers_deletes:
            room -= min(MERGE_GROWTH * stats.size_bytes, MERGE_RESERVE_BYTES_MAX)
            room /= 1 + MERGE_GROWTH  # Each write also adds to the reserve.
            return room / FLUSH_GROWTH
        if self._engine.reuses_space:
            room += REUSABLE_SHARE * (stats.size_bytes - stats.size_in_use_bytes)
        room -= min(stats.size_in_use_bytes, RESERVE_BYTES_MAX)
        return room / FLUSH_GROWTH

    def fits_copy(self, size_bytes: int) -> bool:
        """Return whether the member can write a copy of this size, and go on working."""
        if self._volumes is None:
            return True
        return room_for_copy(size_bytes) <= self._volumes.measure().free_bytes
