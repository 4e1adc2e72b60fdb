"""Uploads a member's committed entries as segments, while it is the leader.

A *segment* is a numbered object with consecutive entries, and a *span* is a series of
segments without a gap. Its last segment is its *tail*, and its *head* is a small object
with the number of a recent one. A new leader first finds its span (``takeover.py``),
and is then the *writer*. ``upload_policy.py`` decides when to upload what.

There is no lock on the bucket, although two members can both believe that they lead.
These invariants make that safe:

1. A segment is named by its number, and created with a conditional write. So one of two
   writers fails, and reads the tail again.
2. Merging deletes old segments, so a stale writer may succeed in creating segment N
   again. But N is merged only once the head is beyond it. So after creating N, a writer
   reads the head. If that is N or more, another writer was there first.
3. Only committed entries are uploaded, so a deposed leader's segments are correct too.
4. A follower writes nothing, except for its last upload after losing the leadership.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from math import inf

import msgspec

from revstore.errors import StorageError
from revstore.interfaces.listener import Feed
from revstore.interfaces.plugin_tools import get_logger, native
from revstore_archive import catalog
from revstore_archive.backlog import Backlog, Changes
from revstore_archive.buckets import ConflictError, TransientError
from revstore_archive.catalog import Tail
from revstore_archive.clock_steps import order_times
from revstore_archive.deployments import deployment_to_record
from revstore_archive.headers import Head, SegmentBody, SegmentHeader, payloads
from revstore_archive.new_span import SpanStarter
from revstore_archive.options import Options
from revstore_archive.segment_files import single
from revstore_archive.stopwatch import Stopwatch
from revstore_archive.takeover import Takeover
from revstore_archive.times import now_us
from revstore_archive.upload_policy import (
    Action,
    Writer,
    is_head_due,
    is_segment_due,
    next_action,
)
from revstore_archive.upload_record import UploadRecord
from revstore_archive.writer_state import NO_HEAD, PendingBase, WriterState

LOG = get_logger(__name__)

SEGMENT_BYTES = 8 << 20
STARTUP_BACKUP_S = 30.0
"""``SpanStarter`` opens a backup at startup, so that a new span can begin before this
process's first write. An open backup keeps old data from being freed, so it is closed
after this time.
"""
DEPOSED_RETRY_S = 30.0
"""The time for which a deposed leader retries its last upload, unless it is stopping."""
TAKEOVERS_MAX = 3
"""A *takeover*, the search for the span, is repeated at once if the archive or the
member changes meanwhile. From this attempt on, ConflictError is raised instead.
"""


class SegmentUploader:
    """Moves entries from memory to the archive. Create it in ``Listener.start``."""

    def __init__(
        self,
        options: Options,
        feed: Feed,
        backlog: Backlog,
        stopwatch: Stopwatch,
        on_takeover: Callable[[WriterState, PendingBase | None], None],
    ) -> None:
        """``on_takeover`` is called before a new ``writer_state`` becomes visible.

        If the span is new, it also gets the backup to upload as the span's first base.
        """
        self._options = options
        self._archive = options.archive
        self._feed = feed
        self._backlog = backlog
        self._stopwatch = stopwatch
        self._on_takeover = on_takeover
        self._lock = native.Lock()
        """Held for each step, and for ``upload_to``."""
        self.uploads = UploadRecord(feed.directory)
        self._starter = SpanStarter(
            options.archive, feed, backlog, stopwatch, self._write
        )
        self.takeover = Takeover(
            options, feed, backlog, self.uploads, stopwatch, self._starter
        )
        self.writer_state: WriterState | None = None
        """Set while this member is the writer."""
        self._has_conflict = False
        """True if the span does not end with our tail. A takeover finds out why."""
        self.unchecked_since_us = now_us()
        """The Unix time since which the archive is not known to be restorable.

        The metric ``revstore_archive_lag_seconds`` counts from it, so that it also grows
        for a leader whose takeover keeps failing. While this member is the writer,
        ``WriterState.unchecked_since_us`` applies instead.
        """
        self.last_upload_us = 0
        """The Unix time of the last upload, for the metrics."""
        self._started_at = native.monotonic()
        self._uploaded_at = -inf
        self._takeovers = 0
        """The number of takeovers attempted since the last successful one."""
        self._marked: Tail | None = None
        """The last tail that got a *mark*, the substitute for a head in a bucket that
        forbids overwriting; see ``_write_head``.
        """

    def step(self, is_draining: bool) -> bool:
        """Take one action; return whether another may be due at once.

        ``is_draining`` is True once the member is shutting down.
        """
        with self._lock:
            return self._advance(is_draining)

    def _advance(self, is_draining: bool) -> bool:
        feed = self._feed
        if native.monotonic() - self._started_at > STARTUP_BACKUP_S:
            self._starter.close_startup_backup()
        # "Outvoted" means that our data differs from the majority's, although we have
        # applied the same entries. A restore from this span would give theirs. If an
        # operator keeps ours with --force-new-cluster, we need a new span. That flag
        # takes a restart, so record on disk that we were outvoted.
        if feed.is_outvoted():
            self.uploads.set_outvoted()
        # Damaged data must not reach the archive, which may be the only good copy.
        if feed.is_damaged():
            self._stop_writing()
            return False
        action = next_action(self._check_writer(), is_leader=feed.is_leader())
        state = self.writer_state
        match action:
            case Action.UPLOAD:
                assert state is not None
                state.deposed_at = inf
                return self._maybe_upload(state, is_last_chance=is_draining)
            case Action.UPLOAD_LAST:
                assert state is not None
                return self._upload_deposed(state, is_draining)
            case Action.TAKE_OVER:
                self._take_over()
                return True
            case Action.RESET:
                self._stop_writing()
                return True
            case Action.STAND_BY:
                self._stop_writing()
                # If this member is elected, its lag counts from the election.
                self.unchecked_since_us = now_us()
                return False

    def _check_writer(self) -> Writer:
        state = self.writer_state
        if state is None:
            return Writer.NONE
        if state.is_overtaken:
            return Writer.OVERTAKEN
        if catalog.has_vanished(self._archive, state.tail):
            self._has_conflict = True
        return Writer.CONFLICT if self._has_conflict else Writer.ACTIVE

    def _upload_deposed(self, state: WriterState, is_draining: bool) -> bool:
        """Upload once more and stop writing, unless the upload is worth a retry."""
        now = native.monotonic()
        state.deposed_at = min(state.deposed_at, now)
        will_retry = False
        try:
            return self._maybe_upload(state, is_last_chance=True)
        except TransientError:
            # At shutdown, --archive-close-timeout limits the retries instead.
            will_retry = is_draining or now - state.deposed_at < DEPOSED_RETRY_S
            raise
        finally:
            if not will_retry:
                self._stop_writing()

    def _stop_writing(self) -> None:
        if (state := self.writer_state) is not None:
            self.unchecked_since_us = state.unchecked_since_us or now_us()
            self.writer_state = None

    def _take_over(self) -> None:
        """Try to become the writer, or to resolve a conflict."""
        self._takeovers += 1
        if (found := self.takeover.run()) is None:
            if self._takeovers >= TAKEOVERS_MAX:
                text = f"other writes to {self._archive.url} keep conflicting"
                raise ConflictError(text)
            return
        self._takeovers = 0
        tail, first_base = found
        self._starter.close_startup_backup()
        continues_span = first_base is None
        if continues_span:
            # If an earlier takeover found our uploads gone, the backlog has been
            # keeping its entries, in case the archive's volume was only unmounted. We
            # have now found a span to continue, so it can drop uploaded entries again.
            self._backlog.keep_after = None
        state = self.writer_state
        # A conflict can turn out to be our own upload, whose response was lost. The
        # span is then the same. Keep the state, because a new one would make a running
        # upload of a base backup start again.
        if state is None or state.span != tail.span:
            head = NO_HEAD
            if continues_span:
                head = catalog.read_head(self._archive, tail.span, problems=[])
            self._stop_writing()
            state = WriterState(tail, head, unchecked_since_us=self.unchecked_since_us)
            self._on_takeover(state, first_base)
        self._confirm(state, tail)
        self.writer_state = state
        self._has_conflict = False

    def _confirm(self, state: WriterState, tail: Tail) -> None:
        """Record that a segment is archived, and part of this member's history."""
        state.tail = tail
        self.uploads.confirm(tail.span, tail.header)
        # Backups expire by an age that leaders count on their monotonic clocks. The
        # header may be an earlier leader's, so continue from the age that it records.
        self._stopwatch.follow(tail.header)
        self._backlog.set_archived(tail.header.end.index)
        # Used only in warnings and errors about archived revisions that we lack.
        self._backlog.shared_revision = tail.header.end.revision

    def _maybe_upload(self, state: WriterState, is_last_chance: bool) -> bool:
        """Upload a segment and the head, if they are due; return whether more may be."""
        intervals = (native.monotonic() - self._uploaded_at) / self._options.interval_s
        is_due = is_segment_due(
            is_header_stale=self._is_stale(state.tail.header),
            has_requests=self._backlog.waiting_since_us is not None,
            is_full=self._backlog.size_bytes >= SEGMENT_BYTES,
            is_last_chance=is_last_chance,
            has_local_log=self._feed.has_local_log,
            intervals=intervals,
        )
        has_uploaded = is_due and self._upload(state)
        if is_head_due(
            segments_behind=self._segments_after_head(state),
            has_uploaded=has_uploaded,
            is_last_chance=is_last_chance,
            intervals=intervals,
        ):
            self._write_head(state)
        return has_uploaded

    def _is_stale(self, header: SegmentHeader) -> bool:
        """Return whether a restore would be misled by the last segment's header.

        If so, a segment is uploaded even without requests, for the sake of a new
        header.
        """
        # --restore-if-empty must not restore one member of a cluster on its own, so the
        # archive must show a second member even if the store is idle.
        if self._feed.has_peers() != header.is_from_cluster:
            return True
        # An older release's header does not name the deployment (the installation) that
        # wrote it, so a restore would have to guess.
        return header.deployment is None

    def _segments_after_head(self, state: WriterState) -> int:
        """Return the number of segments that neither the head nor a mark covers."""
        marked = self._marked
        mark = marked.number if marked and marked.span == state.span else 0
        return state.tail.number - max(state.head, mark)

    def _write_head(self, state: WriterState) -> None:
        """Point the head at our tail, unless a successor has moved it further."""
        number, span = state.tail.number, state.span
        self._has_conflict |= catalog.is_overtaken(self._archive, span, number + 1)
        try:
            if not self._has_conflict:
                self._archive.write(f"{span}/head", Head(number), replace=True)
                state.head = number
        except TransientError:
            raise
        except StorageError as exc:
            # The bucket forbids overwriting, or wants the permission to delete for it.
            if self._marked is None:
                LOG.warn(
                    f"segments are not merged while the head cannot be updated: {exc}"
                )
            # Without a head, nothing would reveal a loss of the newest segments. So
            # write a mark: it holds the number too, but has a new name each time.
            catalog.write_mark(self._archive, span, number)
            self._marked = state.tail

    def upload_to(self, state: WriterState, index: int) -> Tail | None:
        """Upload the entries up to ``index`` now, for a base backup that includes them.

        Returns the tail, or None if ``state`` is no longer the writer's, or entries are
        missing. It runs on the thread of ``BaseUploader``.
        """
        with self._lock:
            while self.writer_state is state and not self._has_conflict:
                if state.tail.header.end.index >= index:
                    return state.tail
                if not self._upload(state):
                    break
        return None

    def _upload(self, state: WriterState) -> bool:
        """Try to upload the next segment; return False if no entries wait.

        True does not mean success. It is also returned after a conflict, or if the
        backlog has dropped entries that we need. A takeover is then due.
        """
        tail = state.tail
        now = native.monotonic()
        changes = self._backlog.after(tail.header.end.index, SEGMENT_BYTES)
        if changes is None:
            # The backlog has overflowed. The next takeover starts a new span.
            self._stop_writing()
            return True
        if not changes.entries:
            return False
        data = payloads(changes.entries)
        header, body = self._encode(tail.header, changes, data)
        new_tail = Tail(tail.span, tail.number + 1, header)
        if self._write(new_tail, body):
            state.sizes.append((new_tail.number, len(body)))
            self._confirm(state, new_tail)
        else:
            self._has_conflict = True
        self._uploaded_at = now
        return True

    def _encode(
        self, previous: SegmentHeader, changes: Changes, data: list[bytes]
    ) -> tuple[SegmentHeader, bytes]:
        """Return the header and body of the segment after ``previous``."""
        elapsed_us = self._stopwatch.elapsed_us()
        terms = [entry.term for entry in changes.entries]
        first_index = changes.entries[0].index
        times_us, clock_steps = order_times(
            previous, first_index, changes.times_us, elapsed_us
        )
        late = _late_changes(changes.late, data)
        body = msgspec.msgpack.encode(SegmentBody(terms, times_us, data, late))
        header = SegmentHeader(
            first_index=first_index,
            end=changes.end,
            time_us=times_us[-1],
            logged_bytes=previous.logged_bytes + len(body),
            store_ids=self._feed.store_ids(),
            last_request=self._backlog.last_request(changes.end.index),
            origin=previous.origin,
            elapsed_us=elapsed_us,
            clock_steps=clock_steps,
            has_peers=self._feed.has_peers(),
            has_etcd_rules=self._feed.has_etcd_rules(),
            deployment=deployment_to_record(self._feed, previous),
        )
        return header.with_recoveries(self._feed.recoveries()), body

    def _write(self, tail: Tail, body: bytes = b"") -> bool:
        """Create a segment; return False if its number was taken (invariants 1 and 2)."""
        archive = self._archive
        # Recorded first, because the upload may succeed without a response.
        self.uploads.add_attempt(tail.span, tail.header)
        name = f"{tail.span}/{single(tail.number).path}"
        if not archive.write(name, tail.header, body):
            return False
        self.last_upload_us = now_us()
        # A later leader may have written this segment long ago, and then merged and
        # deleted it. The head is then at or beyond its number. If the head cannot be
        # read, assume that it is not, so that uploads go on. The next base backup
        # repeats this check, and does not ignore errors.
        with suppress(StorageError):
            return not catalog.is_overtaken(archive, tail.span, tail.number)
        return True


def _late_changes(late: list[int], data: list[bytes]) -> list[int]:
    """Return the offsets for ``SegmentBody.late``, without those that need no warning.

    A *late* entry was committed by another leader or an earlier process, perhaps long
    before its recorded time. A restore to a time warns if it stops just before a late
    entry, because it may lack a change. A late request always needs that warning. A
    late empty entry needs it only if it leads up to a late request, or to the segment's
    end. With ``-`` for an empty entry, ``x`` for a request, and brackets around the
    late ones::

        [- x -] x    keeps offsets 0 and 1, but not 2
    """
    kept: list[int] = []
    # Go backwards, and assume that the next segment begins with a late change.
    next_kept = len(data)
    for offset in reversed(late):
        if data[offset] or offset + 1 == next_kept:
            kept.append(offset)
            next_kept = offset
    return sorted(kept)
