"""Names, lists and reads the objects that hold a span's segments.

A *segment* is a numbered run of log entries, and a *span* is a folder of consecutive
segments. A *segment file* is an object in that folder. A *single* file has one segment,
as it was uploaded. A *merged* file has a whole range of them (``merging.py``).

The leader merges while others read. It deletes a file only after a larger one has all
of its entries, so a reader that misses a file looks again before it reports damage.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from revstore_archive.downloads import prefetch
from revstore_archive.headers import SegmentBody, SegmentHeader
from revstore_archive.objects import Archive, DamagedObjectError, numbered

NUMBER = re.compile(r"[0-9]{12}")
_MERGED = re.compile(r"([0-9]{12})-([0-9]{12})")

Segment = tuple[SegmentHeader, SegmentBody]


class SegmentFile(NamedTuple):
    """The object with the segments from ``first`` to ``last``, inclusive."""

    first: int
    last: int

    @property
    def segments(self) -> int:
        return self.last - self.first + 1

    @property
    def path(self) -> str:
        """The name within the span.

        A merged file's name begins with ``last``. A listing that starts at a segment's
        number then skips exactly the files that end before that segment.
        """
        if self.first == self.last:
            return f"log/{numbered(self.first)}"
        return f"merged/{numbered(self.last)}-{numbered(self.first)}"

    def contains(self, other: SegmentFile) -> bool:
        """Return whether this file makes another one redundant."""
        return self != other and self.first <= other.first and other.last <= self.last


def single(number: int) -> SegmentFile:
    """Return the file in which a segment was uploaded."""
    return SegmentFile(number, number)


def list_singles(archive: Archive, span: str, first: int = 0) -> list[SegmentFile]:
    """Return the single segments from ``first`` on. Raises: StorageError."""
    names = archive.bucket.objects(f"{span}/log", numbered(first - 1) if first else "")
    return [single(int(name)) for name in names if NUMBER.fullmatch(name)]


def list_merged(archive: Archive, span: str, first: int = 0) -> set[SegmentFile]:
    """Return the merged files that end at or after ``first``. Raises: StorageError."""
    names = archive.bucket.objects(f"{span}/merged", numbered(first) if first else "")
    matches = filter(None, map(_MERGED.fullmatch, names))
    return {SegmentFile(int(match[2]), int(match[1])) for match in matches}


def list_segment_files(archive: Archive, span: str, first: int = 0) -> set[SegmentFile]:
    """Return both kinds of file. Raises: StorageError.

    The singles are listed first. A segment that is merged meanwhile is then in one of
    the two listings, whereas the other order could miss it.
    """
    return {*list_singles(archive, span, first), *list_merged(archive, span, first)}


def cover(known: Iterable[SegmentFile], first: int, last: int) -> Iterator[SegmentFile]:
    """Yield the fewest files that have the segments from ``first`` to ``last``.

    A segment that is in no known file is assumed to be in its single file, which may
    not exist. If only the merged file 1-60 is known, 50 to 62 gives 1-60, 61 and 62.
    """
    waiting = sorted(known, reverse=True)  # The file that starts first is at the end.
    while first <= last:
        # Of the files that have segment ``first``, take the one that reaches furthest.
        best = single(first)
        while waiting and waiting[-1].first <= first:
            if (file := waiting.pop()).last >= best.last:
                best = file
        yield best
        first = best.last + 1


def read_segment_file(archive: Archive, span: str, file: SegmentFile) -> Segment:
    return archive.segment(f"{span}/{file.path}")


def read_segments(
    archive: Archive, span: str, first: int, last: int, problems: list[str]
) -> Iterator[Segment]:
    """Yield the contents of the files that cover a range of segments, in order.

    The files may overlap, and exceed the range. If a merged file is damaged but its
    sources still exist, those are read instead, and the damage is added to
    ``problems``.

    Raises:
        ConfigError, DamagedObjectError, StorageError: a segment cannot be read.
    """
    errors: dict[SegmentFile, DamagedObjectError] = {}
    # ``first`` is the next segment to yield. Each round chooses files for the remaining
    # range, avoids the merged ones that have failed, and reads until the next failure.
    while first <= last:
        merged = list_merged(archive, span, first)
        damaged = [errors[file] for file in sorted(merged & errors.keys())]
        plan = list(cover(merged - errors.keys(), first, last))
        if plan[0] in errors:
            # The single file of segment ``first`` has failed, and no intact merged file
            # has that segment. Report a damaged merged file if there is one, because a
            # single file is expected to be missing after a merge.
            raise damaged[0] if damaged else errors[plan[0]]
        problems += map(str, damaged)
        segments = prefetch(lambda file: read_segment_file(archive, span, file), plan)
        for file in plan:
            try:
                segment = next(segments)
            except DamagedObjectError as exc:
                errors[file] = exc
                break  # List again: a merge may just have deleted the file.
            yield segment
            first = file.last + 1
