"""Makes a commit's pages adjacent on a disk that limits requests before bytes.

LMDB keeps a list of the pages that each commit has freed, and reuses the oldest list
first. Its pages are scattered over the file, so each takes a request of its own. While
the disk is the limit, the file is written in passes instead:

1. A pass begins by merging the lists into one, in the order of the file. LMDB merges
   lists until it finds room for a large value, so we put one, the *spacer*.
2. While the file may grow, a read view keeps the pages that are freed during the pass.
   The file then grows once the merged list is used up.
3. Otherwise the pass ends just before that, by deleting the spacer. Its pages are then
   in the newest list, so the next merge takes all lists, and does not enlarge the file.

The spacer stays in the store until a defragmentation. Only speed and the size of the
file depend on this behavior of LMDB. See docs/design/flushes.md.
"""

from __future__ import annotations

from collections.abc import Callable
from mmap import PAGESIZE
from pathlib import Path
from typing import NamedTuple

from revstore.errors import StorageError
from revstore.interfaces.backend import BackendStats, Snapshot
from revstore.interfaces.plugin_tools import check_room_for_copy, native
from revstore_lmdb.disk_limit import DiskLimit
from revstore_lmdb.page_map import PageMap

SPACER_BYTES = 8 << 20
"""More than the adjacent pages that a flush frees, which would end a merge early."""
STORE_BYTES_MIN = 32 << 20
FILE_GROWTH_MAX = 3
"""The file grows to at most this many times its pages in use."""
FREE_BYTES_MAX = 4 << 30
MERGE_STEPS_MAX = 1 << 30
"""A merge takes a step for each list and free page. With more, it would stall writes."""
PASS_SPACERS_MIN = 4
"""A shorter pass does not repay the writing of the spacer."""
QUOTA_SHARE_MAX = 0.75
"""Volumes are sized by the quota, and alerts compare the file with it."""
OTHER_FILES_BYTES = 128 << 20
"""Room for the owner's log and reserve, however small the store is."""
COMMIT_GROWTH = 2
"""A commit may need this many times the pages of the last one."""


class Engine(NamedTuple):
    """The backend's part in a pass."""

    stats: Callable[[], BackendStats]
    set_spacer: Callable[[int], None]
    """Commits a spacer of this size; 0 deletes it, and lets later commits reuse it."""
    open_view: Callable[[], Snapshot | None]
    """Returns None if no view is left."""
    is_spacer_held: Callable[[], bool]
    """Returns whether a reader keeps the deleted spacer's pages from being reused."""


class Passes:
    """Decides when a pass begins and ends. The caller holds the write lock.

    Methods that take the pages raise lmdb.Error and OSError.
    """

    def __init__(self, directory: Path, engine: Engine) -> None:
        self._directory = directory
        self._engine = engine
        self._limit = DiskLimit()
        self._view: Snapshot | None = None
        self._commit_pages = 0
        """The pages that the last batch replaced."""
        self._is_merge_due = False
        self.is_active = False
        """True if the file was being written in passes at the last commit."""

    def kept_bytes(self, size_bytes: int, in_use_bytes: int) -> int:
        """Return the free space that passes need. Any thread may call this."""
        if not self.is_active or not self._limit.is_reached(native.perf_counter()):
            return 0
        return min(size_bytes, FILE_GROWTH_MAX * in_use_bytes) - in_use_bytes

    def before_commit(self, pages: PageMap, quota_bytes: int) -> None:
        """Begin a pass, or stop the file's growth, if that is due."""
        if self._is_merge_due and not self._engine.is_spacer_held():
            self._is_merge_due = False
            if self._can_merge(pages, self._engine.stats()):
                self._engine.set_spacer(SPACER_BYTES)
                self._view = self._engine.open_view()
        # The owner counts free pages as room, so the view must not outlast the room.
        if self._view and not self._may_grow(self._engine.stats(), quota_bytes):
            self._close_view()

    def after_commit(
        self, pages: PageMap, quota_bytes: int, rows: int, duration_s: float
    ) -> None:
        """Record a batch's commit, and end the pass if that is due."""
        now = native.perf_counter()
        self._limit.record_commit(now, rows, duration_s)
        if not self._limit.is_reached(now):
            self.is_active = False
            self._close_view()
            return
        self._commit_pages = pages.count_replaced()
        stats = self._engine.stats()
        # Later passes may have smaller commits, and so more lists.
        is_merge_quick = 2 * _count_merge_steps(pages, stats) <= MERGE_STEPS_MAX
        may_grow = is_merge_quick and self._may_grow(stats, quota_bytes)
        if self._view and may_grow:
            return
        self._close_view()
        needed_pages = COMMIT_GROWTH * self._commit_pages
        is_under_way = self._is_merge_due or pages.has_ordered_free(needed_pages)
        if self.is_active and is_under_way:
            self.is_active = self._has_room(stats.size_bytes)
            return
        is_useful = self._is_long_enough(stats) or may_grow
        self.is_active = is_useful and self._can_merge(pages, stats)
        if self.is_active:
            self._engine.set_spacer(0)
            self._is_merge_due = True

    def end(self) -> None:
        """Let LMDB reuse all free pages. The next commit may begin another pass."""
        self.is_active = self._is_merge_due = False
        self._close_view()

    def _close_view(self) -> None:
        view, self._view = self._view, None
        if view is not None:
            view.close()

    def _is_long_enough(self, stats: BackendStats) -> bool:
        free_bytes = stats.size_bytes - stats.size_in_use_bytes
        return free_bytes >= PASS_SPACERS_MIN * SPACER_BYTES + self._next_commit_bytes()

    def _next_commit_bytes(self) -> int:
        return COMMIT_GROWTH * self._commit_pages * PAGESIZE

    def _can_merge(self, pages: PageMap, stats: BackendStats) -> bool:
        return (
            stats.size_in_use_bytes >= STORE_BYTES_MIN
            and _count_merge_steps(pages, stats) <= MERGE_STEPS_MAX
            and self._has_room(stats.size_bytes)
        )

    def _may_grow(self, stats: BackendStats, quota_bytes: int) -> bool:
        in_use_bytes = stats.size_in_use_bytes
        size_max = min(FILE_GROWTH_MAX * in_use_bytes, in_use_bytes + FREE_BYTES_MAX)
        if quota_bytes:
            size_max = min(size_max, int(QUOTA_SHARE_MAX * quota_bytes))
        size_bytes = stats.size_bytes + self._next_commit_bytes()
        # Growth stops well before passes do, or the file would shrink and grow in turns.
        return (
            size_bytes <= size_max
            and self._limit.is_felt(native.perf_counter())
            and self._has_room(2 * size_bytes + OTHER_FILES_BYTES)
        )

    def _has_room(self, size_bytes: int) -> bool:
        try:
            check_room_for_copy(self._directory, size_bytes + OTHER_FILES_BYTES)
        except StorageError:
            return False
        return True


def _count_merge_steps(pages: PageMap, stats: BackendStats) -> int:
    free_pages = (stats.size_bytes - stats.size_in_use_bytes) // PAGESIZE
    return pages.count_free_lists() * free_pages
