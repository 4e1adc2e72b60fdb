"""Names and reads a span's segments, each of which is single or part of a merged one.

A leader merges while others read. It deletes an object only after a larger one has all
of its entries, so a reader that misses an object looks again before it reports damage.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from revstore_archive.downloads import prefetch
from revstore_archive.objects import (
    Archive,
    DamagedObjectError,
    SegmentBody,
    SegmentHeader,
    numbered,
)

NUMBER = re.compile(r"[0-9]{12}")
_MERGED = re.compile(r"([0-9]{12})-([0-9]{12})")

Segment = tuple[SegmentHeader, SegmentBody]


class SegmentFile(NamedTuple):
    """The object with the segments from ``first`` to ``last``."""

    first: int
    last: int

    @property
    def segments(self) -> int:
        return self.last - self.first + 1

    @property
    def path(self) -> str:
        """The name within the span. Names sort by the last segment."""
        if self.first == self.last:
            return f"log/{numbered(self.first)}"
        return f"merged/{numbered(self.last)}-{numbered(self.first)}"

    def contains(self, other: SegmentFile) -> bool:
        return self != other and self.first <= other.first and other.last <= self.last


def single(number: int) -> SegmentFile:
    return SegmentFile(number, number)


def list_singles(archive: Archive, span: str, first: int = 0) -> list[SegmentFile]:
    """Return the single segments from ``first`` on. Raises: StorageError."""
    names = archive.bucket.objects(f"{span}/log", numbered(first - 1) if first else "")
    return [single(int(name)) for name in names if NUMBER.fullmatch(name)]


def list_merged(archive: Archive, span: str, first: int = 0) -> set[SegmentFile]:
    """Return the merged segments that reach ``first``. Raises: StorageError."""
    names = archive.bucket.objects(f"{span}/merged", numbered(first) if first else "")
    matches = filter(None, map(_MERGED.fullmatch, names))
    return {SegmentFile(int(match[2]), int(match[1])) for match in matches}


def list_segment_files(archive: Archive, span: str, first: int = 0) -> set[SegmentFile]:
    """Return both kinds, in an order that no merge can hide a segment from."""
    return {*list_singles(archive, span, first), *list_merged(archive, span, first)}


def cover(known: Iterable[SegmentFile], first: int, last: int) -> Iterator[SegmentFile]:
    """Yield the fewest files with these segments; singles stand in for unknown ones."""
    waiting = sorted(known, reverse=True)
    while first <= last:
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
    """Yield segments in order; they may overlap, and exceed the range.

    Damaged objects that others have replaced are added to ``problems``.

    Raises:
        ConfigError, DamagedObjectError, StorageError: a segment cannot be read.
    """
    errors: dict[SegmentFile, DamagedObjectError] = {}
    while first <= last:
        merged = list_merged(archive, span, first)
        damaged = [errors[file] for file in sorted(merged & errors.keys())]
        plan = list(cover(merged - errors.keys(), first, last))
        if plan[0] in errors:
            raise [*damaged, errors[plan[0]]][0]
        problems += map(str, damaged)
        segments = prefetch(lambda file: read_segment_file(archive, span, file), plan)
        for file in plan:
            try:
                segment = next(segments)
            except DamagedObjectError as exc:
                errors[file] = exc
                break
            yield segment
            first = file.last + 1
