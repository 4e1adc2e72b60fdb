"""Uploads base backups: full copies of the store, on which a restore replays the log.

The log is uploaded in numbered *segments* (``segments.py``). A *span* is a series of
segments without a gap, with its bases, and its *tail* is the last segment. A base is
taken in these cases:

=====================================  ===============================================
the span has no base                   nothing can be restored without one
the newest base has failed its check   it, or a segment after it, is lost or damaged
``--archive-base-interval`` is over    the retention can then delete the older objects
the log after the base has grown long  replaying it would make a restore slow
=====================================  ===============================================

A base is uploaded in parts. Its header goes last, so a base with a header is complete.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from math import inf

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
"""The longest back-off between two bases. It doubles until one passes its check, so
that a bucket that is full, or loses objects, does not get one base after another.
"""


class _WriterStoppedError(Exception):
    """Abandons an upload, because the member no longer writes to that span.

    It does not count as a failure, which would end a shutdown's wait for the next base.
    """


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

        ``upload_to`` is ``SegmentUploader.upload_to``.
        """
        self._options = options
        self._archive = options.archive
        self._feed = feed
        self._stopwatch = stopwatch
        self._current = current
        self._upload_to = upload_to
        self._first: deque[tuple[WriterState, Tail, PendingBase]] = deque()
        """The first bases of new spans, which wait for their upload."""
        self._not_before = -inf
        self._delay_s = 0.0
        self._uploaded: BaseHeader | None = None
        """The result of the last upload; None if that has not finished."""
        self._without_base: WriterState | None = None
        """The state whose span was listed and had no base, to list it only once."""
        self.uploading = ""
        """The ID of the base that is being uploaded."""
        self.is_closing = False
        """Set to skip periodic bases, and to cut short the back-off of a part."""
        self.abandoned = 0
        """The number of uploads that may have left parts behind."""

    def begin_span(self, state: WriterState, backup: PendingBase) -> None:
        """Queue a new span's first base. The segment uploader's thread calls this."""
        self._first.append((state, state.tail, backup))

    def step(self) -> bool:
        """Upload a base if one is due; return whether more may be due."""
        # Read the state before the queue. It is published after ``begin_span``, so a
        # new span's state is never seen without its first base.
        state = self._current()
        # A leader without a state may be about to publish it, so its first base waits.
        if self._first and (state is not None or not self._feed.is_leader()):
            owner, tail, backup = self._first.popleft()
            with closing(backup.stream), suppress(_WriterStoppedError):
                if owner is self._current():
                    self._upload(owner, tail, backup)
            return True
        if state is None:
            return False
        has_passed_check = state.base is not None and state.unchecked_since_us is None
        if has_passed_check and state.base is self._uploaded:
            # The bucket has kept our last base, so the back-off ends.
            self._not_before = -inf
            self._delay_s = 0
        # After a change of leader, the span usually has a base already.
        if state.base is None and state is not self._without_base:
            if bases := catalog.read_bases(self._archive, state.span, []):
                state.base = bases[-1]
                return True
            self._without_base = state
        if not self._needs_base(state) or native.monotonic() < self._not_before:
            return False
        tail, backup = state.tail, open_base(self._feed)
        with closing(backup.stream), suppress(_WriterStoppedError):
            self._upload(state, tail, backup)
        return True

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
        # The age is measured at the last change, so an idle store uploads nothing.
        # abs() keeps a base from a clock that was far ahead from delaying the next one.
        age_s = abs(header.time_us - newest.time_us) / 1e6
        bytes_max = max(LOG_BYTES_MIN, LOG_TO_BASE_RATIO * newest.size_bytes)
        logged_bytes = header.logged_bytes - newest.logged_bytes
        return age_s >= self._options.base_interval_s or logged_bytes >= bytes_max

    def _upload(self, state: WriterState, tail: Tail, backup: PendingBase) -> None:
        """Upload a backup that is at least as new as ``tail``."""
        stream, span = backup.stream, tail.span
        if stream.position.index < tail.header.end.index:
            raise Unavailable("the member could not flush its data")
        # A base must not look older than its last entry, or a restore to a time between
        # the two would include that entry.
        time_us = max(
            backup.time_us, self._upload_segments_to(state, stream.position.index)
        )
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
            if sizes:
                self._not_before = native.monotonic() + self._delay_s
                self._delay_s = min(2 * self._delay_s or 1, DELAY_MAX_S)
        LOG.info(
            "archived a base backup",
            span=span,
            revision=header.position.revision,
            bytes=header.size_bytes,
        )

    def _upload_segments_to(self, state: WriterState, index: int) -> int:
        """Upload the segments up to a base, and return its last entry's time, or 0.

        This must precede the base. Only segments are written conditionally, so only
        they show that no copy of the store has continued the span with other entries.
        """
        last = self._upload_to(state, index)
        head = catalog.read_head(self._archive, state.span, [])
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

        with_retries(attempt, lambda error: None, lambda: self.is_closing)
