"""Decides where a member's entries belong in the archive.

Equal store IDs prove nothing, because a copy of a data directory has them too. The
proof that a segment is a member's own is the same entries in its backlog, or its uploads.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum, auto

from revstore.errors import ConfigError
from revstore.interfaces.listener import Feed
from revstore_archive import catalog
from revstore_archive.backlog import Backlog
from revstore_archive.catalog import Tail
from revstore_archive.objects import NO_ENTRIES, Archive, SegmentBody
from revstore_archive.segment_files import read_segment_file, single
from revstore_archive.upload_record import UploadRecord


class Relation(Enum):
    """A span's relation to a member's history."""

    CONTIGUOUS = auto()
    """The backlog continues it."""
    GAP = auto()
    """It is this member's, but entries are missing, or it cannot be extended."""
    DAMAGED = auto()
    """It is this member's, but its last segments are lost."""
    UNKNOWN = auto()
    """It ends too far back to tell."""
    DIVERGED = auto()


NO_PROOF = (Relation.UNKNOWN, Relation.DIVERGED)


class LogMatcher:
    """Compares timelines with a member's history. Methods raise StorageError."""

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

        Unlike ``relation``, this ignores the bases, which a leader may add at any time.
        """
        backlog = self._backlog
        if self._is_ahead(tail):
            return True
        is_held = tail.header.end.index > backlog.start_index
        return is_held and not backlog.continues(
            tail.header, self._body(tail) or NO_ENTRIES
        )

    def relation(self, tail: Tail) -> Relation:
        backlog, end = self._backlog, tail.header.end
        if self._is_ahead(tail):
            return Relation.DIVERGED
        body, start_index = self._body(tail), backlog.start_index
        if not backlog.continues(tail.header, body or NO_ENTRIES):
            if end.index > backlog.start_index:
                return Relation.DIVERGED
            if not self._uploads.has(tail.span, tail.header):
                return Relation.UNKNOWN
        bases = catalog.read_bases(self._archive, tail.span, [])
        for position in (base.position for base in bases):
            if position.index > end.index and not (
                backlog.has(position) or self._uploads.covers(tail.span, position.index)
            ):
                is_held = position.index > start_index
                return Relation.DIVERGED if is_held else Relation.UNKNOWN
        if not tail.is_intact or any(b.first_segment > tail.number + 1 for b in bases):
            return Relation.DAMAGED
        if body is None or tail.header.is_sealed or end.index < start_index:
            return Relation.GAP
        # If the operator keeps an outvoted member's data, that needs a base of its own.
        return Relation.GAP if self._uploads.was_outvoted else Relation.CONTIGUOUS

    def _is_ahead(self, tail: Tail) -> bool:
        end, own = tail.header.end, self._backlog.end
        return (
            end.index > own.index or end.term > own.term or end.revision > own.revision
        )

    def _body(self, tail: Tail) -> SegmentBody | None:
        try:
            if tail.is_intact:
                return read_segment_file(self._archive, tail.span, single(tail.number))[
                    1
                ]
        except ConfigError:  # It was written with another key.
            pass
        return None
