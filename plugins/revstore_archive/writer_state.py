"""The progress of the leader's backup, shared by the three threads that work on it.

They all write to one folder of the archive, a *span*:

- ``SegmentUploader`` uploads the committed Raft entries, in numbered *segments*.
- ``BaseUploader`` uploads full backups, the *bases*, on which a restore replays those.
- ``Maintenance`` checks that the newest base and the segments after it can be read back.
  It also merges small segments into larger files.

Each field is assigned by one of these classes only, and never by two threads at once,
so the state has no lock of its own.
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
"""The value of ``WriterState.head`` until the span has that object."""


class PendingBase(NamedTuple):
    """A snapshot of the store that is open, and waits to be uploaded as a base."""

    stream: BackupStream
    time_us: int
    """No entry in the backup is later than this."""


def open_base(feed: Feed) -> PendingBase:
    return PendingBase(feed.open_backup(), now_us())


@dataclass(eq=False)
class WriterState:
    """Made when a leader has found or started its span, and dropped when it stops there.

    A leader is deposed during the upload of a base, and is later elected again. It then
    has a new ``WriterState``. So a thread knows that its work is obsolete if the object
    that it began with is no longer the current one.
    """

    # Written by ``SegmentUploader``.
    tail: Tail
    """The span's last segment."""
    head: int = NO_HEAD
    """The segment number in the span's ``head`` object, which trails the tail's.

    ``Maintenance`` merges only the segments below it. Merging deletes segment 8, say, so
    a deposed leader could upload an 8 again without a conflict. It notices its mistake
    because the head is past 8 (``SegmentUploader._write``).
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
    """The Unix time since which the span is not known to be restorable, or None.

    A member is elected at 10:00, so this starts as 10:00. Once ``Maintenance`` has read
    the base and its segments back, it is None. It is set again if a later check fails,
    or cannot run. While it is set, the archive's lag metric counts from this time or an
    earlier one, and a shutdown waits for a check.
    """
    broken_base: BaseHeader | None = None
    """A base whose check has failed. ``BaseUploader`` then takes a new one."""
    is_overtaken: bool = False
    """True if another member has continued the span, so this one must stop."""

    @property
    def is_restorable(self) -> bool:
        """True if the last check of the base and its segments has passed."""
        return self.unchecked_since_us is None

    @property
    def span(self) -> str:
        return self.tail.span
