"""The state that the archiver's threads share while their member is the writer.

The *writer* is the leader that uploads to a *span*: a series of numbered *segments* of
log entries, with *base backups* to replay them on. Each field is assigned by one class
only, and never by two threads at once, so the state has no lock of its own.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from revstore.interfaces.listener import BackupStream, Feed
from revstore_archive.catalog import Tail
from revstore_archive.headers import BaseHeader
from revstore_archive.times import now_us

SIZES_MAX = 10_000
"""Bounds ``WriterState.sizes``, in case ``Maintenance`` does not drain it."""
NO_HEAD = -1
"""In place of the head's number, for a span that has no head yet."""


class PendingBase(NamedTuple):
    """A backup that has been opened, to be uploaded as a base backup."""

    stream: BackupStream
    time_us: int
    """No entry in the backup is later than this."""


def open_base(feed: Feed) -> PendingBase:
    return PendingBase(feed.open_backup(), now_us())


@dataclass(eq=False)
class WriterState:
    """Lasts from the member's first look at the span until it stops writing there.

    Threads compare it by identity, to notice that their work has become obsolete.
    """

    # Written by ``SegmentUploader``.
    tail: Tail
    """The span's last segment."""
    head: int = NO_HEAD
    """The number of a recent segment, as stored in the span's ``head`` object.

    Only segments below it may be merged and deleted. ``SegmentUploader._write`` relies
    on that to notice that another leader has used a segment's number before.
    """
    sizes: deque[tuple[int, int]] = field(
        default_factory=lambda: deque(maxlen=SIZES_MAX)
    )
    """The numbers and uncompressed sizes of new segments. ``Maintenance`` takes them
    out, to plan its merges.
    """
    deposed_at: float = inf
    """The monotonic time at which the member was first seen not to lead, or ``inf``.

    A deposed leader makes one last upload of its waiting entries. After a transient
    error, it retries until ``segments.DEPOSED_RETRY_S`` after this time.
    """

    # Written by ``BaseUploader``.
    base: BaseHeader | None = None
    """The span's newest base, once that is known."""

    # Written by ``Maintenance``.
    unchecked_since_us: int | None = None
    """The Unix time since which the span is not known to be restorable.

    None if the last check of the base and its segments (``chain.py``) has passed.
    Otherwise, the lag metric counts from this time, and a shutdown waits for a check.
    ``SegmentUploader`` passes the first value to the constructor: usually the time of
    the member's election.
    """
    broken_base: BaseHeader | None = None
    """A base for which that check has failed. ``BaseUploader`` then takes a new one."""
    is_overtaken: bool = False
    """True if another member has continued the span, so this one must stop."""

    @property
    def is_restorable(self) -> bool:
        """True if the last check of the base and its segments has passed."""
        return self.unchecked_since_us is None

    @property
    def span(self) -> str:
        return self.tail.span
