"""Uploads a member's entries as segments, while it is the leader.

Invariants:

1. A segment's name is its number, and it is only created if the name is free. Of two
   members that both think they lead, one succeeds and the other reads the tail again.
   A merge frees names, but only before the head, so the writer checks that too.
2. Only committed entries are uploaded, so even a deposed leader uploads the truth.
3. A follower writes nothing, except to finish its last upload as the writer.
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
from revstore_archive.clocks import Stopwatch, order_times
from revstore_archive.deployments import deployment_to_record
from revstore_archive.objects import Head, SegmentBody, SegmentHeader, requests
from revstore_archive.options import Options
from revstore_archive.segment_files import single
from revstore_archive.takeover import Takeover
from revstore_archive.times import now_us
from revstore_archive.upload_record import UploadRecord
from revstore_archive.writer_state import PendingBase, WriterState

LOG = get_logger(__name__)

SEGMENT_BYTES = 8 << 20
IDLE_INTERVALS = 10
"""The head is also updated after this many intervals without an upload."""
STARTUP_VIEW_S = 30.0
DEPOSED_RETRY_S = 30.0
"""How long a deposed leader repeats its last upload, unless it is stopping."""
TAKEOVERS_MAX = 3
"""After this many in a row without a result, each counts as a failure."""


class SegmentUploader:
    """Moves entries from the backlog to the archive. Create it in ``Listener.start``."""

    def __init__(
        self,
        options: Options,
        feed: Feed,
        backlog: Backlog,
        stopwatch: Stopwatch,
        on_takeover: Callable[[WriterState, PendingBase | None], None],
    ) -> None:
        """``on_takeover`` gets a new span's first base, before ``writer_state`` is set."""
        self._options = options
        self._archive = options.archive
        self._feed = feed
        self._backlog = backlog
        self._stopwatch = stopwatch
        self._on_takeover = on_takeover
        self._lock = native.Lock()
        """Held for each step, and for ``upload_to``."""
        self.uploads = UploadRecord(feed.directory)
        self.takeover = Takeover(
            options, feed, backlog, self.uploads, stopwatch, self._write
        )
        self.writer_state: WriterState | None = None
        self._has_conflict = False
        """Set if the span may have a segment after the writer's tail."""
        self.unchecked_since_us = now_us()
        """Since when nothing has been proved, for a leader that is not the writer."""
        self.last_upload_us = 0
        self._started_at = native.monotonic()
        self._uploaded_at = -inf
        self._takeovers = 0
        self._refused_head: Tail | None = None

    def step(self, is_draining: bool) -> bool:
        """Do one piece of work; return whether more may be due."""
        with self._lock:
            return self._advance(is_draining)

    def _advance(self, is_draining: bool) -> bool:
        feed, state = self._feed, self.writer_state
        if native.monotonic() - self._started_at > STARTUP_VIEW_S:
            self.takeover.close_startup_view()
        if feed.is_outvoted():
            self.uploads.set_outvoted()
        if feed.is_damaged() or (state is not None and state.is_overtaken):
            self._stop_writing()
            return not feed.is_damaged()
        if state is not None and catalog.has_vanished(self._archive, state.tail):
            self._has_conflict = True
        if state is not None and not self._has_conflict:
            if not feed.is_leader():
                return self._upload_deposed(state, is_draining)
            state.deposed_at = inf
            return self._maybe_upload(state, is_draining)
        if feed.is_leader():
            self._take_over()
            return True
        self._stop_writing()
        self.unchecked_since_us = now_us()
        return False

    def _upload_deposed(self, state: WriterState, is_draining: bool) -> bool:
        """Upload once more and stop writing: the successor may be stopping too."""
        now, will_retry = native.monotonic(), False
        state.deposed_at = min(state.deposed_at, now)
        try:
            return self._maybe_upload(state, is_last_chance=True)
        except TransientError:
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
        self._takeovers += 1
        if (found := self.takeover.run()) is None:
            if self._takeovers >= TAKEOVERS_MAX:
                text = f"other writes to {self._archive.url} keep conflicting"
                raise ConflictError(text)
            return
        self._takeovers = 0
        (tail, first), state = found, self.writer_state
        self.takeover.close_startup_view()
        if first is None:
            self._backlog.keep_after = None
        # After a lost response the writer goes on, and so does a base's upload.
        if state is None or state.span != tail.span:
            head = -1 if first else catalog.read_head(self._archive, tail.span, [])
            self._stop_writing()
            state = WriterState(tail, head, unchecked_since_us=self.unchecked_since_us)
            self._on_takeover(state, first)
        self._confirm(state, tail)
        self.writer_state, self._has_conflict = state, False

    def _confirm(self, state: WriterState, tail: Tail) -> None:
        """Record that a segment is archived, and part of this member's history."""
        state.tail = tail
        self.uploads.confirm(tail.span, tail.header)
        self._stopwatch.follow(tail.header)
        self._backlog.set_archived(tail.header.end.index)
        self._backlog.shared_revision = tail.header.end.revision

    def _maybe_upload(self, state: WriterState, is_last_chance: bool) -> bool:
        """Upload a segment or the head if that is due; return whether more may be."""
        backlog = self._backlog
        intervals = (native.monotonic() - self._uploaded_at) / self._options.interval_s
        # Elections alone are not worth an upload, if the log will still have them.
        is_forced = is_last_chance and not self._feed.has_local_log
        # --restore-if-empty must learn of a second member, even in an idle store.
        is_resized = self._feed.has_peers() != state.tail.header.is_from_cluster
        is_adopting = state.tail.header.deployment is None
        has_news = is_resized or is_adopting
        is_waiting = backlog.waiting_since_us is not None or is_forced or has_news
        is_due = intervals >= 1 or is_last_chance or backlog.size_bytes >= SEGMENT_BYTES
        has_uploaded = is_waiting and is_due and self._upload(state)
        is_idle = not has_uploaded and (is_last_chance or intervals >= IDLE_INTERVALS)
        refused = self._refused_head
        tried = refused.number if refused and refused.span == state.span else 0
        behind = state.tail.number - max(state.head, tried)
        if behind >= (1 if is_idle else catalog.SEGMENTS_PER_HEAD):
            self._write_head(state)
        return has_uploaded

    def _write_head(self, state: WriterState) -> None:
        """Update the head, but never set it back: it may be a successor's."""
        number, span = state.tail.number, state.span
        self._has_conflict |= catalog.is_overtaken(self._archive, span, number + 1)
        try:
            if not self._has_conflict:
                self._archive.write(f"{span}/head", Head(number), replace=True)
                state.head = number
        except TransientError:
            raise
        except StorageError as exc:  # The bucket is immutable, or we may not delete.
            if self._refused_head is None:
                LOG.warn(
                    f"segments are not merged while the head cannot be updated: {exc}"
                )
            # Without it, nothing would show that the newest segments are lost.
            catalog.write_mark(self._archive, span, number)
            self._refused_head = state.tail

    def upload_to(self, state: WriterState, index: int) -> Tail | None:
        """Extend a span to an entry, if possible; called on the thread of ``BaseUploader``."""
        with self._lock:
            while self.writer_state is state and not self._has_conflict:
                if state.tail.header.end.index >= index:
                    return state.tail
                if not self._upload(state):
                    break
        return None

    def _upload(self, state: WriterState) -> bool:
        """Upload the next segment; return False if there are no entries for it."""
        tail, now = state.tail, native.monotonic()
        changes = self._backlog.after(tail.header.end.index, SEGMENT_BYTES)
        if changes is None:
            self._stop_writing()  # The next takeover records the gap.
            return True
        if not changes.entries:
            return False
        data = requests(changes.entries)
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
        entries, elapsed_us = changes.entries, self._stopwatch.elapsed_us()
        terms, first_index = [entry.term for entry in entries], entries[0].index
        times_us, steps = order_times(
            previous, first_index, changes.times_us, elapsed_us
        )
        late = _late_changes(changes.late, data)
        body = msgspec.msgpack.encode(SegmentBody(terms, times_us, data, late))
        header = SegmentHeader(
            first_index,
            changes.end,
            times_us[-1],
            previous.logged_bytes + len(body),
            self._feed.store_ids(),
            self._backlog.last_request(changes.end.index),
            previous.origin,
            elapsed_us,
            steps,
            has_peers=self._feed.has_peers(),
            has_etcd_rules=self._feed.has_etcd_rules(),
            deployment=deployment_to_record(self._feed, previous),
        )
        return header.with_recoveries(self._feed.recoveries()), body

    def _write(self, tail: Tail, body: bytes = b"") -> bool:
        """Create a segment; return False if its number was taken (invariant 1)."""
        archive = self._archive
        self.uploads.add_attempt(tail.span, tail.header)
        name = f"{tail.span}/{single(tail.number).path}"
        if not archive.write(name, tail.header, body):
            return False
        self.last_upload_us = now_us()
        # Uploads go on without permission to read; a base needs this check to succeed.
        with suppress(StorageError):
            return not catalog.is_overtaken(archive, tail.span, tail.number)
        return True


def _late_changes(late: list[int], data: list[bytes]) -> list[int]:
    """Drop the late entries that change nothing before the next exact time."""
    kept = [len(data)]
    for offset in reversed(late):
        if data[offset] or kept[-1] == offset + 1:
            kept.append(offset)
    return kept[:0:-1]
