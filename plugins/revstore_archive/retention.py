"""Deletes the objects that no kept moment needs. Every function raises StorageError.

Invariants:

1. Only the member's own timeline is touched.
2. The newest complete base that is old enough stays, with everything after it. It must
   be old enough by the wall clock and by the stopwatch, which no clock step moves.
3. A base's header goes before the objects that it needs, so an interrupted deletion
   leaves nothing that looks restorable but is not.
"""

from __future__ import annotations

from math import inf

from revstore_archive.catalog import Span, is_complete, read_timeline, segment_numbers
from revstore_archive.objects import Archive, BaseHeader, numbered


def expire(
    archive: Archive, timeline: str, cutoff_us: int, elapsed_cutoff_us: float = inf
) -> None:
    """Delete what only the moments before both cutoffs need."""
    spans = read_timeline(archive, timeline)
    for count, span in reversed(list(enumerate(spans))):
        for base in reversed(span.bases):
            is_old = base.time_us <= cutoff_us and base.elapsed_us <= elapsed_cutoff_us
            if is_old and is_complete(archive, span.name, base):
                for older in spans[:count]:
                    if all(m.time_us <= cutoff_us for m in older.moments()):
                        _delete_span(archive, older.name)
                _delete_before(archive, span, base)
                return


def delete_unfinished(archive: Archive, span: str, before: str | None = None) -> None:
    """Delete the parts of bases that have no header, and whose ID is below ``before``."""
    bucket = archive.bucket
    started = bucket.folders(f"{span}/parts")
    finished = bucket.objects(f"{span}/bases") if started else []
    for base_id in started:
        if base_id not in finished and (before is None or base_id < before):
            _delete_folder(archive, f"{span}/parts/{base_id}")


def _delete_before(archive: Archive, span: Span, kept: BaseHeader) -> None:
    bucket, name = archive.bucket, span.name
    older = [each for each in bucket.objects(f"{name}/bases") if each < kept.id]
    if not older and bucket.folders(f"{name}/parts")[:1] == [kept.id]:
        return  # Parts go last, so nothing is left to do; the log is long to list.
    bucket.delete(f"{name}/bases", older)
    # The segment before the base stays, because a writer resumes from the last one.
    first = min(base.first_segment for base in span.bases if base.id >= kept.id) - 1
    numbers = [number for number in segment_numbers(archive, name) if number < first]
    bucket.delete(f"{name}/log", list(map(numbered, numbers)))
    delete_unfinished(archive, name, kept.id)


def _delete_span(archive: Archive, span: str) -> None:
    _delete_folder(archive, f"{span}/bases")
    delete_unfinished(archive, span)
    archive.bucket.delete(span, ["head"])
    _delete_folder(archive, f"{span}/log")


def _delete_folder(archive: Archive, folder: str) -> None:
    archive.bucket.delete(folder, archive.bucket.objects(folder))
