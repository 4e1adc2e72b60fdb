"""Slows writes down gradually while merges are behind.

The backlog is the number of tables on level 0. RocksDB's own slowdown would stop this
backend until a merge has finished, which takes longer than a request may: a flush waits
for the slowdown to end, and each retry of a rejected write extends that write's delay.
So RocksDB starts it only at ``TABLES_MAX``, and until then the backend pauses instead.
"""

from __future__ import annotations

from math import exp2

import rocksdict

TABLES_BEHIND = 16
TABLES_MAX = 36
"""RocksDB's default for stopping writes."""
FIRST_BYTES_PER_S = 32e6
"""The rate of writes that the pauses allow at ``TABLES_BEHIND``."""
TABLES_PER_HALVING = 3
"""With full write buffers, the backlog then takes five minutes to reach its maximum."""
PAUSE_MAX_S = 1.0
"""Requests wait for a batch. A member makes its next batches smaller after a slow one."""


def count_tables(db: rocksdict.Rdict) -> int:
    """Return the backlog."""
    return int(db.property_value("rocksdb.num-files-at-level0") or 0)


def is_behind(db: rocksdict.Rdict) -> bool:
    """Return whether optional tables should wait, since each adds to the backlog."""
    names = "rocksdb.is-write-stopped", "rocksdb.actual-delayed-write-rate"
    return count_tables(db) >= TABLES_BEHIND or any(map(db.property_int_value, names))


def pause_s(tables: int, size_bytes: int) -> float:
    """Return how long to pause after a batch, at this backlog."""
    if tables < TABLES_BEHIND:
        return 0.0
    halvings = (min(tables, TABLES_MAX) - TABLES_BEHIND) / TABLES_PER_HALVING
    return min(size_bytes / FIRST_BYTES_PER_S * exp2(halvings), PAUSE_MAX_S)
