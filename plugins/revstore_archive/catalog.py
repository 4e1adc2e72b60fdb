"""Finds what an archive contains, from listings and the unencrypted headers.

An archive has a folder for each store's history, a *timeline*. That has a subfolder for
each stretch that was uploaded without a gap, a *span*, named ``TIMELINE/NUMBER``. A
span has *base backups*, full copies of the store, and numbered *segments* with the log
entries after them. ``objects.py`` shows the layout.

If segments 99 and 100 were lost, a listing would just seem to end at 98. So the leader
regularly stores its latest number in the span's object ``head``. If that says 100, a
reader reports the loss, instead of silently restoring an older state.

The leader may upload, merge and expire objects during any of these reads, so a missing
object is looked for again before it counts as lost. Where a function takes
``problems``, it appends a message for each damaged object, and goes on without it.

Every function can raise StorageError.
"""

from __future__ import annotations

import re
import secrets
import sys
from collections.abc import Iterator
from typing import NamedTuple

from revstore.interfaces.listener import LogPosition, StateHashes
from revstore_archive.headers import BaseHeader, Head, SegmentHeader
from revstore_archive.objects import (
    Archive,
    DamagedObjectError,
    MissingObjectError,
    numbered,
)
from revstore_archive.segment_files import (
    NUMBER,
    SegmentFile,
    list_segment_files,
    single,
)
from revstore_archive.times import format_time, now_us, parse_time

_TIMELINE = re.compile(r"\d{8}T\d{6}\.\d{3}Z-[0-9a-f]{8}")
_SPAN = re.compile(r"[0-9]{6,}")
_BASE = re.compile(r"[0-9]{20}-(t[0-9]+-)?[0-9a-f]{8}")
"""See ``new_base_id``. Older IDs lack the time."""

SEGMENTS_PER_HEAD = 30
"""While writes continue, the head is updated once per this many segments."""


class Tail(NamedTuple):
    """The last segment of a span."""

    span: str
    number: int
    """The last segment that is known to have been written."""
    header: SegmentHeader
    """The header of that segment or, if it is damaged, of the last intact one."""
    is_intact: bool = True
    """False if the object of segment ``number`` is damaged or lost."""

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
    """A summary of a span, from which a restore is planned."""

    name: str
    """``TIMELINE/NUMBER``."""
    bases: list[BaseHeader]
    """The readable bases, oldest first. If there are none, see ``_parent_as_base``."""
    last_number: int
    """The number of the last segment, or -1."""
    last: SegmentHeader | None
    """Its header or, unless ``is_end_intact``, that of the last intact segment."""
    is_end_intact: bool
    problems: list[str]
    """A message for each damaged object."""
    time_indexes: range = range(sys.maxsize)
    """The log indexes at which a restore to a time may end. If the leader's clock went
    back, a time can occur twice, and ``clock_steps.py`` narrows this to one occurrence.
    """
    warning: str = ""
    """Set by ``clock_steps.py`` if the time occurs twice; the restore shows it."""

    @property
    def timeline(self) -> str:
        return self.name.partition("/")[0]

    @property
    def has_base(self) -> bool:
        """True if the span has a real base, not just one from ``_parent_as_base``."""
        return any(not base.is_stand_in for base in self.bases)

    def moments(self) -> list[Moment]:
        """Return the moments of the bases and of the last segment, oldest first.

        These are the ones that the headers show. A replay reaches those in between.
        """
        moments = [Moment(base.position, base.time_us) for base in self.bases]
        # The last segment may end at the newest base, or even before it, and then adds
        # no later moment.
        if self.last and (
            not moments or self.last.end.index > moments[-1].position.index
        ):
            moments.append(Moment(self.last.end, self.last.time_us))
        return moments


class _End(NamedTuple):
    """The end of a span. The fields are as in ``Tail``, but there may be no segment."""

    number: int
    """-1 if no segment is known to have been written."""
    header: SegmentHeader | None
    is_intact: bool


def new_timeline(archive: Archive) -> str:
    """Return a unique name that begins with the time, and sorts after all others.

    It does so even if the clock has gone back.
    """
    newest = timeline_names(archive)[-1:]
    # Names have whole milliseconds, so stay at least one ahead of the newest.
    time_us = max([now_us(), *(start_time_us(name) + 1000 for name in newest)])
    return f"{_stamp(time_us)}Z-{secrets.token_hex(4)}"


def start_time_us(timeline: str) -> int:
    return parse_time(timeline.partition("-")[0])


def started_before(timeline: str, time_us: int) -> bool:
    """Return whether a timeline started before a time.

    The name decides, because the timeline's first objects may have expired.
    """
    return timeline < _stamp(time_us)


def _stamp(time_us: int) -> str:
    """Return a time as a timeline's name begins, such as ``20250131T235959.123``."""
    return re.sub("[-:]", "", format_time(time_us))[:-4]


def span_name(timeline: str, number: int) -> str:
    return f"{timeline}/{number:06}"


def new_base_id(index: int) -> str:
    """Return a unique ID that sorts after those of earlier bases at the same index."""
    return f"{index:020}-t{now_us():017}-{secrets.token_hex(4)}"


def timeline_names(archive: Archive, folder: str = "") -> list[str]:
    return list(filter(_TIMELINE.fullmatch, archive.bucket.folders(folder)))


def is_empty(archive: Archive) -> bool:
    """Return whether the archive certainly has no timeline. It may write a probe object.

    A wrong "yes" would let an empty member start as a new store, instead of restoring.
    So an empty listing counts only if listings provably work (``verified_folders``).
    """
    return not timeline_names(archive) and not any(
        map(_TIMELINE.fullmatch, archive.bucket.verified_folders())
    )


def next_span(archive: Archive, tail: Tail) -> str | None:
    """Return a name for the span after ``tail``'s, or None if a later span exists."""
    last = span_names(archive, tail.timeline)[-1]
    # A later folder without an intact segment is no span, but its number is used up.
    if last != tail.span and read_tail(archive, last) is not None:
        return None
    return span_name(tail.timeline, int(last.partition("/")[2]) + 1)


def span_names(archive: Archive, timeline: str) -> list[str]:
    numbers = filter(_SPAN.fullmatch, archive.bucket.folders(timeline))
    return [f"{timeline}/{number}" for number in numbers]


def base_ids(archive: Archive, span: str) -> list[str]:
    """Return the IDs of the bases that have a header, oldest first."""
    return list(filter(_BASE.fullmatch, archive.bucket.objects(f"{span}/bases")))


def started_bases(archive: Archive, span: str) -> list[str]:
    """Return the IDs of the bases that have parts, even of unfinished uploads."""
    return list(filter(_BASE.fullmatch, archive.bucket.folders(f"{span}/parts")))


def part_names(archive: Archive, span: str, base_id: str) -> list[str]:
    names = archive.bucket.objects(f"{span}/parts/{base_id}")
    return list(filter(NUMBER.fullmatch, names))


def read_bases(archive: Archive, span: str, problems: list[str]) -> list[BaseHeader]:
    """Return a span's bases, oldest first; add the damaged ones to ``problems``."""
    bases, damaged = [], []
    for base_id in base_ids(archive, span):
        try:
            bases.append(archive.header(f"{span}/bases/{base_id}", BaseHeader))
        except DamagedObjectError as exc:
            if base_id not in base_ids(archive, span):  # It has just expired.
                return read_bases(archive, span, problems)
            damaged.append(str(exc))
    problems += damaged
    return bases


def is_complete(archive: Archive, span: str, base: BaseHeader) -> bool:
    """Return whether all parts of a base exist."""
    return len(part_names(archive, span, base.id)) == base.parts


def has_expired(archive: Archive, span: str, base: BaseHeader) -> bool:
    """Return whether the retention has deleted a base since it was listed.

    If so, a missing part or segment is no sign of damage.
    """
    # A base from ``_parent_as_base`` has no header to look for. A restore from it needs
    # the span's first segments, which can expire as soon as the span has a real base.
    if base.is_stand_in:
        return bool(read_bases(archive, span, []))
    return archive.bucket.get(f"{span}/bases/{base.id}") is None


def read_head(archive: Archive, span: str, problems: list[str]) -> int:
    """Return the number in a span's head, or -1 if there is none."""
    try:
        return archive.header(f"{span}/head", Head).number
    except MissingObjectError:
        pass
    except DamagedObjectError as exc:
        problems.append(str(exc))
    return -1


def write_mark(archive: Archive, span: str, number: int) -> None:
    """Record a segment's number in a bucket that forbids overwriting the head.

    Each number gets an object of its own, a *mark*, and readers take the highest. The
    object ``marked`` only tells them that the span has marks to list.
    """
    archive.write(f"{span}/marked", Head(number))
    archive.write(f"{span}/marks/{numbered(number)}", Head(number))


def read_marks(archive: Archive, span: str) -> list[int]:
    """Return the numbers of a span's marks, in order."""
    # Most spans have none. ``marked`` shows that with a GET, which is cheaper than a
    # listing.
    if archive.bucket.get(f"{span}/marked") is None:
        return []
    names = archive.bucket.objects(f"{span}/marks")
    return [int(name) for name in names if NUMBER.fullmatch(name)]


def is_overtaken(archive: Archive, span: str, number: int) -> bool:
    """Return whether the head shows that another leader has written segment ``number``.

    A successful upload does not prove that the caller is still the leader. Say that it
    pauses after segment 7. A new leader uploads 8 and 9, merges them into one object,
    and deletes them. The caller's own 8 then succeeds, because the name is free again.
    But the caller has put at most 7 in the head, so a head of 8 or more gives that away.
    """
    return read_head(archive, span, []) >= number


def has_vanished(archive: Archive, tail: Tail) -> bool:
    """Return whether a directory has lost a whole span, as when a mount changes.

    The leader polls this, so a remote bucket is not asked: each call would cost money.
    """
    bucket, span = archive.bucket, tail.span
    if bucket.is_remote or bucket.stat(span, [single(tail.number).path]):
        return False
    # The tail alone may have been merged or lost, so look for any other segment.
    return not bucket.objects(f"{span}/log")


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
    """Return a timeline's spans, oldest first, except those that have expired."""
    spans = []
    for name in span_names(archive, timeline):
        problems: list[str] = []
        number, header, is_intact = _find_last(archive, name, problems)
        bases = read_bases(archive, name, problems) or _parent_as_base(archive, name)
        if number >= 0 or bases or problems:
            spans.append(Span(name, bases, number, header, is_intact, problems))
    return spans


def _parent_as_base(archive: Archive, span: str) -> list[BaseHeader]:
    """Return a made-up base for a span that has none yet, or [] if there can be none.

    Store B is restored from A's backup, at revision 50. It archives its writes 51 to
    60, and loses its disk before its first base is complete. Those writes can still be
    restored: restore A's revision 50 again, and replay B's segments on that. A's
    revision 50 is B's *parent*, and the header returned here *stands in* for it. The
    parent of a store that began empty is the empty store.
    """
    timeline = span.partition("/")[0]
    if span != span_name(timeline, 1):  # A later span begins after a gap.
        return []
    try:
        # Segment 0 has no entries. It records the position at which the span begins.
        start = archive.header(f"{span}/{single(0).path}", SegmentHeader)
    except DamagedObjectError:
        return []
    parent = start.origin.parent
    # If B took the writes 51 to 55 before it began to archive, neither the parent nor
    # the segments have those. So B must have recorded that its segments begin with its
    # first write: at 51 (``is_start``), or later if its restore raised the revision.
    begins_with_parent = parent is not None and (parent.is_start or parent.jumped_to)
    if not begins_with_parent:
        return []
    stand_in = BaseHeader(
        id="",
        position=start.end,
        time_us=start.time_us,
        first_segment=1,
        logged_bytes=0,
        size_bytes=0,
        parts=0,
        hashes=StateHashes(start.end.revision, kv=0, system=0),
    )
    return [stand_in]


def _find_last(archive: Archive, span: str, problems: list[str]) -> _End:
    """Return the end of a span."""
    earlier: list[str] = []
    # A merge or an expiry can delete an object under us, so repeat until two attempts
    # find the same problems.
    while True:
        found: list[str] = []
        end = _look_for_last(archive, span, found)
        if not found or found == earlier:
            problems += found
            return end
        earlier = found


def _look_for_last(archive: Archive, span: str, problems: list[str]) -> _End:
    """Make one attempt for ``_find_last``."""
    last = _last_number(archive, span, problems)
    if last < 0:
        return _End(last, None, is_intact=False)
    if header := _read_header(archive, span, single(last), problems):
        return _End(last, header, is_intact=True)
    # The last segment is damaged or lost. Fall back on the others, newest first.
    files = {file for file in list_segment_files(archive, span) if file.last <= last}
    for file in sorted(files - {single(last)}, key=lambda each: each.last)[::-1]:
        if header := _read_header(archive, span, file, problems):
            return _End(last, header, is_intact=False)
    return _End(last, None, is_intact=False)


def _last_number(archive: Archive, span: str, problems: list[str]) -> int:
    """Return the number of the last segment that was written, even if lost, or -1."""
    head = max([read_head(archive, span, problems), *read_marks(archive, span)])
    after_head = list_segment_files(archive, span, head + 1)
    last = max([head, *(file.last for file in after_head)])
    # A proxy's error page can pass for an empty listing, which would hide the segments
    # after the head. It cannot pass for a GET's "not found", so confirm the end by GET.
    for _ in range(SEGMENTS_PER_HEAD):
        if archive.bucket.get(f"{span}/{single(last + 1).path}") is None:
            break
        last += 1
    return last


def _read_header(
    archive: Archive, span: str, file: SegmentFile, problems: list[str]
) -> SegmentHeader | None:
    try:
        return archive.header(f"{span}/{file.path}", SegmentHeader)
    except DamagedObjectError as exc:
        problems.append(str(exc))
        return None
