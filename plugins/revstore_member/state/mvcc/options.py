"""MVCC store options."""

from __future__ import annotations

import msgspec

ROW_BYTES = 640
RAISED_FLUSH_BYTES_MAX = 24 << 20
"""A high ``flush_events`` raises the flush size by ``ROW_BYTES`` per change, to this."""
OVERLAY_FLUSHES = 3
"""Flush sizes that fit in memory: one being written, one filling, and their overhead."""


class StoreOptions(msgspec.Struct, frozen=True):
    """Store limits. They trade memory for cheaper flushes."""

    flush_bytes: int = 0
    """Flush once the overlay's rows reach this size; 0 uses
    ``BackendCapabilities.flush_bytes``. The backend may use several times as much
    memory during the flush."""
    flush_events: int = 0
    """Flush once the overlay holds this many changes; 0 uses ``Backend.batch_rows``."""
    flush_interval_s: float = 2.0
    """Maximum time before a change is flushed. A few large flushes are cheaper than
    many small ones: each flush writes every changed page once, and changes to random
    keys land on different pages. After a crash, unflushed changes are replayed from the
    log."""
    overlay_bytes_max: int = 0
    """Writes wait once unflushed data, including overhead, reaches this size; 0 derives
    it from the flush size."""
    overlay_events_max: int = 8000
    """Writes wait once this many changes (at least ``flush_events``) are queued for the
    next flush."""
    compaction_batch_limit: int = 250
    """Number of log rows to read per compaction step."""
    compaction_hashes: bool = True
    """True if each compaction computes and keeps its HashKV result, as in etcd. That
    costs one read of the remaining log per compaction."""
    range_tombstones: bool = False
    """Only safe if the owner calls ``Store.expand_step`` and no other thread reads."""

    def byte_limits(self, backend_flush_bytes: int) -> tuple[int, int]:
        """Return the sizes at which a flush is due and at which writes wait."""
        raised = min(self.flush_events * ROW_BYTES, RAISED_FLUSH_BYTES_MAX)
        flush_bytes = self.flush_bytes or max(backend_flush_bytes, raised)
        return flush_bytes, self.overlay_bytes_max or OVERLAY_FLUSHES * flush_bytes
