"""Runs compactions in bounded steps, and triggers auto-compaction on the leader.

Auto-compaction follows etcd (operations guide, "History compaction"). Periodic mode
samples the revision ten times per period, where the period is min(retention, 1 h), and
compacts once per period to the revision that was current ``retention`` seconds ago.
Revision mode compacts every five minutes and keeps the last ``retention`` revisions.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from revstore.common import logs
from revstore.common.durations import format_seconds
from revstore.common.histogram import Histogram
from revstore.common.quantities import format_decimal_size
from revstore.common.steps import Job
from revstore.errors import ApiError
from revstore.interfaces.ports import Clock
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore_member.replica.member_state import ConsensusView
from revstore_member.replica.scheduler import MakeChore
from revstore_member.replica.serving.proposals import Proposer
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.storage.flusher import Flusher
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import CHANGES
from revstore_member.state.requests import Tag

LOG = logs.get(__name__)

REVISION_INTERVAL_S = 300.0
PERIOD_MAX_S = 3600.0
SAMPLES_PER_PERIOD = 10
PAUSE_BOUNDS_MS = tuple(2.0**power for power in range(13))
TOTAL_BOUNDS_MS = tuple(100 * 2.0**power for power in range(14))


class Compaction:
    """Schedules a replica's compactions."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        clock: Clock,
        wall_now: Callable[[], float],
        make_chore: MakeChore,
        store: Store,
        view: ConsensusView,
        proposer: Proposer,
        flusher: Flusher,
    ) -> None:
        self._clock = clock
        self._wall_now = wall_now
        self._store = store
        self._view = view
        self._proposer = proposer
        self._flusher = flusher
        now = clock.now()
        self._task = make_chore(self._step)
        self._sleep_s = settings.compaction_sleep_s
        self._by_revision = settings.auto_compaction_mode == "revision"
        self._retention = settings.auto_compaction_retention
        self._period_s = min(self._retention, PERIOD_MAX_S)
        sample_s = self._period_s / SAMPLES_PER_PERIOD
        self._interval_s = REVISION_INTERVAL_S if self._by_revision else sample_s
        self._next_sample = now + self._interval_s
        self._next_compaction = now + self._retention
        self.samples: deque[tuple[float, int]] = deque()
        """Times on the replica's clock, oldest first, with the revision at each."""
        self._last_target = 0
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

    def catch_up(self) -> None:
        """Take a sample, and compact what has aged, without waiting for the period."""
        self._next_sample = self._next_compaction = now = self._clock.now()
        self.tick(now)

    def tick(self, now: float) -> None:
        """On the leader, propose an auto-compaction if one is due."""
        if self._retention <= 0 or not self._view.is_leader or now < self._next_sample:
            return
        self._next_sample = now + self._interval_s
        target = self._pick_target(now, self._store.revision)
        if target <= max(self._store.compact_revision, self._last_target):
            return
        self._last_target = target

        def done(result: ApplyResult | ApiError) -> None:
            if isinstance(result, ApiError):
                self._last_target = 0  # Allow a retry.
                LOG.warn("automatic compaction failed", error=result.message)
            else:
                LOG.info("finished automatic compaction", revision=target)

        request = rpc_pb2.CompactionRequest(revision=target)
        self._proposer.propose_internal(Tag.COMPACTION, request, done)

    def _pick_target(self, now: float, revision: int) -> int:
        """Return the revision to compact to, or 0 if there is nothing to do yet."""
        if self._by_revision:
            skips = self._store.skips
            return max(skips.count_back(revision, int(self._retention)), 0)
        self._add_sample(now, revision)
        target = 0
        if now >= self._next_compaction:
            self._next_compaction = now + self._period_s
            while self.samples and self.samples[0][0] <= now - self._retention:
                target = self.samples.popleft()[1]
        return target

    def _add_sample(self, now: float, revision: int) -> None:
        samples = self.samples
        known = samples[-1][1] if samples else self._store.compact_revision
        if revision <= known:
            return
        # However often ``catch_up`` is called, an interval has at most two samples.
        if len(samples) > 1 and now - samples[-2][0] < self._interval_s:
            samples.pop()
        samples.append((now, revision))
