"""Uploads a member's entries as segments, while it is the leader.

Invariants:

1. A segment's name is its number, and it is only created if the name is free. Of two
   members that both think they lead, one succeeds and the other reads the tail again.
2. A member appends to a span only if the last segment and the newest base are part of
   its own history. Otherwise it starts a new span, after a gap, or a new timeline,
   after a fork.
3. Only committed entries are uploaded, so even a deposed leader uploads the truth.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from math import inf

import msgspec

from revstore.common import logs
from revstore.errors import ConfigError, StorageError
from revstore.interfaces.listener import CommittedBatch, Feed
from revstore_archive import catalog
from revstore_archive.backlog import Backlog
from revstore_archive.bases import Bases, OpenBackup, open_backup
from revstore_archive.catalog import Tail
from revstore_archive.objects import (
    Head,
    SegmentBody,
    SegmentHeader,
    numbered,
    requests,
)
from revstore_archive.options import Options
from revstore_archive.worker import Worker

LOG = logs.get(__name__)

SEGMENT_BYTES = 8 << 20
SEGMENTS_PER_HEAD = 10
"""While writes continue, the head is updated only this often."""
FOLLOWER_INTERVAL_S = 5.0
STARTUP_VIEW_S = 30.0


class Segments:
    """Moves entries from the backlog to the archive. Create it in ``Listener.start``."""

    def __init__(
        self, options: Options, feed: Feed, backlog: Backlog, bases: Bases
    ) -> None:
        self._options = options
        self._archive = options.archive
        self._feed = feed
        self._backlog = backlog
        self._bases = bases
        self.worker = Worker("archive", self._step)
        self.tail: Tail | None = None
        self.gaps = 0
        self._startup: OpenBackup | None = open_backup(feed)
        """The state before the first write, in case a span must be started."""
        self._started_at = self._polled_at = time.monotonic()
        self._uploaded_at = -inf

    def _step(self, is_draining: bool) -> bool:
        feed, now = self._feed, time.monotonic()
        if now - self._started_at > STARTUP_VIEW_S:
            self._close_startup_view()
        if feed.is_damaged():
            self._set_tail(None)
        elif self.tail is not None:
            # A deposed leader uploads once more: its successor may be stopping too.
            was_deposed = not feed.is_leader()
            try:
                return self._maybe_upload(self.tail, is_draining or was_deposed)
            finally:
                if was_deposed:
                    self._set_tail(None)
        elif feed.is_leader():
            self._set_tail(self._take_over())
            self._close_startup_view()
            return True
        elif not is_draining and now - self._polled_at >= FOLLOWER_INTERVAL_S:
            self._polled_at = now
            self._trim_backlog()
        return False

    def _set_tail(self, tail: Tail | None) -> None:
        self.tail = self._bases.tail = tail
        if tail is not None:
            self._backlog.set_archived(tail.header.end.index)

    def _close_startup_view(self) -> None:
        if self._startup is not None:
            self._startup.stream.close()
            self._startup = None

    def _trim_backlog(self) -> None:
        """On a follower, drop the entries that the leader has archived."""
        is_waiting = self._backlog.waiting_since_us is not None
        if is_waiting and (tail := next(self._own_tails(), None)):
            self._close_startup_view()
            self._backlog.set_archived(tail.header.end.index)

    # ----- uploading

    def _maybe_upload(self, tail: Tail, is_last_chance: bool) -> bool:
        """Upload a segment if one is due; return whether more may be due."""
        backlog, now = self._backlog, time.monotonic()
        # Elections alone are not worth an upload, if the log will still have them.
        is_forced = is_last_chance and not self._feed.has_local_log
        if backlog.waiting_since_us is None and not is_forced:
            return False
        is_due = now - self._uploaded_at >= self._options.interval_s
        if not (is_due or is_last_chance or backlog.size_bytes >= SEGMENT_BYTES):
            return False
        batch = backlog.after(tail.header.end.index, SEGMENT_BYTES)
        if batch is not None and not batch.entries:
            return False
        new_tail = None if batch is None else self._append(tail, batch)
        self._set_tail(new_tail)
        self._uploaded_at = now
        if new_tail is not None and (
            backlog.waiting_since_us is None or new_tail.number % SEGMENTS_PER_HEAD == 0
        ):
            name = f"{new_tail.span}/head"
            self._archive.write(name, Head(new_tail.number), replace=True)
        return True

    def _append(self, tail: Tail, batch: CommittedBatch) -> Tail | None:
        """Write the next segment; return None if it exists (invariant 1)."""
        entries = batch.entries
        terms = [entry.term for entry in entries]
        body = msgspec.msgpack.encode(
            SegmentBody(terms, list(batch.times_us), requests(entries))
        )
        header = SegmentHeader(
            entries[0].index,
            batch.end,
            batch.times_us[-1],
            tail.header.logged_bytes + len(body),
            self._feed.store_ids(),
        )
        name = f"{tail.span}/log/{numbered(tail.number + 1)}"
        is_written = self._archive.write(name, header, body)
        return Tail(tail.span, tail.number + 1, header) if is_written else None

    # ----- taking over

    def _own_tails(self) -> Iterator[Tail]:
        """Yield the end of each timeline of this store and its copies, newest first."""
        archive, ids = self._archive, self._feed.store_ids()
        for timeline in reversed(catalog.timeline_names(archive)):
            spans = reversed(catalog.span_names(archive, timeline))
            tail = next(
                filter(None, (catalog.read_tail(archive, s) for s in spans)), None
            )
            if tail is not None and tail.header.store_ids & ids:
                yield tail

    def _take_over(self) -> Tail | None:
        """Find or start the span to write to (invariant 2)."""
        tails: list[Tail] = []
        for tail in self._own_tails():
            if self._can_continue(tail):
                return tail
            tails.append(tail)
        # The archive may be ahead only because this member is behind.
        self._feed.catch_up()
        if [tail.span for tail in self._own_tails()] != [tail.span for tail in tails]:
            return None  # Catching up has revealed more of this store's IDs.
        if continued := next(filter(self._can_continue, tails), None):
            return continued
        if not self._feed.is_leader():
            return None
        if not tails or not self._is_gap(tails[0]):
            return self._start_span(catalog.span_name(catalog.new_timeline(), 1))
        timeline = tails[0].span.partition("/")[0]
        last_span = catalog.span_names(self._archive, timeline)[-1]
        number = int(last_span.partition("/")[2]) + 1
        if started := self._start_span(catalog.span_name(timeline, number)):
            self.gaps += 1
            LOG.warn(
                "the archive has a gap; starting a new base backup",
                last_revision=tails[0].header.end.revision,
                next_revision=started.header.end.revision,
            )
        return started

    def _can_continue(self, tail: Tail) -> bool:
        return self._compare(tail) is True

    def _compare(self, tail: Tail) -> bool | None:
        """Return whether the backlog continues a span, or None if it is unreadable."""
        if not tail.is_intact:
            return None
        try:
            segment = self._archive.segment(tail.span, tail.number)
        except ConfigError:  # It was written with another key.
            return None
        if not self._backlog.continues(*segment):
            return False
        bases = catalog.read_bases(self._archive, tail.span, [])
        if any(base.first_segment > tail.number + 1 for base in bases):
            return None  # The last segments have been lost.
        ahead = [b.position for b in bases if b.position.index > tail.header.end.index]
        return all(map(self._backlog.has, ahead))

    def _is_gap(self, tail: Tail) -> bool:
        """Return whether a span that cannot be continued is this store's past."""
        end, own = tail.header.end, self._backlog.end
        if end.index > own.index or end.term > own.term or end.revision > own.revision:
            return False
        return end.index <= self._backlog.start_index or self._compare(tail) is None

    def _start_span(self, span: str) -> Tail | None:
        """Write segment 0 and start the first base; return None after a conflict."""
        startup = self._startup
        if startup and startup.stream.position.index < self._backlog.start_index:
            self._close_startup_view()
        backup = self._startup or open_backup(self._feed)
        end, ids = backup.stream.position, self._feed.store_ids()
        header = SegmentHeader(end.index + 1, end, backup.time_us, 0, ids)
        name, is_started = f"{span}/log/{numbered(0)}", False
        try:
            if not self._archive.write(name, header):
                return None
            if self._archive.write(name, header):
                self._archive.bucket.delete(f"{span}/log", [numbered(0)])
                raise StorageError(
                    f"{self._archive.url} ignores conditional writes (If-None-Match), "
                    "so two members could overwrite each other; upgrade the server"
                )
            is_started, self._startup = True, None
        finally:
            if not is_started and backup is not self._startup:
                backup.stream.close()
        LOG.info("started archiving", url=self._archive.url, span=span)
        self._bases.begin_span(tail := Tail(span, 0, header), backup)
        return tail
