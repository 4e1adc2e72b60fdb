"""Uploads base backups, and applies the retention."""

from __future__ import annotations

import secrets
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import NamedTuple

from revstore.common import logs
from revstore.errors import StorageError, Unavailable
from revstore.interfaces.listener import BackupStream, Feed
from revstore_archive import retention
from revstore_archive.catalog import Tail, is_complete, read_bases
from revstore_archive.clocks import Stopwatch
from revstore_archive.objects import BaseHeader, PartHeader, numbered
from revstore_archive.options import Options
from revstore_archive.times import now_us
from revstore_archive.worker import Worker

LOG = logs.get(__name__)

PART_BYTES = 8 << 20
PART_RETRY_DELAYS_S = (0.2, 1.0)
"""Few and short, because the read view keeps the backend from reusing space."""
LOG_BYTES_MIN = 256 << 20
LOG_TO_BASE_RATIO = 2
"""A base is due once the log after the last one exceeds both of these."""
CHECK_INTERVAL_S = 600.0


class OpenBackup(NamedTuple):
    stream: BackupStream
    time_us: int
    """No entry in the backup is later than this."""


def open_backup(feed: Feed) -> OpenBackup:
    return OpenBackup(feed.open_backup(), now_us())


class Bases:
    """Keeps the span that this member writes supplied with base backups."""

    def __init__(
        self,
        options: Options,
        feed: Feed,
        stopwatch: Stopwatch,
        upload_to: Callable[[str, int], Tail | None],
    ) -> None:
        """``upload_to(span, index)`` returns the last segment once it has that entry."""
        self._stopwatch = stopwatch
        self._upload_to = upload_to
        self._options = options
        self._archive = options.archive
        self._feed = feed
        self.worker = Worker("archive-bases", self._step)
        self.tail: Tail | None = None
        """The last segment, while this member is the writer."""
        self.newest: BaseHeader | None = None
        self.missing_since_us: int | None = None
        """Set while the span has no base, so that nothing in it can be restored."""
        self._first: deque[tuple[Tail, OpenBackup]] = deque()
        self._span = ""
        """The span that ``newest`` is up to date for."""
        self._based_span = ""
        self._check_at = 0.0

    @property
    def has_base(self) -> bool:
        """True if the span that this member writes is known to have a base."""
        tail = self.tail
        return tail is not None and tail.span == self._based_span

    def begin_span(self, tail: Tail, backup: OpenBackup) -> None:
        """Upload a new span's first base; called on another thread."""
        if unused := self._take_first():
            unused[1].stream.close()
        self.missing_since_us = self.missing_since_us or backup.time_us
        self._first.append((tail, backup))
        self.worker.wake()

    def _take_first(self) -> tuple[Tail, OpenBackup] | None:
        try:
            return self._first.pop()
        except IndexError:
            return None

    def _step(self, is_draining: bool) -> bool:
        tail = self.tail  # Read first: it is set after ``begin_span``.
        if first := self._take_first():
            self._span = ""
            self._upload(*first)
            return True
        if tail is None or not self._may_upload():
            self._span = ""  # Another member may upload bases meanwhile.
            return False
        is_check_due = time.monotonic() >= self._check_at and not is_draining
        if tail.span != self._span or is_check_due:
            self._check(tail.span)
        if self.newest is None or (not is_draining and self._is_due(tail, self.newest)):
            self._span = ""
            self._upload(tail, open_backup(self._feed))
            return True
        return False

    def _may_upload(self) -> bool:
        feed = self._feed
        return feed.is_leader() and not feed.is_damaged() and not self.worker.is_closed

    def _check(self, span: str) -> None:
        """Look up the span's newest base, and delete what has expired."""
        bases = read_bases(self._archive, span, [])
        # A deposed leader may have deleted parts, taking them for an abandoned upload.
        while bases and not is_complete(self._archive, span, bases[-1]):
            bases.pop()
        self.newest = bases[-1] if bases else None
        self.missing_since_us = None if bases else self.missing_since_us or now_us()
        self._based_span = span if bases else ""
        retention_s = self._options.retention_s
        interval_s = min(retention_s / 4 or CHECK_INTERVAL_S, CHECK_INTERVAL_S)
        self._span, self._check_at = span, time.monotonic() + interval_s
        if retention_s and bases:
            kept_us, stopwatch = int(retention_s * 1e6), self._stopwatch
            retention.expire(
                self._archive,
                span.partition("/")[0],
                now_us() - kept_us,
                stopwatch.elapsed_us() - kept_us - stopwatch.margin_us,
            )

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

    def _upload(self, tail: Tail, backup: OpenBackup) -> None:
        """Upload a backup that is at least as new as ``tail``, and close it."""
        stream, span = backup.stream, tail.span
        base_id = f"{stream.position.index:020}-{secrets.token_hex(4)}"
        sizes: list[int] = []
        with closing(stream):
            if stream.position.index < tail.header.end.index:
                raise Unavailable("the member could not flush its data")
            time_us = max(backup.time_us, self._cover(tail, stream.position.index))
            retention.delete_unfinished(self._archive, span)
            for part in self._parts(stream):
                self._write_part(f"{span}/parts/{base_id}/{numbered(len(sizes))}", part)
                sizes.append(len(part))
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
        self._check_may_upload()
        self._archive.write(f"{span}/bases/{base_id}", header)
        LOG.info(
            "archived a base backup",
            span=span,
            revision=header.position.revision,
            bytes=header.size_bytes,
        )

    def _cover(self, tail: Tail, index: int) -> int:
        """Upload the segments up to a base, and return its last entry's time, or 0.

        Only segments are written conditionally, so only they show that no copy of the
        store has continued the span with other entries.
        """
        last = (
            tail
            if index == tail.header.end.index
            else self._upload_to(tail.span, index)
        )
        if last is None:
            raise Unavailable("another member or span has taken over")
        return last.header.time_us if last.header.end.index == index else 0

    def _parts(self, stream: BackupStream) -> Iterator[bytes]:
        buffer = bytearray()
        while (chunk := stream.read()) is not None:
            self._check_may_upload()
            buffer += chunk
            if len(buffer) >= PART_BYTES:
                yield bytes(buffer)
                buffer.clear()
        if buffer:
            yield bytes(buffer)

    def _check_may_upload(self) -> None:
        if not self._may_upload():
            raise Unavailable("this member is no longer a healthy leader")

    def _write_part(self, name: str, part: bytes) -> None:
        # The name is unique, so an existing object is from an earlier attempt.
        for delay_s in PART_RETRY_DELAYS_S:
            try:
                self._archive.write(name, PartHeader(), part)
                return
            except StorageError:
                time.sleep(delay_s)
        self._archive.write(name, PartHeader(), part)
