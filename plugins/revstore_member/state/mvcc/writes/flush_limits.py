"""Decides when an overlay is due for a flush, and when writes must wait for one."""

from __future__ import annotations

from math import inf

from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.writes.layers import Layers
from revstore_member.state.mvcc.writes.overlay import Overlay


class FlushLimits:
    """The configured limits, and the smaller ones that the store's owner may choose."""

    def __init__(self, options: StoreOptions, backend_flush_bytes: int) -> None:
        self._options = options
        self._bytes, self._total_bytes_max = options.byte_limits(backend_flush_bytes)
        self._events = 1
        self._due_share, self._room_share = 1.0, inf
        self._derive()

    def set_events(self, events: int) -> None:
        """Set the number of changes in a flush of the configured size."""
        self._events = events
        self._derive()

    def scale(self, due_share: float, room_share: float) -> None:
        """Make a flush due, and writes wait, at these shares of the configured size."""
        self._due_share, self._room_share = due_share, room_share
        self._derive()

    @property
    def room_share(self) -> float:
        """The share of the configured size that the disk can take in one flush."""
        return min(self._room_share, 1.0)

    def _derive(self) -> None:
        self._due_events = self._due_share * self._events
        self._due_bytes = self._due_share * self._bytes
        events_max = max(self._events, self._options.overlay_events_max)
        self._events_max = min(events_max, self._room_share * self._events)
        self._bytes_max = self._room_share * self._bytes

    def share(self, overlay: Overlay) -> float:
        """Return an overlay's size, as a share of the configured one."""
        size = overlay.size + overlay.moved
        return max(len(overlay.events) / self._events, size / self._bytes)

    def is_due(self, overlay: Overlay) -> bool:
        """An overlay that makes writes wait is always due."""
        size = overlay.size + overlay.moved
        if len(overlay.events) >= self._due_events or size >= self._due_bytes:
            return True
        return overlay.write_bytes() >= self._bytes_max

    def is_exceeded(self, layers: Layers) -> bool:
        """Return whether writes should wait.

        Making them wait would not free the memory of a large deletion any sooner.
        """
        active, flushing = layers.active, layers.flushing
        total_bytes = active_bytes = active.write_bytes()
        events_max, bytes_max = self._events_max, self._bytes_max
        if flushing is not None:
            total_bytes += flushing.write_bytes()
            # The flush of a large deletion takes long, so more writes arrive meanwhile.
            if flushing.without_prev:
                events_max, bytes_max = events_max + len(flushing.without_prev), inf
        if total_bytes >= self._total_bytes_max:
            return True
        events = len(active.events) - active.expanded
        is_full = events >= events_max or active_bytes >= bytes_max
        return is_full and not layers.tombstones
