"""Deletes the rows of applied compactions, in bounded steps.

``space`` has the parts that decide when to compact.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from revstore.common import logs
from revstore.common.durations import format_seconds
from revstore.common.histogram import Histogram
from revstore.common.quantities import format_decimal_size
from revstore.common.steps import Job
from revstore.interfaces.ports import Clock
from revstore_member.replica.scheduler import MakeChore
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.storage.flusher import Flusher
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import CHANGES

LOG = logs.get(__name__)

PAUSE_BOUNDS_MS = tuple(2.0**power for power in range(13))
TOTAL_BOUNDS_MS = tuple(100 * 2.0**power for power in range(14))


class Compaction:
    """Runs a replica's compactions."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        clock: Clock,
        wall_now: Callable[[], float],
        make_chore: MakeChore,
        store: Store,
        flusher: Flusher,
    ) -> None:
        self._clock = clock
        self._wall_now = wall_now
        self._store = store
        self._flusher = flusher
        self._task = make_chore(self._step)
        self._sleep_s = settings.compaction_sleep_s
        self._started_at: float | None = None
        self._run_removed = 0
        self.removed = 0
        """Number of versions that compactions have deleted."""
        self.finished_at = 0.0
        """Unix time at which the last compaction finished."""
        self.pauses_ms = Histogram(PAUSE_BOUNDS_MS)
        self.totals_ms = Histogram(TOTAL_BOUNDS_MS)

    def start_if_pending(self) -> None:
        """Start deleting old history if a compaction has been applied."""
        if self._store.compaction_pending():
            self._task.start()

    def _step(self) -> bool | Job[Any]:
        store, now = self._store, self._clock.now
        if not store.compaction_pending():
            return False
        began, deletes = now(), store.layers.active.compacted
        if self._started_at is None:
            self._started_at = began
        queued = len(deletes.get(CHANGES, ()))
        has_more = store.compaction_step()
        self._run_removed += len(deletes.get(CHANGES, ())) - queued
        self.pauses_ms.observe((now() - began) * 1000)
        if not store.compaction_pending():
            self._finish(now() - self._started_at)
            self._flusher.flush_soon()  # Until then, the quota counts the rows.
        self._flusher.start_if_due()
        if has_more and store.compaction_job is not None:
            return store.compaction_job
        if has_more and self._sleep_s:
            self._task.start_after(self._sleep_s)
            return False
        return has_more

    def _finish(self, seconds: float) -> None:
        store, removed = self._store, self._run_removed
        self._started_at, self._run_removed = None, 0
        self.removed += removed
        self.finished_at = self._wall_now()
        self.totals_ms.observe(seconds * 1000)
        size, in_use = store.size_bytes, store.size_in_use_bytes
        fields = {  # etcd's names
            "compact-revision": store.compact_revision,
            "took": format_seconds(round(seconds, 6)),
            "number-of-keys-compacted": removed,
            "current-db-size-bytes": size,
            "current-db-size": format_decimal_size(size),
            "current-db-size-in-use-bytes": in_use,
            "current-db-size-in-use": format_decimal_size(in_use),
        }
        LOG.info(
            "finished scheduled compaction", revision=store.compact_revision, **fields
        )
