"""Uploads a member's entries as segments, while it is the leader.

Invariants:

1. A segment's name is its number, and it is only created if the name is free. Of two
   members that both think they lead, one succeeds and the other reads the tail again.
2. A member writes to a timeline only with proof that its last segment is part of the
   member's own history (``Ancestry``). Without proof, it starts a new timeline.
3. Only committed entries are uploaded, so even a deposed leader uploads the truth.
4. A span is sealed before the next one starts, so a copy of the store cannot extend it.
"""

from __future__ import annotations

import secrets
import time
from math import inf
from threading import Lock

import msgspec
from msgspec.structs import replace

from revstore.common import logs
from revstore.errors import StorageError
from revstore.interfaces.listener import CommittedBatch, Feed
from revstore_archive import catalog
from revstore_archive.ancestry import Ancestry, Relation
from revstore_archive.backlog import Backlog
from revstore_archive.bases import Bases, OpenBackup, open_backup
from revstore_archive.catalog import Tail
from revstore_archive.clocks import Stopwatch, order_times
from revstore_archive.objects import (
    NO_ENTRIES,
    Head,
    Origin,
    SegmentBody,
    SegmentHeader,
    numbered,
    requests,
)
from revstore_archive.options import Options
from revstore_archive.receipt import Receipt
from revstore_archive.times import now_us
from revstore_archive.worker import Worker

LOG = logs.get(__name__)

SEGMENT_BYTES = 8 << 20
SEGMENTS_PER_HEAD = 10
"""While writes continue, the head is updated only this often."""
FOLLOWER_INTERVAL_S = 5.0
STARTUP_VIEW_S = 30.0


class Segments:
    """Moves entries from the backlog to the archive. Create it in ``Listener.start``."""

    def __init__(self, options: Options, feed: Feed, backlog: Backlog) -> None:
        self._options = options
        self._archive = options.archive
        self._feed = feed
        self._backlog = backlog
        self._stopwatch = Stopwatch(options.retention_s)
        self._lock = Lock()
        """Held for each step, and for ``_upload_to``."""
        self.receipt = Receipt(feed.directory)
        self._ancestry = Ancestry(self._archive, feed, backlog, self.receipt)
        self.bases = Bases(options, feed, self._stopwatch, self._upload_to)
        self.worker = Worker("archive", self._step)
        self.tail: Tail | None = None
        self.gaps = 0
        self.last_upload_us = 0
        self._startup: OpenBackup | None = open_backup(feed)
        """The state before the first write, in case a span must be started."""
        self._started_at = self._polled_at = time.monotonic()
        self._uploaded_at = -inf

    def _step(self, is_draining: bool) -> bool:
        with self._lock:
            return self._advance(is_draining)

    def _advance(self, is_draining: bool) -> bool:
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
        if tail is not None:
            self._confirm(tail)
        self.tail = self.bases.tail = tail

    def _confirm(self, tail: Tail) -> None:
        """Record that a segment is part of this member's history."""
        self.receipt.confirm(tail.span, tail.header)
        self._stopwatch.follow(tail.header)
        self._backlog.set_archived(tail.header.end.index)

    def _close_startup_view(self) -> None:
        if self._startup is not None:
            self._startup.stream.close()
            self._startup = None

    def _trim_backlog(self) -> None:
        """On a follower, drop the entries that the leader has archived."""
        backlog = self._backlog
        if backlog.waiting_since_us is None:
            return
        for tail in self._ancestry.tails():
            if backlog.continues(tail.header, NO_ENTRIES):
                self._close_startup_view()
                self._confirm(tail)
                return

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
        return self._upload(tail)

    def _upload_to(self, span: str, index: int) -> Tail | None:
        """Extend a span to an entry, if possible; called on the thread of ``Bases``."""
        with self._lock:
            while (tail := self.tail) and tail.span == span:
                if tail.header.end.index >= index:
                    return tail
                if not self._upload(tail):
                    break
        return None

    def _upload(self, tail: Tail) -> bool:
        """Upload the next segment; return False if there are no entries for it."""
        backlog, now = self._backlog, time.monotonic()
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
        terms, first_index = [entry.term for entry in entries], entries[0].index
        elapsed_us = self._stopwatch.elapsed_us()
        times_us, steps = order_times(
            tail.header, first_index, batch.times_us, elapsed_us
        )
        body = msgspec.msgpack.encode(SegmentBody(terms, times_us, requests(entries)))
        header = SegmentHeader(
            first_index,
            batch.end,
            times_us[-1],
            tail.header.logged_bytes + len(body),
            self._feed.store_ids(),
            self._backlog.last_request(batch.end.index),
            tail.header.origin,
            elapsed_us,
            steps,
        )
        new_tail = Tail(tail.span, tail.number + 1, header)
        return new_tail if self._write(new_tail, body) else None

    def _write(self, tail: Tail, body: bytes = b"") -> bool:
        self.receipt.add_attempt(tail.span, tail.header)
        name = f"{tail.span}/log/{numbered(tail.number)}"
        if is_written := self._archive.write(name, tail.header, body):
            self.last_upload_us = now_us()
        return is_written

    # ----- taking over

    def _take_over(self) -> Tail | None:
        """Find or start the span to write to (invariant 2)."""
        ancestry = self._ancestry
        tails: list[Tail] = []
        for tail in ancestry.tails():
            if ancestry.relation(tail) is Relation.CURRENT:
                return tail
            tails.append(tail)
        # The archive may be ahead only because this member is behind.
        self._feed.catch_up()
        if [tail.span for tail in ancestry.tails()] != [tail.span for tail in tails]:
            return None  # Catching up has revealed more of this store's IDs.
        relations = [ancestry.relation(tail) for tail in tails]
        if Relation.CURRENT in relations:
            return tails[relations.index(Relation.CURRENT)]
        if not self._feed.is_leader():
            return None
        for tail, relation in zip(tails, relations, strict=True):
            if relation in (Relation.PAST, Relation.DAMAGED):
                return self._start_after_gap(tail, relation)
        return self._start_timeline(tails[0] if tails else None, relations[:1])

    def _start_after_gap(self, tail: Tail, relation: Relation) -> Tail | None:
        header = tail.header
        self._stopwatch.follow(header)
        # The number of a lost segment must not be used again.
        if relation is Relation.PAST and not header.is_sealed:
            seal = replace(header, first_index=header.end.index + 1, is_sealed=True)
            if not self._write(Tail(tail.span, tail.number + 1, seal)):  # Invariant 4.
                return None
        span = catalog.next_span(self._archive, tail)
        if started := span and self._start_span(span, header.origin, header):
            self._report_gap(tail, started)
        return started or None

    def _start_timeline(
        self, related: Tail | None, relations: list[Relation]
    ) -> Tail | None:
        feed, known_span = self._feed, self.receipt.span
        is_gap = relations == [Relation.UNPROVEN]
        origin = Origin(secrets.token_hex(8))
        if related is None:
            origin = self.receipt.restored_from or origin
        elif is_gap and (len(feed.store_ids()) > 1 or not feed.has_local_log):
            # A single member would have a receipt, but here another one was the writer.
            origin = Origin(related.header.origin.family)
        if newest := next(catalog.tails(self._archive), None):
            origin = replace(origin, seen=(newest.span, newest.number))
        span = catalog.span_name(catalog.new_timeline(self._archive), 1)
        if (started := self._start_span(span, origin, None)) is None:
            return None
        if related is not None:
            LOG.warn(
                "cannot prove that the archive's timeline is this store's past; started "
                "a new one",
                old=related.timeline,
                new=started.timeline,
            )
            if is_gap:
                self._report_gap(related, started)
        elif known_span:
            LOG.warn(
                "this store's timeline is not in the archive; if that is unexpected, "
                "check the URL, and that its file system is mounted",
                url=self._archive.url,
                timeline=known_span.partition("/")[0],
            )
        return started

    def _report_gap(self, before: Tail, after: Tail) -> None:
        self.gaps += 1
        LOG.warn(
            "the archive has a gap; starting a new base backup",
            last_revision=before.header.end.revision,
            next_revision=after.header.end.revision,
        )

    def _start_span(
        self, span: str, origin: Origin, previous: SegmentHeader | None
    ) -> Tail | None:
        """Write segment 0 and start the first base; return None after a conflict."""
        startup = self._startup
        oldest_index = max(
            self._backlog.start_index, previous.end.index if previous else 0
        )
        if startup and startup.stream.position.index < oldest_index:
            self._close_startup_view()
        backup = self._startup or open_backup(self._feed)
        end, elapsed_us = backup.stream.position, self._stopwatch.elapsed_us()
        times_us = [backup.time_us]
        header = SegmentHeader(
            end.index + 1,
            end,
            backup.time_us,
            0,
            self._feed.store_ids(),
            self._backlog.last_request(end.index),
            replace(origin, revision=origin.revision or end.revision),
            elapsed_us,
            order_times(previous, end.index, times_us, elapsed_us)[1]
            if previous
            else (),
        )
        tail, name, is_started = (
            Tail(span, 0, header),
            f"{span}/log/{numbered(0)}",
            False,
        )
        try:
            if not self._write(tail):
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
        self.bases.begin_span(tail, backup)
        return tail
