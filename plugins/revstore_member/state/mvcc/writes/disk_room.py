"""Tells flushes and compactions how much they may add to the backend's files."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

HEADROOM_BYTES = 16 << 20
"""Copies leave this much to other writes, so that deleting does not get them refused."""


class DiskRoom:
    """Unlimited, until the store's owner says how to measure it."""

    def __init__(self) -> None:
        self._measure: Callable[[], float] = lambda: inf

    def use(self, measure: Callable[[], float]) -> None:
        """``measure`` returns the bytes of rows that fit, and runs on any thread."""
        self._measure = measure

    def fits(self, size_bytes: int) -> bool:
        """Return whether there is room to spare for this much. Raises: StorageError."""
        return size_bytes + HEADROOM_BYTES <= self._measure()
