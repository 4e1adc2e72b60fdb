"""Runs compactions in bounded steps, and triggers auto-compaction on the leader.

Auto-compaction follows etcd (operations guide, "History compaction"). Periodic mode
samples the revision ten times per period, where the period is min(retention, 1 h), and
compacts once per period to the revision that was current ``retention`` seconds ago.
Revision mode compacts every five minutes and keeps the last ``retention`` revisions.
"""

from __future__ import annotations

from collections import deque

from revstore.common import logs
from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.replica.background import BackgroundTask
from revstore.replica.flusher import Flusher
from revstore.replica.proposals import Proposer
from revstore.replica.shared_state import ReplicaView
from revstore.requests import Tag
from revstore.types import ApplyResult

LOG = logs.get(__name__)

REVISION_INTERVAL_S = 300.0
PERIOD_MAX_S = 3600.0
SAMPLES_PER_PERIOD = 10


class Compaction:
    """Schedules a replica's compactions."""

    def __init__(
        self, replica: ReplicaView, proposer: Proposer, flusher: Flusher
    ) -> None:
        self._replica = replica
        self._proposer = proposer
        self._flusher = flusher
        settings, now = replica.settings, replica.clock.now()
        self._task = BackgroundTask(replica, self._step, settings.compaction_sleep_s)
        self._by_revision = settings.auto_compaction_mode == "revision"
        self._retention = settings.auto_compaction_retention
        self._period_s = min(self._retention, PERIOD_MAX_S)
        sample_s = self._period_s / SAMPLES_PER_PERIOD
        self._interval_s = REVISION_INTERVAL_S if self._by_revision else sample_s
        self._next_sample = now + self._interval_s
        self._next_compaction = now + self._retention
        self._samples: deque[tuple[float, int]] = deque()
        self._last_target = 0

    def start_if_pending(self) -> None:
        """Start deleting old history if a compaction has been applied."""
        if self._replica.store.compaction_pending():
            self._task.schedule()

    def _step(self) -> bool:
        store = self._replica.store
        self._flusher.start_if_due()
        has_more = store.compaction_step()
        if not store.compaction_pending():
            LOG.info("finished scheduled compaction", revision=store.compact_revision)
        return has_more

    def tick(self, now: float) -> None:
        """On the leader, propose an auto-compaction if one is due."""
        replica = self._replica
        if self._retention <= 0 or not replica.is_leader or now < self._next_sample:
            return
        self._next_sample = now + self._interval_s
        target = self._pick_target(now, replica.store.revision)
        if target <= max(replica.store.compact_revision, self._last_target):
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
            return max(revision - int(self._retention), 0)
        self._samples.append((now, revision))
        target = 0
        if now >= self._next_compaction:
            self._next_compaction = now + self._period_s
            while self._samples and self._samples[0][0] <= now - self._retention:
                target = self._samples.popleft()[1]
        return target
