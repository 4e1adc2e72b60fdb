"""Counts the stored rows that a flush must copy, because puts take their place.

A put's own size says nothing about them: a few small puts can displace more than the
disk has free. Unlike deleted rows, they cannot be parked.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from revstore.types import Event

PAGE_BYTES = 4096
"""An engine may round a row up by this much, though at most to twice its size."""

FindDeleted = Callable[[bytes], tuple[int, bytes | None]]
"""Returns the size of a deleted key's row in CURRENT, and its stub's key if it has one."""


def growth_bytes(old_bytes: int, new_bytes: int) -> int:
    """Return how much more room an old row's copy takes than the new row would."""
    excess = max(old_bytes - new_bytes, 0)
    return excess + min(excess, PAGE_BYTES)


class DisplacedRows:
    """One overlay's count. Each call reads only what was added since the last."""

    def __init__(self) -> None:
        self.size_bytes = 0
        """The sum of ``growth_bytes``."""
        self._keys: set[bytes] = set()
        self._sizes_by_stub: dict[bytes, int] = {}
        self._events_end = 0
        self._compacted_end = 0

    def add_puts(self, events: Sequence[Event], find_deleted: FindDeleted) -> None:
        """Count the rows that the overlay's puts displace."""
        for event in events[self._events_end :]:
            # Only a key's first put meets a stored row.
            if event.deleted or event.key in self._keys:
                continue
            self._keys.add(event.key)
            if event.prev is None:
                old_bytes, stub_key = find_deleted(event.key)
            else:
                old_bytes, stub_key = len(event.prev), None
            size = growth_bytes(old_bytes, len(event.kv))
            self.size_bytes += size
            if stub_key is not None:
                self._sizes_by_stub[stub_key] = size
        self._events_end = len(events)

    def drop_compacted(self, row_keys: Sequence[bytes]) -> None:
        """Forget the parked rows that the same flush deletes from REPLACED."""
        for row_key in row_keys[self._compacted_end :]:
            self.size_bytes -= self._sizes_by_stub.pop(row_key, 0)
        self._compacted_end = len(row_keys)
