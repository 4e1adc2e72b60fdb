"""Backs up a running member continuously: it runs the threads, and reports metrics.

The leader uploads a full copy of the store now and then, a *base backup*, and all
committed entries after it, in numbered *segments*. The member's own thread only adds
entries to a queue in memory, the *backlog*. Five other threads do all I/O, so a slow
bucket never delays a write:

==============  =====================  ================================================
worker          module                 job
==============  =====================  ================================================
segments        ``segments.py``        on the leader, upload the backlog's entries
bases           ``bases.py``           on the leader, upload base backups
maintenance     ``maintenance.py``     on the leader, read uploads back; merge; expire
times           ``commit_times.py``    save the entries' commit times on the local disk
follower_check  ``follower_check.py``  on a follower, see that the leader archives
==============  =====================  ================================================

Three checks compare a member with the archive:

- The *start check*, on every member (``start_check.py``): is our data older than the
  archive's, as after a rollback of the disk? If so, the member stops.
- The *read-back*, on the leader: can the newest base and the segments after it be read?
  A successful upload does not prove that: the base may be unfinished, or the bucket may
  have lost it. So uploads count as *restorable* only once a read-back has passed.
- The *follower check*: do recent writes arrive in the archive? They do not if the
  leader lacks ``--archive``, and that leader would report nothing.
"""

from __future__ import annotations

from collections.abc import Collection

from revstore.interfaces.listener import CommittedBatch, Feed, Listener, Measurement
from revstore.interfaces.plugin_tools import get_logger
from revstore_archive import backlog
from revstore_archive.bases import BaseUploader
from revstore_archive.commit_times import CommitTimes
from revstore_archive.follower_check import FollowerCheck
from revstore_archive.maintenance import Maintenance
from revstore_archive.options import Options
from revstore_archive.retention import Retention
from revstore_archive.segments import SegmentUploader
from revstore_archive.stopwatch import Stopwatch
from revstore_archive.times import now_us
from revstore_archive.worker import Worker
from revstore_archive.writer_state import PendingBase, WriterState

LOG = get_logger(__name__)


class Archiver(Listener):
    """See ``Listener`` for the calls that the member makes, and their order."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self._is_closed = False
        self._failures_at_drain: int | None = None
        """``_lasting_failures`` at the first call of ``drain``; None until then."""
        self.drain_timeout_s = options.close_timeout_s

    def start(self, feed: Feed) -> None:
        options = self._options
        stopwatch = Stopwatch(options.retention_s)
        options.archive.bucket.prepare()
        self._feed = feed
        self._backlog = backlog.Backlog(feed.start)
        self._commit_times = CommitTimes(feed.directory, self._backlog)
        # The previous process may not have uploaded its backlog, so read it from the
        # Raft log.
        recent = feed.recent(backlog.BYTES_MAX)
        for batch in backlog.batches_from_log(recent, feed.start):
            self.on_committed(batch)
        self._segments = segments = SegmentUploader(
            options, feed, self._backlog, stopwatch, self._on_takeover
        )
        self._start_check = segments.takeover.start_check
        self._bases = BaseUploader(
            options, feed, stopwatch, self._current, segments.upload_to
        )
        retention = Retention(options, stopwatch)
        self._maintenance = Maintenance(options, self._bases, retention, self._current)
        self._follower_check = FollowerCheck(options, feed, self._backlog)
        # A step returns True if it has more to do at once. A failed base or read-back
        # costs more than other attempts, so ``slowness`` lengthens their back-off.
        self.workers = {
            "segments": Worker("archive", self._step_segments),
            "bases": Worker("archive-bases", self._step_bases, slowness=6),
            "maintenance": Worker(
                "archive-maintenance", self._step_maintenance, slowness=6
            ),
            "times": Worker("archive-times", self._step_commit_times),
            "follower_check": Worker("archive-follower-check", self._step_follower),
        }
        self._metrics = _Metrics(
            feed,
            self._backlog,
            segments,
            self._maintenance,
            self._follower_check,
            self.workers.values(),
        )
        for worker in self.workers.values():
            worker.start()

    def _on_takeover(self, state: WriterState, first: PendingBase | None) -> None:
        """Wake the base uploader: as the new leader, we have found where to upload.

        If we cannot continue an earlier backup, ``first`` is the base to start with.
        """
        if first is not None:
            self._bases.begin_span(state, first)
        self.workers["bases"].wake()

    def _current(self) -> WriterState | None:
        """Return the uploading threads' shared state, or None if we may not upload."""
        feed = self._feed
        if self._is_closed or not feed.is_leader() or feed.is_damaged():
            return None
        return self._segments.writer_state

    def _step_segments(self, is_draining: bool) -> bool:
        if self._start_check.has_stopped_member:
            return False
        return self._segments.step(is_draining)

    def _step_bases(self, is_draining: bool) -> bool:
        return self._bases.step()

    def _step_maintenance(self, is_draining: bool) -> bool:
        return self._maintenance.step()

    def _step_commit_times(self, is_draining: bool) -> bool:
        self._commit_times.save()
        return False

    def _step_follower(self, is_draining: bool) -> bool:
        # A leader runs the start check on the segments worker, before it uploads.
        self._start_check.run_on_follower()
        return self._follower_check.step(is_draining)

    def is_ready(self) -> bool:
        return self._start_check.may_serve()

    def on_committed(self, batch: CommittedBatch) -> None:
        # Track the highest revision that this store's own uploads can have reached. We
        # have uploaded up to 90, and then another leader commits 91 to 100. It may have
        # uploaded those, so the limit rises to 100. That applies to any entries from
        # another leader or an earlier process (``late_count``), and to a Raft snapshot
        # (an empty batch).
        if batch.late_count or not batch.entries:
            self._backlog.own_revision_max = batch.end.revision
        for dated in self._commit_times.with_saved_times(batch):
            self._backlog.add(dated)

    def needed_index(self) -> int:
        """Keep the backlog in the log, so that a restart can read it again."""
        return self._backlog.start_index + 1

    def _lasting_failures(self) -> int:
        """Count the non-transient failures to upload a base or to read uploads back."""
        return sum(
            self.workers[name].lasting_failures for name in ("bases", "maintenance")
        )

    def metrics(self) -> list[Measurement]:
        return self._metrics.collect()

    def drain(self) -> bool:
        """Return True once shutdown need not wait for the archive any longer.

        It waits for the last segment, and then for a read-back to pass, because
        segments are of no use without a base backup. A failure that a retry will not
        cure ends the wait.
        """
        if self._failures_at_drain is None:
            self._failures_at_drain = self._lasting_failures()
            self._bases.is_closing = True
            for worker in self.workers.values():
                worker.hurry()
        if not self.workers["segments"].drain():
            return False
        state = self._current()
        awaits_read_back = state is not None and not state.is_restorable
        has_failed = self._lasting_failures() > self._failures_at_drain
        return not awaits_read_back or has_failed

    def close(self) -> None:
        self._is_closed = True
        for worker in self.workers.values():
            worker.close()
        self._segments.uploads.close()
        self._commit_times.close()
        # The start check has stopped the member and said why, so do not warn again.
        if self._start_check.has_stopped_member:
            return
        # A deposed leader reports no lag, but may not have finished its last upload.
        has_unsent = self._segments.writer_state and self._backlog.waiting_since_us
        if self._metrics.lag_s() or has_unsent:
            LOG.warn(
                "stopped before everything was archived; the next start continues",
                url=self._options.archive.url,
            )


class _Metrics:
    """Derives the ``revstore_archive_*`` metrics from the workers' state."""

    def __init__(
        self,
        feed: Feed,
        entries: backlog.Backlog,
        segments: SegmentUploader,
        maintenance: Maintenance,
        follower_check: FollowerCheck,
        workers: Collection[Worker],
    ) -> None:
        self._feed = feed
        self._backlog = entries
        self._segments = segments
        self._maintenance = maintenance
        self._follower_check = follower_check
        self._workers = workers

    def lag_s(self) -> float:
        """Return the age of the oldest change that is not known to be restorable.

        A leader is elected at 10:00, and uploads every write at once. Its first
        read-back passes at 10:05. Until then, the lag counts from 10:00, which is
        ``unchecked_since_us``. After that, it counts from the oldest client request
        that awaits its upload.

        On a follower, it counts from a change that the follower check did not find.
        """
        if self._feed.is_leader():
            segments = self._segments
            if (state := segments.writer_state) is not None:
                unchecked_since_us = state.unchecked_since_us
            else:  # We have not yet found where to upload.
                unchecked_since_us = segments.unchecked_since_us
            times_us = (unchecked_since_us, self._backlog.waiting_since_us)
            since_us = min(filter(None, times_us), default=None)
        else:
            since_us = self._follower_check.missing_since_us
        if since_us is None:
            return 0.0
        # Zero means that nothing is missing, so avoid it even if the clock went back.
        return max(now_us() - since_us, 1) / 1e6

    def collect(self) -> list[Measurement]:
        # Read the lag first. Other threads upload meanwhile, and a lag of 0 must not be
        # reported together with an older revision.
        lag_s = self.lag_s()
        segments = self._segments
        state = segments.writer_state
        last = state.tail.header if state else None
        base = state.base if state else None
        restorable = last if state and state.is_restorable else None
        # Until this process has uploaded, the last entry's time is the best estimate.
        uploaded_us = (segments.last_upload_us or last.time_us) if last else 0
        values = {
            "restorable_revision": (
                "Newest revision that the member has proved to be restorable.",
                restorable.end.revision if restorable else 0,
            ),
            "lag_seconds": ("Age of the oldest change that is not restorable.", lag_s),
            "check_timestamp_seconds": (
                "Time of the last check that has passed.",
                self._maintenance.checked_us / 1e6 if state else 0,
            ),
            "last_upload_timestamp_seconds": (
                "Time of the last upload of changes.",
                uploaded_us / 1e6,
            ),
            "revision": ("Uploaded revision.", last.end.revision if last else 0),
            "backlog_bytes": ("Entries held in memory.", self._backlog.size_bytes),
            "base_timestamp_seconds": (
                "Time of the newest base backup.",
                base.time_us / 1e6 if base else 0,
            ),
            "failures_total": (
                "Failed attempts.",
                sum(worker.failures for worker in self._workers)
                + self._follower_check.misses,
            ),
            # All that needs an alert: entries that were never uploaded, a timeline that
            # conflicts with ours, and uploads that a read-back found lost or damaged.
            "gaps_total": (
                "Gaps, conflicting timelines and damage that this process has found.",
                segments.takeover.warnings.gaps + self._maintenance.damage_count,
            ),
        }
        return [Measurement(f"revstore_archive_{n}", *v) for n, v in values.items()]
