"""The listener that archives a member. All requests to the bucket run on two threads."""

from __future__ import annotations

from revstore.common import logs
from revstore.interfaces.listener import CommittedBatch, Feed, Listener, Measurement
from revstore_archive.backlog import Backlog
from revstore_archive.options import Options
from revstore_archive.segments import Segments
from revstore_archive.times import now_us

LOG = logs.get(__name__)

RECENT_BYTES = 32 << 20
"""How much of the log is read at startup, to upload what a crash left behind."""


class Archiver(Listener):
    """See ``Listener``."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self.drain_timeout_s = options.close_timeout_s

    def start(self, feed: Feed) -> None:
        self._feed = feed
        self._backlog = Backlog(feed.start)
        if entries := feed.recent(RECENT_BYTES):
            # The log has no times, and a late one never restores a write too early.
            times_us = [now_us()] * len(entries)
            self._backlog.add(CommittedBatch(entries, times_us, feed.start))
        self._segments = Segments(self._options, feed, self._backlog)
        self._bases = self._segments.bases
        self._segments.worker.start()
        self._bases.worker.start()

    def on_committed(self, batch: CommittedBatch) -> None:
        self._backlog.add(batch)

    def needed_index(self) -> int:
        return self._backlog.start_index + 1

    def _lag_s(self) -> float:
        times_us = (self._backlog.waiting_since_us, self._bases.missing_since_us)
        since_us = min(filter(None, times_us), default=None)
        if since_us is None or not self._feed.is_leader():
            return 0.0
        return max(now_us() - since_us, 0) / 1e6

    def metrics(self) -> list[Measurement]:
        segments, bases = self._segments, self._bases
        tail, base = segments.tail, bases.newest
        # Until this process has uploaded, the last entry's time is the best estimate.
        uploaded_us = (segments.last_upload_us or tail.header.time_us) if tail else 0
        values = {
            "last_upload_timestamp_seconds": (
                "Time of the last upload of changes.",
                uploaded_us / 1e6,
            ),
            "lag_seconds": ("Age of the oldest change not archived.", self._lag_s()),
            "revision": ("Archived revision.", tail.header.end.revision if tail else 0),
            "backlog_bytes": ("Entries held in memory.", self._backlog.size_bytes),
            "base_timestamp_seconds": (
                "Time of the newest base backup.",
                base.time_us / 1e6 if base and tail else 0,
            ),
            "failures_total": (
                "Failed attempts.",
                segments.worker.failures + bases.worker.failures,
            ),
            "gaps_total": ("Gaps that this process has recorded.", segments.gaps),
        }
        return [Measurement(f"revstore_archive_{n}", *v) for n, v in values.items()]

    def drain(self) -> bool:
        if not self._segments.worker.drain():
            return False
        # A periodic base can wait for the next start, but a span's first one cannot.
        return self._bases.has_base or self._bases.worker.drain()

    def close(self) -> None:
        self._segments.worker.close()
        self._bases.worker.close()
        self._segments.receipt.close()
        if self._lag_s():
            LOG.warn(
                "stopped before everything was archived; the next start continues",
                url=self._options.archive.url,
            )
