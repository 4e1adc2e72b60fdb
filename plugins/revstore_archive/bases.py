"""Uploads base backups: a span's first one, periodic ones, and one after each hole."""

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
from revstore_archive.clocks import Stopwatch
from revstore_archive.objects import BaseHeader, PartHeader, numbered
from revstore_archive.options import Options
from revstore_archive.retry import with_retries
from revstore_archive.writer_state import PendingBase, WriterState, open_base

LOG = get_logger(__name__)

PART_BYTES = 8 << 20
LOG_BYTES_MIN = 256 << 20
LOG_TO_BASE_RATIO = 2
"""A base is due once the log after the last one exceeds both of these."""
DELAY_MAX_S = 600.0
"""While the bucket loses every base, or takes only a part of it, the delay doubles."""


class _WriterStoppedError(Exception):
    """Abandons an upload. It is no failure, so a close still waits for the next base."""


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
        """``upload_to(state, index)`` returns the last segment once it has that entry."""
        self._options = options
        self._archive = options.archive
        self._feed = feed
        self._stopwatch = stopwatch
        self._current = current
        self._upload_to = upload_to
        self._first: deque[tuple[WriterState, Tail, PendingBase]] = deque()
        self._not_before, self._delay_s = -inf, 0.0
        self._uploaded: BaseHeader | None = None
        self._without_base: WriterState | None = None
        self.uploading = ""
        """The ID of the base that is being uploaded."""
        self.is_closing = False
        """Set to skip periodic bases, and to cut short the back-off of a part."""
        self.abandoned = 0
        """The number of uploads that may have left parts behind."""

    def begin_span(self, state: WriterState, backup: PendingBase) -> None:
        """Take a new span's first base; called on another thread."""
        self._first.append((state, state.tail, backup))

    def step(self) -> bool:
        """Upload a base if one is due; return whether more may be due."""
        state = self._current()  # Read first: it is set after ``begin_span``.
        if self._first and (state is not None or not self._feed.is_leader()):
            owner, tail, backup = self._first.popleft()
            with closing(backup.stream), suppress(_WriterStoppedError):
                if owner is self._current():
                    self._upload(owner, tail, backup)
            return True
        if state is None:
            return False
        is_proved = state.base is not None and state.unchecked_since_us is None
        if is_proved and state.base is self._uploaded:
            self._not_before, self._delay_s = -inf, 0
        if state.base is None and state is not self._without_base:
            if bases := catalog.read_bases(self._archive, state.span, []):
                state.base = bases[-1]
                return True
            self._without_base = state
        if state.base is None or state.base is state.broken_base:
            is_due = not state.is_overtaken
        else:  # A periodic base can wait for the next start.
            is_due = not self.is_closing and self._is_due(state.tail, state.base)
        if not is_due or native.monotonic() < self._not_before:
            return False
        tail, backup = state.tail, open_base(self._feed)
        with closing(backup.stream), suppress(_WriterStoppedError):
            self._upload(state, tail, backup)
        return True

    def _is_due(self, tail: Tail, newest: BaseHeader) -> bool:
        header = tail.header
        if header.end.index <= newest.position.index:
            return False
        # The age is that of the last change, so an idle store uploads nothing.
        # A base from a clock that was far ahead must not delay the next one.
        age_s = abs(header.time_us - newest.time_us) / 1e6
        bytes_max = max(LOG_BYTES_MIN, LOG_TO_BASE_RATIO * newest.size_bytes)
        logged_bytes = header.logged_bytes - newest.logged_bytes
        return age_s >= self._options.base_interval_s or logged_bytes >= bytes_max

    def _upload(self, state: WriterState, tail: Tail, backup: PendingBase) -> None:
        """Upload a backup that is at least as new as ``tail``."""
        stream, span = backup.stream, tail.span
        if stream.position.index < tail.header.end.index:
            raise Unavailable("the member could not flush its data")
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
                base_id,
                stream.position,
                time_us,
                tail.number + 1,
                tail.header.logged_bytes,
                sum(sizes),
                len(sizes),
                stream.hashes,
                self._stopwatch.elapsed_us(),
            )
            self._write(state, f"{span}/bases/{base_id}", header)
            state.base = self._uploaded = header
        finally:
            self.uploading = ""
            self.abandoned += self._uploaded is None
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

        Only segments are written conditionally, so only they show that no copy of the
        store has continued the span with other entries.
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
        def attempt() -> None:
            self._check_is_current(state)
            # The name is unique, so an existing object is from an earlier attempt.
            self._archive.write(name, header, body)

        with_retries(attempt, lambda error: None, lambda: self.is_closing)
