"""Makes a commit's pages adjacent on a slow disk, which limits requests before bytes.

LMDB reuses the pages that the last commits have freed. They are scattered over the file,
so each takes a request of its own. On a slow disk, the file is written in passes instead:

1. A pass begins by merging LMDB's lists of free pages into one, in the order of the file.
   LMDB does that to find room for a large value, so one is put and deleted.
2. A read view keeps the pages that are freed during the pass for the next one.
3. When the list is used up, the file grows, until ``FREE_SHARE`` of it is free.

Only speed depends on this behavior of LMDB.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import lmdb

from revstore.interfaces.backend import BackendStats, Snapshot
from revstore_lmdb.long_keys import NEXT_ID_ROW, Keyspace

PROBE_KEY = NEXT_ID_ROW + b"probe"
PROBE_BYTES = 1 << 20
FREE_SHARE = 1 / 3
FREE_BYTES_MAX = 1 << 30
"""A merge takes quadratic time, and would then outlast a flush."""
STORE_BYTES_MIN = 32 << 20
QUOTA_SHARE_MAX = 0.75
"""The usual alerts compare the file's size with the quota."""
SLOW_ROWS_MIN, SLOW_ROW_S, SLOW_COMMITS = 100, 100e-6, 3
"""The disk is slow after this many commits in a row, each with this time per row."""


def merge_free_lists(env: lmdb.Environment, space: Keyspace) -> None:
    """Commit a transaction that changes no row. Raises: lmdb.Error."""
    with suppress(lmdb.MapFullError), env.begin(write=True) as txn:
        txn.put(PROBE_KEY, bytes(PROBE_BYTES), db=space.layers)
        txn.delete(PROBE_KEY, db=space.layers)


class Passes:
    """Decides when a pass begins and ends. The caller holds the write lock."""

    def __init__(
        self,
        directory: Path,
        stats: Callable[[], BackendStats],
        begin: Callable[[], Snapshot | None],
    ) -> None:
        """``begin`` merges the lists, and returns the read view if one is available."""
        self._directory = directory
        self._stats = stats
        self._begin = begin
        self._view: Snapshot | None = None
        self._slow_count = 0
        self._size_bytes = 0
        """The file's size when the pass began."""

    def record_commit(self, rows: int, duration_s: float) -> bool:
        """Return whether ``advance`` must follow."""
        if rows >= SLOW_ROWS_MIN:
            is_slow = duration_s > rows * SLOW_ROW_S
            self._slow_count = self._slow_count + 1 if is_slow else 0
        return self._view is not None or self._slow_count >= SLOW_COMMITS

    def advance(self, quota_bytes: int) -> None:
        """Begin or end a pass, if that is due. Raises: lmdb.Error, OSError."""
        stats = self._stats()
        free_bytes = stats.size_bytes - stats.size_in_use_bytes
        is_possible = self._has_room(stats, quota_bytes) and free_bytes < FREE_BYTES_MAX
        if self._view is not None:
            is_used_up = stats.size_bytes > self._size_bytes
            is_over = is_used_up and free_bytes >= FREE_SHARE * stats.size_bytes
            if is_over or not is_possible:
                self.end()
                # Adjacent pages were fast; one slow commit now shows the same disk.
                self._slow_count = SLOW_COMMITS - 1
        elif is_possible and stats.size_in_use_bytes >= STORE_BYTES_MIN:
            self._view = self._begin()
            self._size_bytes = self._stats().size_bytes

    def end(self) -> None:
        """Let LMDB reuse all free pages."""
        view, self._view = self._view, None
        if view is not None:
            view.close()

    def _has_room(self, stats: BackendStats, quota_bytes: int) -> bool:
        """A defragmentation must still have room for its copy."""
        if quota_bytes and stats.size_bytes > QUOTA_SHARE_MAX * quota_bytes:
            return False
        return shutil.disk_usage(self._directory).free > 2 * stats.size_bytes
