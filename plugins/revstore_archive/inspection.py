"""Does the work of ``revstore archive list`` and ``revstore archive verify``.

Both look at one *span* at a time: a part of a *timeline*, one store's history, that was
uploaded without a gap. It has *base backups*, and numbered *segments* with the log
entries after them. Listing goes by the objects' names, and verifying restores them.

The leader may expire objects meanwhile. So before a missing object is reported, its
base is checked: if that has gone too, nothing is wrong.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

from revstore.errors import CorruptionError
from revstore.interfaces.listener import Replayer, StateHashes
from revstore_archive.catalog import Moment, Span, has_expired, is_complete
from revstore_archive.headers import BaseHeader, SegmentHeader
from revstore_archive.objects import Archive, DamagedObjectError
from revstore_archive.reader import SpanReader
from revstore_archive.segment_files import (
    SegmentFile,
    cover,
    list_segment_files,
    single,
)


class Range(NamedTuple):
    """A period in which every moment can be restored. A lost segment ends it."""

    timeline: str
    first: Moment
    last: Moment
    bases: int
    """The number of base backups in it."""
    family: str
    """Equal for a store's timeline and those of the stores restored from it."""


class VerifyResult(NamedTuple):
    """The result of restoring one base, and replaying the entries up to the next one."""

    reached: Moment | None
    hashes: StateHashes | None
    problem: str = ""


def list_ranges(archive: Archive, span: Span, problems: list[str]) -> list[Range]:
    """Return a span's ranges; add its damage to ``problems``. Raises: StorageError."""
    stored = list_segment_files(archive, span.name)
    ranges: list[Range] = []
    family = span.last.origin.family if span.last else ""
    missing = -1  # The number of the first segment that the current range lacks.
    for base in span.bases:
        if base.id and not is_complete(archive, span.name, base):
            if not has_expired(archive, span.name, base):
                parts = f"{span.name}/parts/{base.id}"
                problems.append(f"{archive.url}/{parts} has missing objects")
            continue
        start = Moment(base.position, base.time_us)
        # A base beyond the end of the current range starts a new one.
        if base.first_segment > missing:
            needed = cover(stored, base.first_segment, span.last_number)
            files = list(takewhile(stored.__contains__, needed))
            missing = files[-1].last + 1 if files else base.first_segment
            if missing <= span.last_number:
                if has_expired(archive, span.name, base):
                    missing = -1
                    continue
                name = f"{span.name}/{single(missing).path}"
                problems.append(str(archive.damaged(name, "is missing")))
            end = _last_moment(archive, span, files, problems) or start
            ranges.append(Range(span.timeline, start, end, 0, family))
        # A base can be ahead of the segments.
        last = max(ranges[-1].last, start, key=lambda moment: moment.position.index)
        bases = ranges[-1].bases + bool(base.id)
        ranges[-1] = ranges[-1]._replace(last=last, bases=bases)
    if not span.has_base:
        problems.append(f"{archive.url}/{span.name} has no complete base backup")
    return ranges


def _last_moment(
    archive: Archive, span: Span, files: list[SegmentFile], problems: list[str]
) -> Moment | None:
    """Return the end of the last of these files that is intact."""
    for file in reversed(files):
        header = span.last
        try:
            if not (header and span.is_end_intact and file.last >= span.last_number):
                header = archive.header(f"{span.name}/{file.path}", SegmentHeader)
            return Moment(header.end, header.time_us)
        except DamagedObjectError as exc:
            problems.append(str(exc))
    return None


def verify_span(
    archive: Archive, span: Span, replayer: Replayer, scratch: Path
) -> Iterator[VerifyResult]:
    """Restore each base, and replay it up to the next one.

    Both states must have the hashes that the member computed from its own data.
    A base that expires meanwhile gets no result.

    Raises:
        ConfigError, StorageError: the key is wrong, or the bucket cannot be read.
    """
    for base, following in zip(span.bases, [*span.bases[1:], None], strict=False):
        reader = SpanReader(archive, span, base)
        try:
            reader.load(replayer, scratch, lambda size: None)
            _compare(span, replayer.hashes(), base)
            result = _verify_replay(span, reader, replayer, following)
        except CorruptionError as exc:
            result = VerifyResult(None, None, str(exc))
        if not (result.problem and has_expired(archive, span.name, base)):
            yield result
            yield from (
                VerifyResult(None, None, problem) for problem in reader.problems
            )


def _verify_replay(
    span: Span, reader: SpanReader, replayer: Replayer, following: BaseHeader | None
) -> VerifyResult:
    end = following.position.index if following else None
    try:
        reader.replay(replayer, lambda at, _: at.index == end)
        hashes = replayer.hashes()
        if following and reader.moment.position.index == end:
            _compare(span, hashes, following)
    except DamagedObjectError as exc:
        return VerifyResult(reader.moment, None, str(exc))
    return VerifyResult(reader.moment, hashes)


def _compare(span: Span, hashes: StateHashes, base: BaseHeader) -> None:
    """Raise CorruptionError unless a state matches a base's hashes.

    A base without an ID only stands in for the span's first state, and has none.
    """
    if base.id and hashes != base.hashes:
        raise CorruptionError(
            f"restoring {span.name} gives {hashes}, but the store had {base.hashes}"
        )
