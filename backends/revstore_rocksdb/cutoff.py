"""Closes the read views that would make the store outgrow its quota (B-25).

A view keeps every row that it can see, and these rows count as used bytes even after
they are deleted. It also keeps the table files from the time when it was opened.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from weakref import WeakKeyDictionary

from revstore.interfaces.backend import BackendStats
from revstore_rocksdb.snapshot import RocksdbSnapshot

FILE_QUOTAS_MAX = 1.5
"""Size of the files, as a multiple of the quota, at which views are closed."""
GROWTH_QUOTAS_MIN = 1 / 32
"""Less growth never closes a view, so that a full store can still be backed up."""
STALLED = (
    "the read took so long that the database nearly outgrew its quota; read faster, or "
    "raise --quota-backend-bytes"
)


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
        self._starts: WeakKeyDictionary[RocksdbSnapshot, BackendStats]
        self._starts = WeakKeyDictionary()
        """The sizes before the first write that each view does not see."""

    def before_write(self, sizes: Iterable[int]) -> None:
        """Close the views for which rows of these sizes leave no room."""
        if not (views := self._willing()):
            return
        now = self._stats()
        added = sum(sizes)
        for view in views:
            if self._has_outgrown(self._starts.setdefault(view, now), now, added):
                view.end(STALLED)

    def before_merge(self) -> None:
        """Close outdated views if a defragmentation has to free space."""
        outdated = [view for view in self._willing() if view in self._starts]
        if outdated and 2 * self._stats().size_in_use_bytes > self.quota_bytes:
            for view in outdated:
                view.end(STALLED)

    def _willing(self) -> list[RocksdbSnapshot]:
        views = self._views() if self.quota_bytes > 0 else ()
        return [
            view for view in views if view.may_be_cut_off and not view.closed_reason
        ]

    def _has_outgrown(self, start: BackendStats, now: BackendStats, added: int) -> bool:
        quota = self.quota_bytes
        # Half of the room is left for the time that RocksDB takes to drop the rows.
        used_growth_max = (quota - start.size_in_use_bytes) / 2
        file_growth_max = max(quota * FILE_QUOTAS_MAX - start.size_bytes, quota / 2)
        used_growth = now.size_in_use_bytes + added - start.size_in_use_bytes
        file_growth = now.size_bytes + added - start.size_bytes
        return (
            used_growth > max(used_growth_max, quota * GROWTH_QUOTAS_MIN)
            or file_growth > file_growth_max
        )
