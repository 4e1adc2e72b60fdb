"""Options of the multi-version store."""

from __future__ import annotations

import msgspec


class StoreOptions(msgspec.Struct, frozen=True):
    """Limits of the store; the defaults keep its memory in the tens of megabytes."""

    flush_bytes: int = 0
    """Size of the overlay's rows at which a flush is due; 0:
    ``BackendCapabilities.flush_bytes``. During the flush the engine may use several
    times as much memory."""
    flush_events: int = 20_000
    """Number of changes in the overlay at which a flush is due."""
    flush_interval_s: float = 1.0
    """Maximum time until a change is flushed. A few large flushes are cheaper than many
    small ones: each flush writes every changed page once, and changes to random keys
    are on different pages. After a crash the rest is replayed from the log."""
    overlay_bytes_max: int = 64 << 20
    """Size of unflushed data, with bookkeeping, at which the store is overloaded."""
    overlay_events_max: int = 20_000
    """Writes wait once this many changes (at least ``flush_events``) are queued for the
    next flush. A copy-on-write B+tree needs up to one spare page per change in a batch,
    so this caps the spare pages at about 80 MB."""
    compaction_batch_limit: int = 250
    """Number of log rows that one compaction step reads."""
    compaction_hashes: bool = True
    """True if each compaction computes and keeps its HashKV result, as in etcd. That
    costs one read of the remaining log per compaction."""
