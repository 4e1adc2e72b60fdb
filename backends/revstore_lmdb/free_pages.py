"""Makes a commit's pages adjacent on a slow disk, which limits requests before bytes.

LMDB reuses the pages that the last commits have freed. They are scattered over the file,
so each takes a request of its own. On a slow disk, the file is written in passes instead:

1. A pass begins by merging LMDB's lists of free pages into one, in the order of the file.
   LMDB does that until it finds room for a large value, so one is put and deleted.
2. It ends when that list is used up. LMDB uses its oldest list first.
3. While less than ``FREE_SHARE`` of the file is free, a read view keeps the pages that
   are freed during the pass. The file then grows at the end of the list.

Only speed depends on this behavior of LMDB.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import suppress
from math import log2
from mmap import PAGESIZE
from pathlib import Path

import lmdb

from revstore.interfaces.backend import BackendStats, Snapshot
from revstore_lmdb.long_keys import NEXT_ID_ROW, Keyspace
from revstore_lmdb.page_map import PageMap

PROBE_KEY = NEXT_ID_ROW + b"probe"
FREE_SHARE = 1 / 3
FREE_BYTES_MAX = 1 << 30
"""A merge takes quadratic time, and would then outlast a flush."""
STORE_BYTES_MIN = 32 << 20
QUOTA_SHARE_MAX = 0.75
"""Volumes are sized by the quota, so a file near it gets no extra free pages."""
SLOW_ROWS_MIN, SLOW_ROW_S, SLOW_COMMITS = 100, 100e-6, 3
"""The disk is slow after this many commits in a row, each with this time per row."""


def merge_free_lists(env: lmdb.Environment, space: Keyspace, free_bytes: int) -> None:
    """Commit a transaction that changes no row. Raises: lmdb.Error."""
    # A value that finds no room enlarges the file. Where every other page is free, the
    # longest run has about log2(n) of n pages, so the file stops growing there.
    pages = int(log2(2 + free_bytes // PAGESIZE))
    with suppress(lmdb.MapFullError), env.begin(write=True) as txn:
        txn.put(PROBE_KEY, bytes(pages * PAGESIZE), db=space.layers)
        txn.delete(PROBE_KEY, db=space.layers)


class Passes:
    """Decides when a pass begins and ends. The caller holds the write lock."""

    def __init__(
        self,
        directory: Path,
        stats: Callable[[], BackendStats],
        merge: Callable[[int], None],
        open_view: Callable[[], Snapshot | None],
    ) -> None:
        """``merge`` merges the lists; ``open_view`` returns None if no view is left."""
        self._directory = directory
        self._stats = stats
        self._merge = merge
        self._open_view = open_view
        self._view: Snapshot | None = None
        self._slow_count = 0
        self._began_at: int | None = None
        """The last commit before the current pass."""

    def record_commit(self, rows: int, duration_s: float) -> bool:
        """Return whether ``advance`` must follow."""
        if rows >= SLOW_ROWS_MIN:
            is_slow = duration_s > rows * SLOW_ROW_S
            self._slow_count = self._slow_count + 1 if is_slow else 0
        return self._began_at is not None or self._slow_count >= SLOW_COMMITS

    def advance(self, pages: PageMap, quota_bytes: int) -> None:
        """Begin or end a pass, if that is due. Raises: lmdb.Error, OSError."""
        stats = self._stats()
        free_bytes = stats.size_bytes - stats.size_in_use_bytes
        should_grow = free_bytes < FREE_SHARE * stats.size_bytes
        is_possible = self._has_room(stats, quota_bytes) and free_bytes < FREE_BYTES_MAX
        oldest, newest = pages.free_since()
        if self._began_at is None:
            if is_possible and stats.size_in_use_bytes >= STORE_BYTES_MIN:
                self._merge(free_bytes)
                self._began_at = newest
                self._view = self._open_view() if should_grow else None
            return
        if not should_grow:
            self._close_view()
        is_used_up = oldest >= self._began_at
        if not is_possible or (is_used_up and self._view is None):
            self.end()
            # Adjacent pages were fast; one slow commit now shows the same disk.
            self._slow_count = SLOW_COMMITS - 1

    def end(self) -> None:
        """Let LMDB reuse all free pages."""
        self._began_at = None
        self._close_view()

    def _close_view(self) -> None:
        view, self._view = self._view, None
        if view is not None:
            view.close()

    def _has_room(self, stats: BackendStats, quota_bytes: int) -> bool:
        """A defragmentation must still have room for its copy."""
        if quota_bytes and stats.size_bytes > QUOTA_SHARE_MAX * quota_bytes:
            return False
        return shutil.disk_usage(self._directory).free > 2 * stats.size_bytes
