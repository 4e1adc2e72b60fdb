"""Decides whether the store has room for a write.

The quota covers the backend plus unflushed data. If the backend reuses freed space,
only the space in use counts; otherwise its size on disk does.
"""

from __future__ import annotations

from collections.abc import Callable

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.ports import Clock
from revstore_member.replica.settings import MemberSettings
from revstore_member.state.mvcc.store import Store

MEASURE_INTERVAL_S = 1.0
"""The size is measured after each flush, but an engine may also change it by itself."""

Limit = Callable[[int], ApiError | None]
"""Returns the error for a write of this size, or None if there is room for it."""


class Space:
    """Tracks the backend's size."""

    def __init__(self, *, settings: MemberSettings, clock: Clock, store: Store) -> None:
        self._settings = settings
        self._clock = clock
        self._store = store
        self.flushed_bytes = 0
        self._measured_at = 0.0
        self._limits: list[Limit] = []
        self.refusal = errors.NO_SPACE
        """The reason why ``has_space`` last returned False."""
        self.measure()

    def tick(self, now: float) -> None:
        """Update the size if it is old. Raises: StorageError."""
        if now >= self._measured_at + MEASURE_INTERVAL_S:
            self.measure()

    def measure(self) -> None:
        """Update the size. Raises: StorageError."""
        self._measured_at = self._clock.now()
        stats = self._store.backend.stats()
        reuses_space = self._store.backend.capabilities.reuses_space
        self.flushed_bytes = (
            stats.size_in_use_bytes if reuses_space else stats.size_bytes
        )

    def add_limit(self, limit: Limit) -> None:
        """Let writes that fit within the quota pass a further check."""
        self._limits.append(limit)

    def used_bytes(self) -> int:
        """Return the size that counts against the quota."""
        return self.flushed_bytes + self._store.flushes.unflushed_bytes()

    def has_space(self, size: int) -> bool:
        """Return whether ``size`` more bytes fit within the quota and the limits."""
        quota = self._settings.quota_bytes
        if quota > 0 and self.used_bytes() + size > quota:
            self.refusal = errors.NO_SPACE
            return False
        for limit in self._limits:
            if (refusal := limit(size)) is not None:
                self.refusal = refusal
                return False
        return True
