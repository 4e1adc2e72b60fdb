"""Decides whether the store has room for a write.

The quota covers the backend plus unflushed data; ``counting`` measures the backend.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from typing import Literal, NamedTuple

from revstore import errors
from revstore.interfaces.ports import Clock
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.space.counting import DataSize, counted_bytes, measure_data
from revstore_member.replica.space.reserve import Reserve
from revstore_member.state.mvcc.checks.checked_view import CheckedView
from revstore_member.state.mvcc.checks.checksums import Ledger
from revstore_member.state.mvcc.store import Store

MEASURE_INTERVAL_S = 1.0
"""The size is measured after each flush, but an engine may also change it by itself."""
QUOTA_MARGIN_SHARE = 0.05
DISPLACED_OVERDRAFT_BYTES = 2 << 20
"""The reserve lends this much, so that ``has_space`` alone decides on a few puts."""


class Room(NamedTuple):
    """The distance to the nearer of a member's two limits."""

    write_bytes: float
    """The writes that still fit. Negative past the limit, and infinite without one."""
    limit: Literal["quota", "disk"]


class Space:
    """Tracks the backend's size."""

    def __init__(
        self, *, settings: MemberSettings, clock: Clock, store: Store, reserve: Reserve
    ) -> None:
        self._settings = settings
        self._clock = clock
        self._store = store
        self.flushed_bytes = 0
        """The part of ``used_bytes`` that is in the backend; not its size on disk."""
        self.in_use_bytes = 0
        """The backend's space in use, which a copy of it needs at most."""
        self.data = DataSize(0, 0)
        self._ledger = Ledger(sealed=False)
        self._measured_at = 0.0
        self._reserve = reserve
        self.refusal = errors.NO_SPACE
        """The reason why ``has_space`` last returned False."""
        self.refused_bytes = 0
        """The size that did not fit then."""
        self.measure()

    def tick(self, now: float) -> None:
        """Update the size if it is old. Raises: StorageError."""
        if now >= self._measured_at + MEASURE_INTERVAL_S:
            self.measure()
        else:
            self._reserve.tick()

    def measure(self) -> None:
        """Update the size. Raises: StorageError."""
        self._measured_at = self._clock.now()
        stats = self._store.backend.stats()
        view = self._store.layers.snapshot
        if isinstance(view, CheckedView):  # It is not while a snapshot is installed.
            self._ledger = view.ledger
        engine = self._store.backend.capabilities
        self.flushed_bytes = counted_bytes(engine, stats, self._ledger)
        self.in_use_bytes = stats.size_in_use_bytes
        self.data = measure_data(self._ledger)
        self._reserve.measure(stats)

    def used_bytes(self) -> int:
        """Return the size that counts against the quota."""
        return self.flushed_bytes + self._store.flushes.unflushed_bytes()

    def history_bytes(self) -> int:
        """Return the part of ``flushed_bytes`` that a compaction can free.

        It is exact where the quota counts the data, and otherwise in proportion to it.
        """
        return round(self.flushed_bytes * self.data.history_share)

    def room(self) -> Room:
        """Return the room as of the last measurement, less the writes since then."""
        quota = self._settings.quota_bytes
        in_quota = quota - self.used_bytes() if quota > 0 else inf
        on_disk = self.disk_room_bytes()
        return Room(on_disk, "disk") if on_disk < in_quota else Room(in_quota, "quota")

    def disk_room_bytes(self) -> float:
        """Return the writes that still fit beside the reserve."""
        pending = self._store.flushes.unflushed_bytes()
        return self._reserve.room_bytes - pending - self._reserve.displaced_bytes()

    def has_ample_room(self, size: int) -> bool:
        """Return whether ``size`` bytes fit with a margin, so that no refusal follows."""
        needed = self.ample_room_bytes(size, "quota")
        if 0 < self._settings.quota_bytes < self.used_bytes() + needed:
            return False
        return self.ample_room_bytes(size, "disk") <= self.disk_room_bytes()

    def ample_room_bytes(self, size: int, limit: str) -> float:
        """Return the room that ``has_ample_room`` requires under one limit."""
        if limit == "disk":
            return size + self._reserve.budget.margin_bytes()
        quota = self._settings.quota_bytes
        # A write may be larger than the whole quota.
        return min(size + QUOTA_MARGIN_SHARE * quota, quota / 2)

    def fits_displaced(self, value_sizes: Mapping[bytes, int]) -> bool:
        """Return whether the rows that these puts replace fit. Raises: StorageError."""
        room = max(self.disk_room_bytes(), 0) + DISPLACED_OVERDRAFT_BYTES
        return self._reserve.bytes_displaced_by(value_sizes) <= room

    def has_space(self, size: int) -> bool:
        """Return whether ``size`` more bytes fit in the quota and beside the reserve."""
        pending = self._store.flushes.unflushed_bytes() + size
        if 0 < self._settings.quota_bytes < self.flushed_bytes + pending:
            self.refusal = errors.NO_SPACE
            self.refused_bytes = size
            return False
        if self._reserve.is_below_data:  # Saves other stores a call for each write.
            pending += self._reserve.displaced_bytes()
        if pending > self._reserve.room_bytes:
            self.refusal = errors.DISK_FULL
            self.refused_bytes = size
            return False
        return True
