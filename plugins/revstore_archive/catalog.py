"""Finds an archive's timelines, spans and base backups.

A timeline is the history of one store. A span is a part of it without gaps: a chain of
segments, with one or more base backups. Every function raises StorageError.
"""

from __future__ import annotations

import re
import secrets
import sys
from collections.abc import Iterator
from typing import NamedTuple

from revstore.interfaces.listener import LogPosition
from revstore_archive.objects import (
    Archive,
    BaseHeader,
    DamagedObjectError,
    Head,
    SegmentHeader,
    numbered,
)
from revstore_archive.times import format_time, now_us, parse_time

_TIMELINE = re.compile(r"\d{8}T\d{6}\.\d{3}Z-[0-9a-f]{8}")
_NUMBER = re.compile(r"[0-9]+")


class Tail(NamedTuple):
    """The end of a span's chain of segments."""

    span: str
    number: int
    """The last segment that is known to have been written."""
    header: SegmentHeader
    """The header of that segment or, if it is damaged, of the last intact one."""
    is_intact: bool = True

    @property
    def timeline(self) -> str:
        return self.span.partition("/")[0]


class Moment(NamedTuple):
    """A state that can be restored."""

    position: LogPosition
    time_us: int

    def __str__(self) -> str:
        return f"revision {self.position.revision} at {format_time(self.time_us)}"


class Span(NamedTuple):
    name: str
    """``TIMELINE/NUMBER``."""
    bases: list[BaseHeader]
    """The readable ones, oldest first."""
    last_number: int
    last: SegmentHeader | None
    is_end_intact: bool
    problems: list[str]
    timed: range = range(sys.maxsize)
    """A restore to a time ends at one of these indexes."""
    warning: str = ""

    @property
    def timeline(self) -> str:
        return self.name.partition("/")[0]

    def moments(self) -> list[Moment]:
        """Return the positions of the bases and of the last segment, oldest first."""
        moments = [Moment(base.position, base.time_us) for base in self.bases]
        # A base can be ahead of the segments.
        if self.last and (
            not moments or self.last.end.index > moments[-1].position.index
        ):
            moments.append(Moment(self.last.end, self.last.time_us))
        return moments


def new_timeline(archive: Archive) -> str:
    """Return a unique name that sorts last, even if the clock has gone back."""
    newest = [name.partition("-")[0] for name in timeline_names(archive)[-1:]]
    time_us = max([now_us(), *(parse_time(stamp) + 1000 for stamp in newest)])
    return f"{_stamp(time_us)}Z-{secrets.token_hex(4)}"


def started_before(timeline: str, time_us: int) -> bool:
    """Judge by the name, because the retention deletes a timeline's first objects."""
    return timeline < _stamp(time_us)


def _stamp(time_us: int) -> str:
    return re.sub("[-:]", "", format_time(time_us))[:-4]


def span_name(timeline: str, number: int) -> str:
    return f"{timeline}/{number:06}"


def timeline_names(archive: Archive, folder: str = "") -> list[str]:
    return list(filter(_TIMELINE.fullmatch, archive.bucket.folders(folder)))


def next_span(archive: Archive, tail: Tail) -> str | None:
    """Return the name for the span after ``tail``, or None if one has been started."""
    last = span_names(archive, tail.timeline)[-1]
    if last != tail.span and read_tail(archive, last) is not None:
        return None
    return span_name(tail.timeline, int(last.partition("/")[2]) + 1)


def span_names(archive: Archive, timeline: str) -> list[str]:
    numbers = filter(_NUMBER.fullmatch, archive.bucket.folders(timeline))
    return [f"{timeline}/{number}" for number in numbers]


def segment_numbers(archive: Archive, span: str, after: str = "") -> list[int]:
    names = archive.bucket.objects(f"{span}/log", after)
    return [int(name) for name in names if _NUMBER.fullmatch(name)]


def read_bases(archive: Archive, span: str, problems: list[str]) -> list[BaseHeader]:
    """Return a span's bases, oldest first; add the damaged ones to ``problems``."""
    bases = []
    for name in archive.bucket.objects(f"{span}/bases"):
        try:
            bases.append(archive.header(f"{span}/bases/{name}", BaseHeader))
        except DamagedObjectError as exc:
            problems.append(str(exc))
    return bases


def is_complete(archive: Archive, span: str, base: BaseHeader) -> bool:
    """Return whether all parts of a base exist."""
    return len(archive.bucket.objects(f"{span}/parts/{base.id}")) == base.parts


def read_tail(archive: Archive, span: str) -> Tail | None:
    """Return the end of a span, or None if it has no intact segment."""
    number, header, is_intact = _find_last(archive, span, [])
    return None if header is None else Tail(span, number, header, is_intact)


def tails(archive: Archive) -> Iterator[Tail]:
    """Yield the end of each timeline, newest first."""
    for timeline in reversed(timeline_names(archive)):
        spans = reversed(span_names(archive, timeline))
        if tail := next(filter(None, (read_tail(archive, s) for s in spans)), None):
            yield tail


def read_timeline(archive: Archive, timeline: str) -> list[Span]:
    spans = []
    for name in span_names(archive, timeline):
        problems: list[str] = []
        number, header, is_intact = _find_last(archive, name, problems)
        bases = read_bases(archive, name, problems)
        if number >= 0 or bases or problems:
            spans.append(Span(name, bases, number, header, is_intact, problems))
    return spans


def _find_last(
    archive: Archive, span: str, problems: list[str]
) -> tuple[int, SegmentHeader | None, bool]:
    """Return the last number, the last intact header, and whether they agree."""
    head, after = -1, ""
    try:
        head = archive.header(f"{span}/head", Head).number
        after = numbered(head)
    except DamagedObjectError as exc:
        if archive.bucket.get(f"{span}/head") is not None:
            problems.append(str(exc))
    last = max([head, *segment_numbers(archive, span, after)])
    numbers = [last] if last >= 0 else []
    while numbers:
        number = numbers.pop()
        try:
            header = archive.header(f"{span}/log/{numbered(number)}", SegmentHeader)
            return last, header, number == last
        except DamagedObjectError as exc:
            problems.append(str(exc))
            if number == last:
                numbers = [n for n in segment_numbers(archive, span) if n < last]
    return last, None, False
