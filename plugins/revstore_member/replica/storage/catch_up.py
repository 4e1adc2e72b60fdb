"""Decides how much of the flushed log a member keeps for slow followers.

It keeps ``catchup_entries``, as etcd does. But 5,000 large entries can be gigabytes beside
a small store, and a follower that lacks more than the store's size is better served by
a snapshot. So the entries are limited in bytes too.
"""

from __future__ import annotations

from collections import deque

KEPT_BYTES_MIN = 64 << 20


class CatchUpWindow:
    """Remembers how many bytes had been logged at each snapshot marker."""

    def __init__(self, entries: int, marker_index: int) -> None:
        self._entries = entries
        self._markers = deque([(marker_index, 0)])

    def advance(self, index: int, logged_bytes: int, store_bytes: int) -> int:
        """Record a marker, and return the last index that followers can do without."""
        markers = self._markers
        markers.append((index, logged_bytes))
        last_index = index - self._entries
        last_bytes = logged_bytes - max(store_bytes, KEPT_BYTES_MIN)
        while markers:
            marker_index, marker_bytes = markers[0]
            if marker_index > last_index and marker_bytes > last_bytes:
                break
            last_index = max(last_index, marker_index)
            markers.popleft()
        return last_index
