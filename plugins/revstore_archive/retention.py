"""Deletes what ``--archive-retention`` no longer needs.

A restore replays *segments* of log entries on a *base backup*. To restore every moment
since the *cutoff*, the start of the retention period, it needs the last base before the
cutoff, and everything after that base. The rest can go. A *timeline* is one store's
history, and a *span* is a section of it without gaps. Every function can raise
StorageError.

Invariants:

1. Only the member's own timeline is touched, and only names that revstore writes.
2. Data is deleted only if it precedes a base that has all its parts, and is older than
   the cutoff. A wall clock that jumps ahead would make every base seem old. So the base
   must also be old by the ``Stopwatch``, which adds up the leaders' monotonic clocks.
3. A base's header is deleted before the parts and segments that the base needs. So an
   interrupted deletion leaves no base that is listed but cannot be restored. A reader
   that cannot find a part knows that the base has expired if the header is gone too.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from revstore.interfaces.plugin_tools import native
from revstore_archive import catalog
from revstore_archive.catalog import Span
from revstore_archive.headers import BaseHeader
from revstore_archive.objects import Archive, numbered
from revstore_archive.options import Options
from revstore_archive.segment_files import list_segment_files
from revstore_archive.stopwatch import Stopwatch
from revstore_archive.times import now_us

CHECKS_PER_RETRY = 10
"""After a failure, such as a lack of permission, wait for this many check intervals."""


class Retention:
    """Calls ``expire`` when it may have work, because listings cost money.

    That is when there is a new base, or when a known one has passed the cutoff.
    """

    def __init__(self, options: Options, stopwatch: Stopwatch) -> None:
        self._options = options
        self._stopwatch = stopwatch
        self._applied_to: BaseHeader | None = None
        """The newest base at the last run of ``expire``."""
        self._young: list[BaseHeader] = []
        """The bases that were after the cutoff then."""
        self._retry_at = -inf

    def apply(self, span: str, newest: BaseHeader) -> None:
        """Delete what has expired.

        The caller must just have checked the base ``newest`` and the segments after it.
        Otherwise, the older bases might be the only ones that can be restored.
        """
        options, stopwatch = self._options, self._stopwatch
        kept_us = int(options.retention_s * 1e6)
        if not kept_us:
            return  # Everything is kept.
        # The cutoff by each of the two clocks (invariant 2). No monotonic clock spans a
        # restart, so the stopwatch takes the downtime from the wall clock. That can add
        # up to ``margin_us`` too much, so keep the data for that much longer.
        elapsed_cutoff_us = stopwatch.elapsed_us() - stopwatch.margin_us - kept_us
        cutoff_us = now_us() - kept_us
        has_new_base = newest is not self._applied_to
        has_aged_base = any(
            _is_old(base, cutoff_us, elapsed_cutoff_us) for base in self._young
        )
        if not (has_new_base or has_aged_base):
            return
        if native.monotonic() < self._retry_at:
            return
        # Set first, so that it stays if ``expire`` raises.
        self._retry_at = (
            native.monotonic() + CHECKS_PER_RETRY * options.check_interval_s
        )
        timeline = span.partition("/")[0]
        self._young = expire(options.archive, timeline, cutoff_us, elapsed_cutoff_us)
        self._applied_to, self._retry_at = newest, -inf


def expire(
    archive: Archive, timeline: str, cutoff_us: int, elapsed_cutoff_us: float = inf
) -> list[BaseHeader]:
    """Delete what only the moments before the cutoff need; return the later bases.

    ``cutoff_us`` is a Unix time, and ``elapsed_cutoff_us`` a reading of the stopwatch.
    """
    spans = catalog.read_timeline(archive, timeline)
    young: list[BaseHeader] = []
    # Search from the newest base backwards, for the first complete one that is old.
    for position, span in reversed(list(enumerate(spans))):
        if not span.has_base:
            continue
        for base in reversed(span.bases):
            if not _is_old(base, cutoff_us, elapsed_cutoff_us):
                young.append(base)
            elif catalog.is_complete(archive, span.name, base):
                for older in spans[:position]:
                    # If the clock has gone back, an older span can have later times.
                    if all(moment.time_us <= cutoff_us for moment in older.moments()):
                        _delete_span(archive, older.name)
                _delete_before(archive, span, base)
                return young
    return young


def _is_old(base: BaseHeader, cutoff_us: int, elapsed_cutoff_us: float) -> bool:
    return base.time_us <= cutoff_us and base.elapsed_us <= elapsed_cutoff_us


def delete_unfinished(
    archive: Archive,
    span: str,
    uploading: Callable[[], str] = lambda: "",
    before: str | None = None,
) -> None:
    """Delete the parts of bases that have no header.

    An upload writes the header last, so these bases were abandoned, or have expired.
    But a running upload has no header yet either. So this spares the base whose ID
    ``uploading`` returns, and all IDs from ``before`` on.
    """
    # The order matters. If we listed the headers before asking ``uploading``, an upload
    # could finish in between, and be in neither. One that starts after the first line
    # is not in ``started``.
    started = catalog.started_bases(archive, span)
    spared = [uploading(), *catalog.base_ids(archive, span)]
    for base_id in started:
        if base_id in spared or (before is not None and base_id >= before):
            continue
        # The listing may have been incomplete, so ask for the header itself.
        if archive.bucket.get(f"{span}/bases/{base_id}") is None:
            parts = catalog.part_names(archive, span, base_id)
            archive.bucket.delete(f"{span}/parts/{base_id}", parts)


def _delete_before(archive: Archive, span: Span, kept: BaseHeader) -> None:
    """Delete a span's bases before ``kept``, and the segments that only they need."""
    name = span.name
    older = [each for each in catalog.base_ids(archive, name) if each < kept.id]
    # This function deletes headers, then segments, then parts. So if the older bases'
    # headers and parts are gone, their segments are too. Skip that long listing then.
    if not older and catalog.started_bases(archive, name)[:1] == [kept.id]:
        return
    archive.bucket.delete(f"{name}/bases", older)
    first_needed = min(base.first_segment for base in span.bases if base.id >= kept.id)
    # Keep the segment before those too. If nothing was written after the base, it is
    # the span's last, which the next leader needs in order to continue the span.
    _delete_segments(archive, name, before=first_needed - 1)
    delete_unfinished(archive, name, before=kept.id)


def _delete_span(archive: Archive, span: str) -> None:
    archive.bucket.delete(f"{span}/bases", catalog.base_ids(archive, span))
    delete_unfinished(archive, span)
    archive.bucket.delete(span, ["head"])
    _delete_segments(archive, span, before=inf)
    archive.bucket.delete(span, ["marked"])


def _delete_segments(archive: Archive, span: str, before: float) -> None:
    """Delete the segments below a number, and the marks that point to them.

    A span's *head* has the number of a recent segment. If a bucket forbids overwrites,
    each new number goes into a new object instead, a *mark*.
    """
    marks = [numbered(n) for n in catalog.read_marks(archive, span) if n < before]
    archive.bucket.delete(f"{span}/marks", marks)
    paths = sorted(p.path for p in list_segment_files(archive, span) if p.last < before)
    for folder in ("merged", "log"):
        names = [path.partition("/")[2] for path in paths if path.startswith(folder)]
        archive.bucket.delete(f"{span}/{folder}", names)
