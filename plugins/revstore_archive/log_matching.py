"""Decides whether a span in the archive is part of this member's own history.

A *span* is a series of uploaded *segments* of log entries, with *base backups* to
replay them on. Its *tail* is the last segment. The *backlog* has the member's recent
entries.

Raft's log matching, an equal index and term, is not enough here. A copy of a data
directory has the same store IDs, and goes on to use the same indexes and terms for
other requests. So a tail counts as the member's own only on one of two grounds:

- The backlog has the same entries.
- The tail is too old to compare with the backlog, but it is in the member's record of
  its own uploads (``upload_record.py``).
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum, auto

from revstore.errors import ConfigError
from revstore.interfaces.listener import Feed, LogPosition
from revstore_archive import catalog
from revstore_archive.backlog import Backlog
from revstore_archive.catalog import Tail
from revstore_archive.headers import NO_ENTRIES, SegmentBody
from revstore_archive.objects import Archive
from revstore_archive.segment_files import read_segment_file, single
from revstore_archive.upload_record import UploadRecord


class Relation(Enum):
    """A span's relation to a member's history."""

    CONTIGUOUS = auto()
    """It is this member's, and the backlog has all entries after it."""
    GAP = auto()
    """It is this member's, but cannot be continued, for one of these reasons:

    - The backlog has dropped entries after it.
    - A final segment has *sealed* it.
    - The member lacks its encryption key.
    - The member was *outvoted*: it applied the same entries as the majority of its
      cluster, but a comparison found that its data differs.
    """
    DAMAGED = auto()
    """It is this member's, but its last segments are lost."""
    UNKNOWN = auto()
    """Its tail or a base is too old to compare, and the member has no record of it."""
    DIVERGED = auto()
    """It has entries that the member lacks."""

    @property
    def is_own(self) -> bool:
        """True if the span is known to be part of this member's history."""
        return self not in (Relation.UNKNOWN, Relation.DIVERGED)


class LogMatcher:
    """Compares timelines with a member's history. Methods can raise StorageError."""

    def __init__(
        self, archive: Archive, feed: Feed, backlog: Backlog, uploads: UploadRecord
    ) -> None:
        self._archive = archive
        self._feed = feed
        self._backlog = backlog
        self._uploads = uploads

    def tails(self) -> Iterator[Tail]:
        """Return the end of each timeline of this store and its copies, newest first."""
        ids = self._feed.store_ids()
        return (t for t in catalog.tails(self._archive) if t.header.store_ids & ids)

    def has_diverged(self, tail: Tail) -> bool:
        """Return whether a span's segments have entries that the member lacks.

        Unlike ``relation``, this ignores the bases. A follower calls it with a tail
        that it read earlier. The leader may since have uploaded a base that the
        follower has not reached yet, which would look like divergence.
        """
        backlog = self._backlog
        if self._is_ahead(tail):
            return True
        if tail.header.end.index <= backlog.start_index:
            return False  # There are no entries to compare.
        return not backlog.continues(tail.header, self._body(tail) or NO_ENTRIES)

    def relation(self, tail: Tail) -> Relation:
        """Compare a span's last segment and its base backups with the member's log."""
        backlog, end = self._backlog, tail.header.end
        if self._is_ahead(tail):
            return Relation.DIVERGED
        body = self._body(tail)
        start_index = backlog.start_index
        if not backlog.continues(tail.header, body or NO_ENTRIES):
            # Either the entries differ, or the backlog no longer has them. Another
            # thread may have dropped them just now, so read ``start_index`` again.
            if end.index > backlog.start_index:
                return Relation.DIVERGED  # We have these entries, and they differ.
            # The tail is older than the backlog, so only our record can vouch for it.
            if not self._uploads.has(tail.span, tail.header):
                return Relation.UNKNOWN
        # The segments are ours. But a copy of the store may have taken writes, and then
        # uploaded a base before any segment with those writes. If we continued the
        # span, a restore would replay our entries on the copy's data.
        bases = catalog.read_bases(self._archive, tail.span, problems=[])
        for base in bases:
            if not self._is_own_position(base.position, tail):
                # Before the backlog's start, we have no entries to prove a difference.
                # That start may have moved while the bases were read.
                is_in_backlog = base.position.index > backlog.start_index
                return Relation.DIVERGED if is_in_backlog else Relation.UNKNOWN
        # The span is ours. A base names the first segment to replay on it. If that is
        # number 9, then 8 was uploaded. So if the tail is 7, a segment is lost.
        has_lost_segments = any(base.first_segment > tail.number + 1 for base in bases)
        if has_lost_segments or not tail.is_intact:
            return Relation.DAMAGED
        has_other_key = body is None
        # ``start_index`` may be stale. If the entries have been dropped since, the
        # next upload notices that, and a new takeover follows (``segments.py``).
        has_dropped_entries = end.index < start_index
        if has_other_key or has_dropped_entries or tail.header.is_sealed:
            return Relation.GAP
        # The operator may have kept an outvoted member's data with --force-new-cluster.
        # This span would restore to the majority's data, so a new base is needed.
        if self._uploads.was_outvoted:
            return Relation.GAP
        return Relation.CONTIGUOUS

    def _is_own_position(self, position: LogPosition, own_tail: Tail) -> bool:
        """Return whether a position in a tail's span is known to be in our history."""
        return (
            position.index <= own_tail.header.end.index
            or self._backlog.has(position)
            or self._uploads.covers(own_tail.span, position.index)
        )

    def _is_ahead(self, tail: Tail) -> bool:
        """Return whether a tail ends beyond the member's last applied entry."""
        end, own = tail.header.end, self._backlog.end
        return (
            end.index > own.index or end.term > own.term or end.revision > own.revision
        )

    def _body(self, tail: Tail) -> SegmentBody | None:
        """Return the tail's entries, or None if it is damaged or has another key."""
        try:
            if tail.is_intact:
                file = single(tail.number)
                return read_segment_file(self._archive, tail.span, file)[1]
        except ConfigError:  # It was written with another key.
            pass
        return None
