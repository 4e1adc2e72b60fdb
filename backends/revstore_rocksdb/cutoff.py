"""Keeps slow read views from making the store outgrow its quota (B-25).

A view's snapshot keeps every row that it can see, and these rows count as used bytes
even after they are deleted. Its iterator keeps only the table files from the time when
it was opened, and these do not count. So a view first loses its snapshot, which only
slows it down. It is closed if its reader pauses, or if old files pile up.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from weakref import WeakKeyDictionary

from revstore.interfaces.backend import BackendStats
from revstore.interfaces.plugin_tools import native
from revstore_rocksdb.snapshot import RocksdbSnapshot

GROWTH_QUOTAS_MIN = 1 / 32
"""Less growth has no effect on a view, even in a full store."""
PAUSE_S = 30.0
"""A reader has paused if it reads nothing for this long."""
FILE_QUOTAS_MAX = 4
"""Leaves room for one view's old files, while a full store is rewritten and merged."""
STALLED = (
    "the read took so long that the database nearly outgrew its quota; read faster, or "
    "raise --quota-backend-bytes"
)


@dataclass(slots=True)
class _Progress:
    start: BackendStats
    """The sizes before the first write that the view does not see."""
    read_at: float


class Cutoff:
    """Watches the views that allow it. Only the backend's writer may use it."""

    def __init__(
        self,
        views: Callable[[], Iterable[RocksdbSnapshot]],
        stats: Callable[[], BackendStats],
    ) -> None:
        self.quota_bytes = 0
        self._views = views
        self._stats = stats
        self._outdated: WeakKeyDictionary[RocksdbSnapshot, _Progress]
        self._outdated = WeakKeyDictionary()

    def before_write(self, sizes: Iterable[int]) -> None:
        """Make room for rows of these sizes."""
        if not (views := self._willing()):
            return
        stats = self._stats()
        added = sum(sizes)
        now = native.monotonic()
        for view in views:
            progress = self._outdated.setdefault(view, _Progress(stats, now))
            if view.was_read:
                view.was_read = False
                progress.read_at = now
            if self._has_outgrown(progress.start, stats, added):
                view.release_rows()
            if not view.holds_rows and self._must_close(progress, stats, now):
                view.end(STALLED)

    def before_merge(self) -> None:
        """Let a defragmentation drop all deleted rows."""
        for view in self._willing():
            view.release_rows()
        self.before_write(())

    def _willing(self) -> list[RocksdbSnapshot]:
        views = self._views() if self.quota_bytes > 0 else ()
        return [
            view for view in views if view.may_be_cut_off and not view.closed_reason
        ]

    def _has_outgrown(self, start: BackendStats, now: BackendStats, added: int) -> bool:
        quota = self.quota_bytes
        # Half of the room is left for the time that RocksDB takes to drop the rows.
        used_growth_max = (quota - start.size_in_use_bytes) / 2
        used_growth = now.size_in_use_bytes + added - start.size_in_use_bytes
        file_growth = now.size_bytes + added - start.size_bytes
        return (
            used_growth > max(used_growth_max, quota * GROWTH_QUOTAS_MIN)
            or file_growth > quota / 2
        )

    def _must_close(self, progress: _Progress, stats: BackendStats, now: float) -> bool:
        # A store that is over its quota can still be backed up.
        full_bytes = max(self.quota_bytes, stats.size_in_use_bytes)
        has_paused = now - progress.read_at > PAUSE_S
        return stats.size_bytes > full_bytes * (1 if has_paused else FILE_QUOTAS_MAX)
