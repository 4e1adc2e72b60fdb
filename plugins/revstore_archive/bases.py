"""Uploads base backups: full copies of the store, on which a restore replays the log.

The leader uploads its log in numbered *segments* (``segments.py``). A *span* is a
folder of segments without a gap, with their bases, and its *tail* is the last segment.
The leader takes a base in these cases:

=====================================  ===============================================
the span has no base                   nothing can be restored without one
the base or a later segment is bad     ``maintenance.py`` has failed to read it back
``--archive-base-interval`` is over    the retention can then delete the older objects
the log after the base has grown long  replaying it would make a restore slow
=====================================  ===============================================

A base is uploaded in parts. Its header goes last, so a base with a header is complete.

An upload can take minutes, in which the member may lose the leadership or move on to
another span. Its ``WriterState`` is then dropped or replaced. So each upload keeps the
state that it began with, and is abandoned once that is no longer the current one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from math import inf
from typing import NamedTuple

from revstore.errors import Unavailable
from revstore.interfaces.listener import BackupStream, Feed
from revstore.interfaces.plugin_tools import get_logger, native
from revstore_archive import catalog
from revstore_archive.buckets import ConflictError
from revstore_archive.catalog import Tail
from revstore_archive.headers import BaseHeader, PartHeader
from revstore_archive.objects import numbered
from revstore_archive.options import Options
from revstore_archive.retry import with_retries
from revstore_archive.stopwatch import Stopwatch
from revstore_archive.writer_state import PendingBase, WriterState, open_base

LOG = get_logger(__name__)

PART_BYTES = 8 << 20
LOG_BYTES_MIN = 256 << 20
LOG_TO_BASE_RATIO = 2
"""A base is due once the log after the last one has reached both ``LOG_BYTES_MIN`` and
this multiple of that base's size.
"""
DELAY_MAX_S = 600.0
"""The longest back-off between two bases. The back-off doubles with each base, until
one has been read back. Otherwise, a bucket that is full, or loses objects, would
get one base after another.
"""


class _WriterStoppedError(Exception):
    """Abandons an upload, because the member no longer writes to that span.

    This is no failure, so ``step`` suppresses it. The member may have begun another
    span, whose first base a shutdown must wait for, and a failure would end that wait.
    """


class _FirstBase(NamedTuple):
    """The backup that a new span starts from, until it is uploaded."""

    state: WriterState
    tail: Tail
    """The span's first segment. ``state.tail`` moves on while the backup waits."""
    backup: PendingBase


class BaseUploader:
    """Keeps the span that this member writes supplied with base backups."""

    def __init__(
        self,
        options: Options,
        feed: Feed,
        stopwatch: Stopwatch,
        current: Callable[[], WriterState | None],
        upload_to: Callable[[WriterState, int], Tail | None],
    ) -> None:
        """``current`` returns the writer's state, or None if this member may not upload.

        ``upload_to(state, index)`` uploads the entries up to ``index`` as segments. It
        returns the new tail, or None if the member cannot continue that span.
        """
        self._options = options
        self._archive = options.archive
        self._feed = feed
        self._stopwatch = stopwatch
        self._current = current
        self._upload_to = upload_to
        self._first_bases: deque[_FirstBase] = deque()
        self._not_before = -inf
        """The monotonic time at which the back-off ends; see ``DELAY_MAX_S``."""
        self._delay_s = 0.0
        self._uploaded: BaseHeader | None = None
        """The result of the last upload; None if that has not finished."""
        self._without_base: WriterState | None = None
        """The last state for which ``_adopt_base`` found no base; it looks once."""
        self.uploading = ""
        """The ID of the base that is being uploaded. ``Maintenance`` deletes the parts
        of bases that have no header, and must spare this one's.
        """
        self.is_closing = False
        """Set by ``Archiver`` at shutdown. Periodic bases are then skipped, and a
        failed write of an object is retried almost at once.
        """
        self.abandoned = 0
        """The number of unfinished uploads. Whenever it grows, ``Maintenance`` deletes
        the parts that they have left behind.
        """

    def begin_span(self, state: WriterState, backup: PendingBase) -> None:
        """Queue a new span's first base. The segment uploader's thread calls this."""
        self._first_bases.append(_FirstBase(state, state.tail, backup))

    def step(self) -> bool:
        """Upload a base if one is due; return whether more may be due."""
        # To start a span, the segment uploader's thread (1) queues its first base, and
        # (2) makes its state current. We read the two in the opposite order. Otherwise,
        # we could find the queue empty before (1), find a span without a base after
        # (2), and take a second base.
        state = self._current()
        # A leader without a state may be between (1) and (2). Its first base would look
        # obsolete, so leave that in the queue.
        if self._first_bases and (state is not None or not self._feed.is_leader()):
            first = self._first_bases.popleft()
            with closing(first.backup.stream), suppress(_WriterStoppedError):
                if first.state is self._current():
                    self._upload(first.state, first.tail, first.backup)
            return True
        if state is None:
            return False
        # ``is_restorable`` is True once ``maintenance.py`` has read the base back.
        has_passed_check = state.base is not None and state.is_restorable
        if has_passed_check and state.base is self._uploaded:
            # The bucket has kept our last base, so the back-off ends.
            self._not_before = -inf
            self._delay_s = 0
        if state.base is None and self._adopt_base(state):
            return True
        if not self._needs_base(state) or native.monotonic() < self._not_before:
            return False
        # Read the tail first, so that the backup is at least as new.
        tail = state.tail
        backup = open_base(self._feed)
        with closing(backup.stream), suppress(_WriterStoppedError):
            self._upload(state, tail, backup)
        return True

    def _adopt_base(self, state: WriterState) -> bool:
        """Set ``state.base`` to an earlier leader's base; return False if there is none."""
        if state is self._without_base:
            return False
        if bases := catalog.read_bases(self._archive, state.span, problems=[]):
            state.base = bases[-1]
            return True
        self._without_base = state
        return False

    def _needs_base(self, state: WriterState) -> bool:
        base = state.base
        if base is None or base is state.broken_base:
            # Nothing can be restored, so even a shutdown waits for this base. But a
            # span that another member has continued is that member's job.
            return not state.is_overtaken
        # A periodic base can wait for the next start.
        return not self.is_closing and self._is_due(state.tail, base)

    def _is_due(self, tail: Tail, newest: BaseHeader) -> bool:
        """Return whether the changes since the newest base call for another."""
        header = tail.header
        if header.end.index <= newest.position.index:
            return False
        # The base's age is measured up to the last uploaded entry, not up to now. So no
        # base becomes due while the store is idle.
        # Without abs(), a base that a wrong clock has dated next year would put off the
        # next one until then.
        age_s = abs(header.time_us - newest.time_us) / 1e6
        bytes_max = max(LOG_BYTES_MIN, LOG_TO_BASE_RATIO * newest.size_bytes)
        logged_bytes = header.logged_bytes - newest.logged_bytes
        return age_s >= self._options.base_interval_s or logged_bytes >= bytes_max

    def _upload(self, state: WriterState, tail: Tail, backup: PendingBase) -> None:
        """Upload a backup that is at least as new as ``tail``."""
        stream, span = backup.stream, tail.span
        # A backup has only what the member has flushed to its backend. If the flush has
        # failed, the backup can be older than ``tail``, although it was opened later.
        if stream.position.index < tail.header.end.index:
            raise Unavailable("the member could not flush its data")
        last_entry_us = self._upload_segments_to(state, stream.position.index)
        # If the clock has gone back, the base could look older than its last entry. A
        # restore to a time between the two would then wrongly include that entry. (If
        # the entry's time is unknown, it is 0, and the backup's own time has to do.)
        time_us = max(backup.time_us, last_entry_us)
        self.uploading = base_id = catalog.new_base_id(stream.position.index)
        self._uploaded = None
        sizes: list[int] = []
        try:
            for part in self._parts(state, stream):
                name = f"{span}/parts/{base_id}/{numbered(len(sizes))}"
                self._write(state, name, PartHeader(), part)
                sizes.append(len(part))
            stream.close()
            assert stream.hashes is not None
            header = BaseHeader(
                id=base_id,
                position=stream.position,
                time_us=time_us,
                # The base includes all entries up to ``tail``, as checked above. So a
                # restore needs only the later segments.
                first_segment=tail.number + 1,
                logged_bytes=tail.header.logged_bytes,
                size_bytes=sum(sizes),
                parts=len(sizes),
                hashes=stream.hashes,
                elapsed_us=self._stopwatch.elapsed_us(),
            )
            self._write(state, f"{span}/bases/{base_id}", header)
            state.base = self._uploaded = header
        finally:
            self.uploading = ""
            if self._uploaded is None:
                self.abandoned += 1
            if sizes:  # Only an attempt that has stored something causes a back-off.
                self._not_before = native.monotonic() + self._delay_s
                self._delay_s = min(2 * self._delay_s or 1, DELAY_MAX_S)
        LOG.info(
            "archived a base backup",
            span=span,
            revision=header.position.revision,
            bytes=header.size_bytes,
        )

    def _upload_segments_to(self, state: WriterState, index: int) -> int:
        """Upload the entries up to a base's ``index``, before the base itself.

        Say that the span ends with segment 7, at entry 100. A store on a copy of our
        disk uploads its own entries 101 to 110 as segment 8. If we then uploaded a base
        at our entry 105, a restore would replay the copy's 106 to 110 on our data.
        Nothing would stop that upload, because a base has a unique name. But our own
        segment 8 is refused, and we raise ConflictError.

        Returns the time of entry ``index``, or 0 if the last segment ends beyond it. A
        segment's header has only the time of its last entry.
        """
        last = self._upload_to(state, index)
        head = catalog.read_head(self._archive, state.span, problems=[])
        # Our 8 is not refused if the copy has since merged its 8 and 9 into one object,
        # and deleted them. But before that, it has written 9 into the *head*, a small
        # object with a recent segment's number. We have written at most 8 there.
        if last is None or head > state.tail.number:
            raise ConflictError("another member or span has taken over")
        return last.header.time_us if last.header.end.index == index else 0

    def _parts(self, state: WriterState, stream: BackupStream) -> Iterator[bytes]:
        buffer = bytearray()
        while (chunk := stream.read()) is not None:
            self._check_is_current(state)
            buffer += chunk
            if len(buffer) >= PART_BYTES:
                yield bytes(buffer)
                buffer.clear()
        if buffer:
            yield bytes(buffer)

    def _check_is_current(self, state: WriterState) -> None:
        if self._current() is not state:
            raise _WriterStoppedError

    def _write(
        self, state: WriterState, name: str, header: object, body: bytes = b""
    ) -> None:
        """Upload one object. Retries keep an error from restarting the whole base."""

        def attempt() -> None:
            self._check_is_current(state)
            # The name is unique, so an existing object is from an earlier attempt.
            self._archive.write(name, header, body)

        with_retries(attempt, lambda error: None, is_hurried=lambda: self.is_closing)
