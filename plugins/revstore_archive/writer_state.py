"""What the archiver's threads share while their member writes to a span."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from revstore.interfaces.listener import BackupStream, Feed
from revstore_archive.catalog import Tail
from revstore_archive.objects import BaseHeader
from revstore_archive.times import now_us

SIZES_MAX = 10_000


class PendingBase(NamedTuple):
    stream: BackupStream
    time_us: int
    """No entry in the backup is later than this."""


def open_base(feed: Feed) -> PendingBase:
    return PendingBase(feed.open_backup(), now_us())


@dataclass(eq=False)
class WriterState:
    """Lasts from a takeover until the member stops writing to the span."""

    # Written by ``SegmentUploader``.
    tail: Tail
    head: int = -1
    """The number in the span's head. Only earlier segments may be merged."""
    sizes: deque[tuple[int, int]] = field(
        default_factory=lambda: deque(maxlen=SIZES_MAX)
    )
    """The numbers and uncompressed sizes of new segments, for ``Maintenance`` to take."""
    deposed_at: float = inf
    """When the member was found not to lead, by the monotonic clock."""

    # Written by ``BaseUploader``.
    base: BaseHeader | None = None
    """The span's newest base, once that is known."""

    # Written by ``Maintenance``.
    unchecked_since_us: int | None = None
    """None while the last check has shown that the span restores up to ``tail``."""
    broken_base: BaseHeader | None = None
    """A base from which it does not."""
    is_overtaken: bool = False
    """Another writer has continued the span."""

    @property
    def span(self) -> str:
        return self.tail.span
