"""Decides whether what the archive has is part of this member's own history.

A new leader appends its entries to the backup that earlier leaders have uploaded. In
Raft, an equal index and term prove that two logs are equal up to there. In the archive
they do not, because a disk can be copied:

1. Store A has archived its entries up to 100. B is started on a copy of A's disk.
2. Each elects itself in term 5. A then commits ``put x`` as entry 102, and B ``put y``.
3. B uploads its entries up to 102.
4. A finds index 102 and term 5, as in its own log. If it appended its 103, a restore
   would have ``y`` and lack ``x``: a state that A never had.

So the member compares the requests themselves, with the recent entries that it holds in
memory, its *backlog*. If the archive ends before those, as after a long outage of the
bucket, it looks in its own record of what it has uploaded (``upload_record.py``).

What is compared is a *span*: a folder of numbered segments of log entries, with full
backups (*bases*) to replay them on. A ``Tail`` is a span's last segment.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum, auto

from revstore.errors import ConfigError
from revstore.interfaces.listener import Feed, LogPosition
from revstore_archive import catalog
from revstore_archive.backlog import Backlog
from revstore_archive.catalog import Tail
from revstore_archive.headers import NO_ENTRIES, BaseHeader, SegmentBody
from revstore_archive.objects import Archive
from revstore_archive.segment_files import read_segment_file, single
from revstore_archive.upload_record import UploadRecord


class Relation(Enum):
    """The result of comparing a span with this member's history."""

    CONTIGUOUS = auto()
    """It is ours, and we can append the next entry."""
    GAP = auto()
    """It is ours, but we cannot append to it; see ``LogMatcher.relation``."""
    DAMAGED = auto()
    """It is ours, but its last segment is damaged or lost."""
    UNKNOWN = auto()
    """We no longer have the entries to compare, and our record does not list them."""
    DIVERGED = auto()
    """It has entries that we lack. That includes the case that we merely lag."""

    @property
    def is_own(self) -> bool:
        """True if the span is known to be part of this member's history."""
        return self not in (Relation.UNKNOWN, Relation.DIVERGED)


class LogMatcher:
    """Compares spans with a member's history. Methods can raise StorageError."""

    def __init__(
        self, archive: Archive, feed: Feed, backlog: Backlog, uploads: UploadRecord
    ) -> None:
        self._archive = archive
        self._feed = feed
        self._backlog = backlog
        self._uploads = uploads

    def tails(self) -> Iterator[Tail]:
        """Return the end of each history of this store or a copy, newest first."""
        # These IDs are random, and on the members' disks, so a copy has them too.
        ids = self._feed.store_ids()
        return (t for t in catalog.tails(self._archive) if t.header.store_ids & ids)

    def has_diverged(self, tail: Tail) -> bool:
        """Return whether a span's segments have entries that the member lacks.

        Unlike ``relation``, this ignores the bases, so it is safe on a follower. Say
        that a follower reads a tail at entry 100, and catches up to there. Meanwhile,
        its leader uploads a base at 120. The follower lacks that, but has not diverged.
        """
        if self._is_ahead(tail):
            return True
        if self._is_too_old_to_compare(tail.header.end):
            return False
        return not self._backlog.continues(tail.header, self._body(tail) or NO_ENTRIES)

    def relation(self, tail: Tail) -> Relation:
        """Compare a span with the member's history.

        The first two rows apply to the tail, and then to each base. The first matching
        row decides:

        ============================================================  ==========
        it has entries that we lack                                   DIVERGED
        it is too old to compare, and is not in our record            UNKNOWN
        the last segment is damaged or lost                           DAMAGED
        we no longer have the entries that follow the tail            GAP
        the tail is encrypted with a key that we lack                 GAP
        a leader has closed the span for good (``is_sealed``)         GAP
        our data has differed from the majority's (``was_outvoted``)  GAP
        otherwise                                                     CONTIGUOUS
        ============================================================  ==========
        """
        if self._is_ahead(tail):
            return Relation.DIVERGED
        body = self._body(tail)
        # If entries are dropped after this line, the next upload notices that, and
        # compares again (``segments.py``).
        has_dropped_entries = tail.header.end.index < self._backlog.start_index
        if mismatch := self._check_tail(tail, body):
            return mismatch
        bases = catalog.read_bases(self._archive, tail.span, problems=[])
        if mismatch := self._check_bases(tail, bases):
            return mismatch

        # The span is ours. If a base says that its replay starts at segment 9, then 8
        # was uploaded. So if the last one that we find is 7, a segment is lost.
        has_lost_segments = any(base.first_segment > tail.number + 1 for base in bases)
        if has_lost_segments or not tail.is_intact:
            return Relation.DAMAGED
        has_other_key = body is None
        if has_dropped_entries or has_other_key or tail.header.is_sealed:
            return Relation.GAP
        # Members a, b and c apply the same entries, but c ends up with other data. The
        # operator keeps c's, with --force-new-cluster. c's log matches the span, yet a
        # restore would give the data of a and b. So c needs a new span and a new base.
        if self._uploads.was_outvoted:
            return Relation.GAP
        return Relation.CONTIGUOUS

    def _check_tail(self, tail: Tail, body: SegmentBody | None) -> Relation | None:
        """Return None if the last segment is ours, or else DIVERGED or UNKNOWN."""
        if self._backlog.continues(tail.header, body or NO_ENTRIES):
            return None
        # Either our entries differ, or we no longer have them.
        if not self._is_too_old_to_compare(tail.header.end):
            return Relation.DIVERGED
        return None if self._uploads.has(tail.span, tail.header) else Relation.UNKNOWN

    def _check_bases(self, own_tail: Tail, bases: list[BaseHeader]) -> Relation | None:
        """Return None if all bases are ours, or else DIVERGED or UNKNOWN.

        A matching tail is not enough. Say that it ends at entry 100, and a copy has
        uploaded a base at its own entry 105. If we appended our 101 to 110, a restore
        would replay our 106 to 110 on the copy's data.
        """
        for base in bases:
            position = base.position
            is_ours = (
                position.index <= own_tail.header.end.index
                or self._backlog.has(position)
                or self._uploads.covers(own_tail.span, position.index)
            )
            if not is_ours:
                is_too_old = self._is_too_old_to_compare(position)
                return Relation.UNKNOWN if is_too_old else Relation.DIVERGED
        return None

    def _is_too_old_to_compare(self, position: LogPosition) -> bool:
        """Return whether an entry is from before the backlog.

        Another thread can drop entries at any time. So after a failed comparison, ask
        again: an entry that has just been dropped is no proof of a difference.
        """
        return position.index <= self._backlog.start_index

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
