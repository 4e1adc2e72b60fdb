"""Backs up a running member continuously: it runs the threads, and reports metrics.

The leader uploads a full copy of the store now and then, a *base backup*, and all
committed entries after it, in numbered *segments*. The member's own thread only adds
entries to a queue in memory, the *backlog*. Five other threads do all I/O, so a slow
bucket never delays a write:

===========  =====================  ===================================================
worker       module                 job
===========  =====================  ===================================================
segments     ``segments.py``        on the leader, upload the backlog's entries
bases        ``bases.py``           on the leader, upload base backups
maintenance  ``maintenance.py``     on the leader, read uploads back; merge and expire
times        ``commit_times.py``    save the entries' commit times on the local disk
audit        ``follower_check.py``  on a follower, check that the leader archives
===========  =====================  ===================================================

A successful upload does not prove that a restore would work: the base backup may be
unfinished, or the bucket may have lost it. So the metrics and the shutdown count
uploads only once the maintenance worker's check has passed.

Before a member serves or uploads, ``start_check.py`` stops it if its data is older than
the archive's.
"""

from __future__ import annotations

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
        # A step returns True if it has more to do at once. A failed base or check costs
        # more than other attempts, so ``slowness`` multiplies their longest back-off.
        self.workers = {
            "segments": Worker("archive", self._step_segments),
            "bases": Worker("archive-bases", self._step_bases, slowness=6),
            "maintenance": Worker(
                "archive-maintenance", self._step_maintenance, slowness=6
            ),
            "times": Worker("archive-times", self._step_commit_times),
            "audit": Worker("archive-audit", self._step_follower_check),
        }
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

    def _step_follower_check(self, is_draining: bool) -> bool:
        self._start_check.run_on_follower()
        return self._follower_check.step(is_draining)

    def is_ready(self) -> bool:
        return self._start_check.may_serve()

    def on_committed(self, batch: CommittedBatch) -> None:
        # ``shared_revision`` serves only the message "the archive has revisions N to M,
        # which this store lacks". Say that we uploaded up to revision 90, and then
        # another leader committed 91 to 100. It may have uploaded them too, and we do
        # have them, so N must be 101. ``late_count`` counts the entries that another
        # leader or an earlier process committed. An empty batch is a Raft snapshot.
        if batch.late_count or not batch.entries:
            self._backlog.shared_revision = batch.end.revision
        for dated in self._commit_times.with_saved_times(batch):
            self._backlog.add(dated)

    def needed_index(self) -> int:
        """Keep the backlog in the log, so that a restart can read it again."""
        return self._backlog.start_index + 1

    def _lag_s(self) -> float:
        """Return the age of the oldest change that is not known to be restorable.

        ===========================  ================================================
        member                       the age counts from
        ===========================  ================================================
        leader, its check passed     the oldest client request that awaits its upload
        leader, no check passed yet  that request or, if earlier, the start of the
                                     wait for a check, such as its election
        follower                     a change that it did not find in the archive
        ===========================  ================================================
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

    def _lasting_failures(self) -> int:
        """Count the non-transient failures to upload a base or to read uploads back."""
        return sum(
            self.workers[name].lasting_failures for name in ("bases", "maintenance")
        )

    def metrics(self) -> list[Measurement]:
        # Read the lag first. Other threads upload meanwhile, and a lag of 0 must not be
        # reported together with an older revision.
        lag_s = self._lag_s()
        segments = self._segments
        state = segments.writer_state
        last = state.tail.header if state else None
        base = state.base if state else None
        has_passed_check = state is not None and state.unchecked_since_us is None
        restorable = last if has_passed_check else None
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
                sum(worker.failures for worker in self.workers.values())
                + self._follower_check.misses,
            ),
            "gaps_total": (
                "Gaps and holes that this process has found.",
                segments.takeover.warnings.gaps + self._maintenance.damage_count,
            ),
        }
        return [Measurement(f"revstore_archive_{n}", *v) for n, v in values.items()]

    def drain(self) -> bool:
        """Return True once shutdown need not wait for the archive any longer.

        It waits for the last segment, and then for the maintenance worker's check,
        because segments are of no use without a base backup. A failure that a retry
        will not cure ends the wait.
        """
        if self._failures_at_drain is None:
            self._failures_at_drain = self._lasting_failures()
            self._bases.is_closing = True
            for worker in self.workers.values():
                worker.hurry()
        if not self.workers["segments"].drain():
            return False
        state = self._current()
        awaits_check = state is not None and state.unchecked_since_us is not None
        has_failed = self._lasting_failures() > self._failures_at_drain
        return not awaits_check or has_failed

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
        if self._lag_s() or has_unsent:
            LOG.warn(
                "stopped before everything was archived; the next start continues",
                url=self._options.archive.url,
            )
