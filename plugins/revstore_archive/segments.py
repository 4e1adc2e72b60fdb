"""Uploads the leader's committed Raft entries to the archive, a bucket or a directory.

The entries go up in *segments*: objects numbered 0, 1, 2 and so on, in a folder called
a *span*. The last one is the *tail*. A restore replays them on a full backup, which
another thread uploads to the same span. Until their upload, the entries wait in memory,
in the *backlog*. ``feed`` is the member, as the archive sees it.

A new leader first *takes over*: it finds the tail, or starts a new span
(``takeover.py``). From then on, it adds a segment whenever ``upload_policy.py`` says
that one is due.

Raft does not keep a deposed leader away from the bucket, and the bucket has no lock. So
two members may upload at once. That is safe for two reasons:

- Only committed entries are uploaded, so a deposed leader's segments are correct too.
- If both upload the same number, the later one notices, and looks for the tail again
  before it uploads more. See ``_write``.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from math import inf

from revstore.errors import StorageError
from revstore.interfaces.listener import Feed
from revstore.interfaces.plugin_tools import get_logger, native
from revstore_archive import catalog
from revstore_archive.backlog import Backlog
from revstore_archive.buckets import ConflictError, TransientError
from revstore_archive.catalog import Tail
from revstore_archive.headers import Head, SegmentHeader
from revstore_archive.new_span import SpanStarter
from revstore_archive.options import Options
from revstore_archive.segment_encoding import encode_segment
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
"""Every member opens a full backup when it starts, in case it has to begin a span with
it. An open backup keeps old data from being freed, so it is closed after this time.
"""
DEPOSED_RETRY_S = 30.0
"""The time for which a deposed leader retries its last upload, unless it is stopping."""
TAKEOVERS_MAX = 3
"""A takeover is repeated at once if the archive or the member changes during it. From
this attempt on, ConflictError is raised instead, so that the worker backs off.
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

        If the span is new, it also gets the full backup that the span begins with.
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
        """Set while this member has a span to upload to."""
        self._has_conflict = False
        """True if the span no longer ends where we think, so we must look again."""
        self.unchecked_since_us = now_us()
        """The Unix time since which this leader has not known its archive to be
        restorable; usually that of its election. The lag metric counts from it, so it
        grows even if the takeover never succeeds.

        While there is a ``writer_state``, its field of the same name applies instead.
        """
        self.last_upload_us = 0
        """The Unix time of the last upload, for the metrics."""
        self._started_at = native.monotonic()
        self._uploaded_at = -inf
        self._takeovers = 0
        """The number of takeovers attempted since the last successful one."""
        self._last_mark: Tail | None = None
        """The tail at the last ``_write_head``, if the bucket forbids overwriting."""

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
        # A comparison of hashes has shown that our data differs from the majority's.
        # Replaying the archived entries would give their data. If the operator restarts
        # us with --force-new-cluster to keep ours, the archive needs a new full backup.
        # So remember this across the restart.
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
        """Make a deposed leader's last upload, and stop writing unless a retry is due.

        If the whole cluster is shutting down, no successor may upload these entries.
        """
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
        """Give up the span. The next upload then needs a takeover."""
        if (state := self.writer_state) is not None:
            self.unchecked_since_us = state.unchecked_since_us or now_us()
            self.writer_state = None

    def _take_over(self) -> None:
        """Find the segment to upload after, as a new leader or after a conflict."""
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
            # If our span was missing earlier, as on an unmounted volume, the backlog has
            # kept even uploaded entries, to add them once it is back. We have a span to
            # continue now, so the backlog may drop them again.
            self._backlog.keep_after = None
        state = self.writer_state
        # Say that our upload of segment 8 succeeded, but the response was lost. The
        # retry conflicts with our own segment, and the search finds the same span. Keep
        # the state then: a new one would restart a running upload of a full backup.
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
        """Record that the archive has our entries up to the end of ``tail``."""
        state.tail = tail
        self.uploads.confirm(tail.span, tail.header)
        # Backups expire by the age in the headers, which each leader continues.
        self._stopwatch.follow(tail.header)
        self._backlog.set_archived(tail.header.end.index)
        # Any later revision that turns up in the archive is not from our uploads.
        self._backlog.own_revision_max = tail.header.end.revision

    def _maybe_upload(self, state: WriterState, is_last_chance: bool) -> bool:
        """Upload whatever is due; return whether more may be."""
        intervals = (native.monotonic() - self._uploaded_at) / self._options.interval_s
        is_due = is_segment_due(
            is_header_stale=self._is_header_stale(state.tail.header),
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

    def _is_header_stale(self, header: SegmentHeader) -> bool:
        """Return whether even an idle store must upload, to correct the last header."""
        # A single member archives, a second one joins, and no client writes. If the
        # header still said "no peers", --restore-if-empty could restore one of the two
        # as a cluster of its own.
        if self._feed.has_peers() != header.is_from_cluster:
            return True
        # An older release does not record the cluster token, by which a restore tells
        # apart the clusters that share an archive.
        return header.deployment is None

    def _segments_after_head(self, state: WriterState) -> int:
        """Return the number of segments uploaded since the last ``_write_head``."""
        mark = self._last_mark
        marked = mark.number if mark and mark.span == state.span else 0
        return state.tail.number - max(state.head, marked)

    def _write_head(self, state: WriterState) -> None:
        """Store our tail's number in the span's *head*, a small object of its own.

        If segments 8 and 9 were lost, the span would seem to end at 7. A head of 9
        shows a restore that they are missing.
        """
        number, span = state.tail.number, state.span
        # Do not move the head back, if a later leader has written the next segment.
        self._has_conflict |= catalog.is_overtaken(self._archive, span, number + 1)
        try:
            if not self._has_conflict:
                self._archive.write(f"{span}/head", Head(number), replace=True)
                state.head = number
        except TransientError:
            raise
        except StorageError as exc:
            # The bucket forbids overwriting, or wants the permission to delete for it.
            if self._last_mark is None:
                LOG.warn(
                    f"segments are not merged while the head cannot be updated: {exc}"
                )
            # Store the number under a new name each time instead, as a "mark".
            catalog.write_mark(self._archive, span, number)
            self._last_mark = state.tail

    def upload_to(self, state: WriterState, index: int) -> Tail | None:
        """Upload the entries up to ``index`` now, for a full backup that includes them.

        Returns the tail, or None if ``state`` is obsolete, or entries are missing. It
        runs on the thread of ``BaseUploader``.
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
        elapsed_us = self._stopwatch.elapsed_us()
        header, body = encode_segment(
            tail.header, changes, self._feed, self._backlog, elapsed_us
        )
        new_tail = Tail(tail.span, tail.number + 1, header)
        if self._write(new_tail, body):
            state.sizes.append((new_tail.number, len(body)))
            self._confirm(state, new_tail)
        else:
            self._has_conflict = True
        self._uploaded_at = now
        return True

    def _write(self, tail: Tail, body: bytes = b"") -> bool:
        """Create a segment; return False if its number has been used before."""
        archive = self._archive
        # Recorded first, because the upload may succeed without a response.
        self.uploads.add_attempt(tail.span, tail.header)
        name = f"{tail.span}/{single(tail.number).path}"
        # The old leader A and the new leader B both upload segment 8. The write is
        # conditional on the name being free, so one of them fails.
        if not archive.write(name, tail.header, body):
            return False
        self.last_upload_us = now_us()
        # But a name can become free again:
        #
        # 1. A is about to upload segment 8, and its process is paused.
        # 2. B is elected, uploads 8 to 90, and sets the head to 90.
        # 3. B merges old segments into one file, and deletes them, including 8.
        # 4. A resumes and creates 8. It would go on to 9, far behind the real tail.
        #
        # Only segments below the head are merged. So A reads the head, and 8 or more
        # means that another leader was there first. If the head cannot be read, uploads
        # go on: the next full backup repeats this check, and does not ignore errors.
        with suppress(StorageError):
            return not catalog.is_overtaken(archive, tail.span, tail.number)
        return True
