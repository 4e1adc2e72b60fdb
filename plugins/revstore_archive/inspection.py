"""Does the work of ``revstore archive list`` and ``revstore archive verify``.

Both look at one *span* at a time: a section of a *timeline*, one store's history, that
was uploaded without a gap. It has *base backups*, and numbered *segments* with the log
entries after them. ``list`` goes mostly by the objects' names, so it notices a missing
object, but may overlook a damaged one. ``verify`` downloads and replays everything.

``list`` divides a span into *ranges*. An intact span is one range. If a segment is
lost, no replay gets past it, so the range ends there, and the next base starts another:

    bases       A           B           C
    segments    1  2  3  4  5  6  -  8  9  10
    ranges      [--------------]        [---]

The leader may delete expired objects while these commands run, which would look like
damage. But it deletes a base's header before the base's parts and segments. So a
missing object is reported only if that header still exists (``has_expired``).

A *stand-in* base is no real backup, and has no parts or hashes. A new timeline has one
until its first base is complete. Loading it rebuilds the state that the store began
with: an empty store, or the moment that the store was restored to.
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
    """None if the base is unusable, or the result only reports a problem."""
    hashes: StateHashes | None
    """Those of the state at ``reached``; None if there is a problem."""
    problem: str = ""


class _ReplayLimit(NamedTuple):
    """The point where a replay from a base ends: a lost segment, or the span's end."""

    end: Moment | None
    """The last moment that it reaches; None if no intact segment follows the base."""
    next_number: int
    """The number of the lost segment, or else the one after the span's last."""


def list_ranges(archive: Archive, span: Span, problems: list[str]) -> list[Range]:
    """Return a span's ranges; add its damage to ``problems``. Raises: StorageError."""
    stored = list_segment_files(archive, span.name)
    ranges: list[Range] = []
    family = span.last.origin.family if span.last else ""
    limit: _ReplayLimit | None = None  # Of the current range; None if there is none.
    for base in _complete_bases(archive, span, problems):
        # A base beyond the limit starts a new range. In the module's diagram, A's limit
        # is segment 7, so B joins A's range, and C starts another.
        if limit is None or base.first_segment > limit.next_number:
            limit = _find_limit(archive, span, base, stored, problems)
            if limit is None:
                continue
            start = Moment(base.position, base.time_us)
            ranges.append(Range(span.timeline, start, limit.end or start, 0, family))
        ranges[-1] = _with_base(ranges[-1], base)
    if not span.has_base:
        problems.append(f"{archive.url}/{span.name} has no complete base backup")
    return ranges


def _complete_bases(
    archive: Archive, span: Span, problems: list[str]
) -> Iterator[BaseHeader]:
    """Yield the bases that have all their parts. A stand-in base needs none."""
    for base in span.bases:
        if base.is_stand_in or is_complete(archive, span.name, base):
            yield base
        elif not has_expired(archive, span.name, base):
            parts = f"{span.name}/parts/{base.id}"
            problems.append(f"{archive.url}/{parts} has missing objects")


def _find_limit(
    archive: Archive,
    span: Span,
    base: BaseHeader,
    stored: set[SegmentFile],
    problems: list[str],
) -> _ReplayLimit | None:
    """Follow the segments after a base. Returns None if the base has just expired."""
    # ``cover`` names a file for every segment, even for one that is not stored.
    needed = cover(stored, base.first_segment, span.last_number)
    files = list(takewhile(lambda file: file in stored, needed))
    next_number = files[-1].last + 1 if files else base.first_segment
    is_segment_missing = next_number <= span.last_number
    if is_segment_missing:
        if has_expired(archive, span.name, base):
            return None
        # The lost object may have been a merged file with many segments, whose name we
        # cannot know. So report the name that this segment was first uploaded under.
        name = f"{span.name}/{single(next_number).path}"
        problems.append(str(archive.damaged(name, "is missing")))
    return _ReplayLimit(_last_moment(archive, span, files, problems), next_number)


def _with_base(current: Range, base: BaseHeader) -> Range:
    """Count a base in a range, and extend the range to it if necessary."""
    # The leader uploads the segments up to a base first, so the range normally includes
    # the base already. It does not if the last of those segments is lost, or was
    # uploaded after we read the span's end. But a base is a full copy, so its own
    # moment can be restored without that segment.
    if base.position.index > current.last.position.index:
        current = current._replace(last=Moment(base.position, base.time_us))
    return current if base.is_stand_in else current._replace(bases=current.bases + 1)


def _last_moment(
    archive: Archive, span: Span, files: list[SegmentFile], problems: list[str]
) -> Moment | None:
    """Return the end of the last of these files that is intact."""
    for file in reversed(files):
        is_tail = file.last >= span.last_number
        if is_tail and span.is_end_intact and span.last:  # It has been read already.
            return Moment(span.last.end, span.last.time_us)
        try:
            header = archive.header(f"{span.name}/{file.path}", SegmentHeader)
            return Moment(header.end, header.time_us)
        except DamagedObjectError as exc:
            problems.append(str(exc))
    return None


def verify_span(
    archive: Archive, span: Span, replayer: Replayer, scratch: Path
) -> Iterator[VerifyResult]:
    """Restore each base, and replay it up to the next one.

    Each base has the hashes that the member computed from its own data. The loaded
    state must match this base's, and the replayed state the next one's. A base that
    fails because it has expired meanwhile gets no result.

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
        if result.problem and has_expired(archive, span.name, base):
            continue
        yield result
        for problem in reader.problems:  # Damage that the replay could work around.
            yield VerifyResult(None, None, problem)


def _verify_replay(
    span: Span, reader: SpanReader, replayer: Replayer, following: BaseHeader | None
) -> VerifyResult:
    """Replay up to the base ``following``, or without one, to the end of the span."""
    end = following.position.index if following else None
    try:
        reader.replay(replayer, stop=lambda position, _: position.index == end)
        hashes = replayer.hashes()
        if following and reader.moment.position.index == end:
            _compare(span, hashes, following)
    except DamagedObjectError as exc:
        return VerifyResult(reader.moment, None, str(exc))
    return VerifyResult(reader.moment, hashes)


def _compare(span: Span, hashes: StateHashes, base: BaseHeader) -> None:
    """Raise CorruptionError unless a state matches a base's hashes, if it has any."""
    if not base.is_stand_in and hashes != base.hashes:
        raise CorruptionError(
            f"restoring {span.name} gives {hashes}, but the store had {base.hashes}"
        )
