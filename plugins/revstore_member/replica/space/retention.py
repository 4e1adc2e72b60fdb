"""Auto-compaction: discards the history that is older than the retention.

It follows etcd (operations guide, "History compaction"). Periodic mode samples the
revision ten times per period, where the period is min(retention, 1 h), and compacts once
per period to the revision that was current ``retention`` seconds ago. Revision mode
compacts every five minutes and keeps the last ``retention`` revisions.

Only the leader compacts. Unlike in etcd, every member takes samples and saves them, so
neither a new leader nor a restart starts the clock again.
"""

from __future__ import annotations

from collections import deque
from functools import partial

from revstore.common import logs
from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore_member.replica.member_state import ConsensusView
from revstore_member.replica.serving.proposals import Proposer
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.replica.space.retention_file import Age, RetentionFile
from revstore_member.state.mvcc.store import Store
from revstore_member.state.requests import Tag

LOG = logs.get(__name__)

REVISION_PERIOD_S = 300.0
PERIOD_MAX_S = 3600.0
SAMPLES_PER_PERIOD = 10
RESUME_S = 0.5
"""After a restart, the time for watches to resume before anything is compacted."""
EMPTY_REVISION = 1


class Retention:
    """Proposes the automatic compactions. Does nothing without a retention."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        shell: Shell,
        store: Store,
        view: ConsensusView,
        proposer: Proposer,
    ) -> None:
        self._shell = shell
        self._clock = shell.clock
        self._store = store
        self._view = view
        self._proposer = proposer
        self._retention = settings.auto_compaction_retention
        self.is_enabled = self._retention > 0
        self._by_revision = settings.auto_compaction_mode == "revision"
        self._takes_samples = self.is_enabled and not self._by_revision
        self._period_s = (
            REVISION_PERIOD_S
            if self._by_revision
            else min(self._retention, PERIOD_MAX_S)
        )
        self._interval_s = self._period_s / SAMPLES_PER_PERIOD
        self._file: RetentionFile | None = None
        self._samples: deque[tuple[float, int]] = deque()
        """Times on the replica's clock, oldest first, with the revision at each."""
        now = self._clock.now()
        self._next_sample = now
        # A member that restarts often would never reach the end of a period.
        is_restart = store.applied_index > 0
        self._next_compaction = now + (RESUME_S if is_restart else self._period_s)
        self._last_target = 0

    def resume(self, file: RetentionFile, ages: list[Age]) -> None:
        """Continue with the samples of earlier runs, and save them in ``file``."""
        if self._takes_samples:
            self._file = file
            now = self._clock.now()
            self._samples.extend((now - age_s, revision) for age_s, revision in ages)

    def tick(self, now: float) -> None:
        if self._takes_samples and now >= self._next_sample:
            self._next_sample = now + self._interval_s
            self._add_sample(now)
            if self._file is not None and self._samples:
                write = partial(self._file.write, self._file.encode(self._ages(now)))
                self._shell.run_in_thread(write, lambda _: None)
        if self.is_enabled and self._view.is_leader and now >= self._next_compaction:
            self._compact(now)

    def catch_up(self) -> None:
        """Compact what has aged, without waiting for the end of the period."""
        self._next_compaction = now = self._clock.now()
        self.tick(now)

    def close(self) -> None:
        """Save a last sample. The worker thread must be idle."""
        if self._file is not None:
            now = self._clock.now()
            self._add_sample(now)
            self._file.write(self._file.encode(self._ages(now)))

    def _ages(self, now: float) -> list[Age]:
        return [(now - time, revision) for time, revision in self._samples]

    def _add_sample(self, now: float) -> None:
        """A member that lags takes its samples late, which only keeps more history."""
        samples = self._samples
        self._drop_useless_samples(now)
        known = samples[-1][1] if samples else self._store.compact_revision
        if self._store.revision <= max(known, EMPTY_REVISION):
            return
        # However often the member restarts, an interval has at most two samples.
        if len(samples) > 1 and now - samples[-2][0] < self._interval_s:
            samples.pop()
        samples.append((now, self._store.revision))

    def _drop_useless_samples(self, now: float) -> None:
        """Of the samples that have aged, keep the newest, unless it is compacted."""
        samples = self._samples
        while len(samples) > 1 and samples[1][0] <= now - self._retention:
            samples.popleft()
        while samples and samples[0][1] <= self._store.compact_revision:
            samples.popleft()

    def _pick_target(self, now: float) -> int:
        """Return the revision to compact to, or 0 if there is nothing to do yet."""
        store = self._store
        if self._by_revision:
            return max(store.skips.count_back(store.revision, int(self._retention)), 0)
        self._drop_useless_samples(now)
        if self._samples and self._samples[0][0] <= now - self._retention:
            return self._samples[0][1]
        return 0

    def _compact(self, now: float) -> None:
        target = self._pick_target(now)
        if target <= max(self._store.compact_revision, self._last_target):
            if self._by_revision:
                self._next_compaction = now + self._period_s
            return
        self._next_compaction = now + self._period_s
        self._last_target = target

        def done(result: ApplyResult | ApiError) -> None:
            if not isinstance(result, ApiError):
                LOG.info("finished automatic compaction", revision=target)
            elif target > self._store.compact_revision:
                self._last_target = 0
                self._next_compaction = self._clock.now() + self._interval_s
                LOG.warn("automatic compaction failed", error=result.message)

        request = rpc_pb2.CompactionRequest(revision=target)
        self._proposer.propose_internal(Tag.COMPACTION, request, done)
