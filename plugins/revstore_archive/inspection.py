"""Lists an archive's restorable ranges, and verifies them."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import NamedTuple

from revstore.errors import CorruptionError
from revstore.interfaces.listener import Replayer, StateHashes
from revstore_archive.catalog import Moment, Span, segment_numbers
from revstore_archive.objects import (
    Archive,
    BaseHeader,
    DamagedObjectError,
    SegmentHeader,
    numbered,
)
from revstore_archive.reader import SpanReader


class Range(NamedTuple):
    """Moments that can all be restored."""

    timeline: str
    first: Moment
    last: Moment
    bases: int
    family: str


class Verdict(NamedTuple):
    """The result of restoring one base, and the segments up to the next one."""

    reached: Moment | None
    hashes: StateHashes | None
    problem: str = ""


def list_ranges(archive: Archive, span: Span, problems: list[str]) -> list[Range]:
    """Return a span's ranges, judging by the objects' names. Raises: StorageError."""
    numbers = set(segment_numbers(archive, span.name))
    ranges: list[Range] = []
    missing, family = -1, span.last.origin.family if span.last else ""
    for base in span.bases:
        parts = f"{span.name}/parts/{base.id}"
        if len(archive.bucket.objects(parts)) != base.parts:
            problems.append(f"{archive.url}/{parts} has missing objects")
            continue
        start = Moment(base.position, base.time_us)
        if base.first_segment > missing:
            missing = next(n for n in count(base.first_segment) if n not in numbers)
            if missing <= span.last_number:
                name = f"{span.name}/log/{numbered(missing)}"
                problems.append(str(archive.damaged(name, "is missing")))
            end = _last_moment(archive, span, base, missing, problems)
            ranges.append(Range(span.timeline, start, end, 0, family))
        last = max(ranges[-1].last, start, key=lambda moment: moment.position.index)
        ranges[-1] = ranges[-1]._replace(last=last, bases=ranges[-1].bases + 1)
    if not span.bases:
        problems.append(f"{archive.url}/{span.name} has no complete base backup")
    return ranges


def _last_moment(
    archive: Archive, span: Span, base: BaseHeader, end: int, problems: list[str]
) -> Moment:
    for number in reversed(range(base.first_segment, end)):
        try:
            header = archive.header(
                f"{span.name}/log/{numbered(number)}", SegmentHeader
            )
            return Moment(header.end, header.time_us)
        except DamagedObjectError as exc:
            problems.append(str(exc))
    return Moment(base.position, base.time_us)


def verify_span(
    archive: Archive, span: Span, replayer: Replayer, scratch: Path
) -> Iterator[Verdict]:
    """Restore each base, and replay it up to the next one.

    Both states must have the hashes that the member computed from its own data.

    Raises:
        ConfigError, StorageError: the key is wrong, or the bucket cannot be read.
    """
    for base, following in zip(span.bases, [*span.bases[1:], None], strict=False):
        reader = SpanReader(archive, span, base)
        try:
            reader.load(replayer, scratch, lambda size: None)
            _compare(span, replayer.hashes(), base)
        except CorruptionError as exc:
            yield Verdict(None, None, str(exc))
            continue
        yield _verify_replay(span, reader, replayer, following)


def _verify_replay(
    span: Span, reader: SpanReader, replayer: Replayer, following: BaseHeader | None
) -> Verdict:
    end = following.position.index if following else None
    try:
        reader.replay(replayer, lambda at, _: at.index == end, lambda size: None)
        hashes = replayer.hashes()
        if following and reader.moment.position.index == end:
            _compare(span, hashes, following)
    except DamagedObjectError as exc:
        return Verdict(reader.moment, None, str(exc))
    except CorruptionError as exc:
        return Verdict(None, None, str(exc))
    return Verdict(reader.moment, hashes)


def _compare(span: Span, hashes: StateHashes, base: BaseHeader) -> None:
    if hashes != base.hashes:
        raise CorruptionError(
            f"restoring {span.name} gives {hashes}, but the store had {base.hashes}"
        )
