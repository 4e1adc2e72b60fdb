"""Deletes the objects that no kept moment needs. Every function raises StorageError.

Invariants:

1. Only the member's own timeline is touched, and only names that revstore writes.
2. The newest complete base that is old enough stays, with everything after it. It must
   be old enough by the wall clock and by the stopwatch, which no clock step moves.
3. A base's header goes before the objects that it needs. So an interrupted deletion
   leaves nothing that looks restorable but is not, and a reader can tell it from damage.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from revstore.interfaces.plugin_tools import native
from revstore_archive import catalog
from revstore_archive.catalog import Span
from revstore_archive.clocks import Stopwatch
from revstore_archive.objects import Archive, BaseHeader, numbered
from revstore_archive.options import Options
from revstore_archive.segment_files import list_segment_files
from revstore_archive.times import now_us

CHECKS_PER_RETRY = 10


class Retention:
    """Makes requests only after a takeover, a new base, or the expiry of a base."""

    def __init__(self, options: Options, stopwatch: Stopwatch) -> None:
        self._options = options
        self._stopwatch = stopwatch
        self._applied_to: BaseHeader | None = None
        self._young: list[BaseHeader] = []
        self._retry_at = -inf

    def apply(self, span: str, newest: BaseHeader) -> None:
        """Delete what has expired, once ``newest`` is proved."""
        options, stopwatch = self._options, self._stopwatch
        kept_us = int(options.retention_s * 1e6)
        elapsed_us = stopwatch.elapsed_us() - stopwatch.margin_us
        cutoffs = now_us() - kept_us, elapsed_us - kept_us
        has_expired = any(_is_old(base, *cutoffs) for base in self._young)
        if not kept_us or (newest is self._applied_to and not has_expired):
            return
        if native.monotonic() < self._retry_at:
            return
        self._retry_at = (
            native.monotonic() + CHECKS_PER_RETRY * options.check_interval_s
        )
        self._young = expire(options.archive, span.partition("/")[0], *cutoffs)
        self._applied_to, self._retry_at = newest, -inf


def expire(
    archive: Archive, timeline: str, cutoff_us: int, elapsed_cutoff_us: float = inf
) -> list[BaseHeader]:
    """Delete what only the moments before both cutoffs need; return the later bases."""
    spans, young = catalog.read_timeline(archive, timeline), list[BaseHeader]()
    for count, span in reversed(list(enumerate(spans))):
        for base in reversed(span.bases if span.has_base else []):
            if not _is_old(base, cutoff_us, elapsed_cutoff_us):
                young.append(base)
            elif catalog.is_complete(archive, span.name, base):
                for older in spans[:count]:
                    if all(m.time_us <= cutoff_us for m in older.moments()):
                        _delete_span(archive, older.name)
                _delete_before(archive, span, base)
                return young
    return young


def _is_old(base: BaseHeader, cutoff_us: int, elapsed_cutoff_us: float) -> bool:
    return base.time_us <= cutoff_us and base.elapsed_us <= elapsed_cutoff_us


def delete_unfinished(
    archive: Archive,
    span: str,
    uploading: Callable[[], str] = str,
    before: str | None = None,
) -> None:
    """Delete the parts of bases that have no header, and whose ID is below ``before``."""
    # In this order, an upload that finishes meanwhile is spared too.
    started = catalog.started_bases(archive, span)
    spared = [uploading(), *catalog.base_ids(archive, span)]
    for base_id in started:
        if base_id in spared or (before is not None and base_id >= before):
            continue
        if (
            archive.bucket.get(f"{span}/bases/{base_id}") is None
        ):  # A listing is no proof.
            parts = catalog.part_names(archive, span, base_id)
            archive.bucket.delete(f"{span}/parts/{base_id}", parts)


def _delete_before(archive: Archive, span: Span, kept: BaseHeader) -> None:
    name = span.name
    older = [each for each in catalog.base_ids(archive, name) if each < kept.id]
    if not older and catalog.started_bases(archive, name)[:1] == [kept.id]:
        return  # Parts go last, so nothing is left to do; the log is long to list.
    archive.bucket.delete(f"{name}/bases", older)
    # The segment before the base stays, because a writer resumes from the last one.
    first = min(base.first_segment for base in span.bases if base.id >= kept.id) - 1
    _delete_segments(archive, name, first)
    delete_unfinished(archive, name, before=kept.id)


def _delete_span(archive: Archive, span: str) -> None:
    archive.bucket.delete(f"{span}/bases", catalog.base_ids(archive, span))
    delete_unfinished(archive, span)
    archive.bucket.delete(span, ["head"])
    _delete_segments(archive, span, inf)
    archive.bucket.delete(span, ["marked"])


def _delete_segments(archive: Archive, span: str, before: float) -> None:
    marks = [numbered(n) for n in catalog.read_marks(archive, span) if n < before]
    archive.bucket.delete(f"{span}/marks", marks)
    paths = sorted(p.path for p in list_segment_files(archive, span) if p.last < before)
    for folder in ("merged", "log"):
        names = [path.partition("/")[2] for path in paths if path.startswith(folder)]
        archive.bucket.delete(f"{span}/{folder}", names)
