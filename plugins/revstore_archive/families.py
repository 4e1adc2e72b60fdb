"""Decides which timelines form one history. There is no I/O here.

A *timeline* is what one store has archived. A restored store starts a new timeline,
which continues the old one's history. Such timelines form a *family*. A restore takes
the newest timeline of a family, but has to ask if the archive has several families.

A timeline records a family ID when it starts. That ID needs correcting in these cases:

============================================  ======================================
the timeline's store                          its family
============================================  ======================================
was forced to go on in another's place        that of the store that it replaces
did not see its own earlier timeline, and
  began at or after that one's last revision  that of the earlier timeline
  began before it, so its disk was stale      one of its own
============================================  ======================================

A store misses its earlier timeline if, say, the archive's volume is mounted too late.
A ``Span`` is a part of a timeline, and a ``Tail`` is a timeline's last segment.
"""

from __future__ import annotations

from revstore_archive.catalog import Span, Tail
from revstore_archive.headers import Origin, SegmentHeader


def families(spans: list[Span]) -> dict[str, str]:
    """Return each timeline's family, as a string that is only good for comparing."""
    return _families({span.timeline: span.last for span in spans if span.last})


def families_of_tails(tails: list[Tail]) -> dict[str, str]:
    """Like ``families``, for the end of each timeline."""
    return _families(dict(sorted((tail.timeline, tail.header) for tail in tails)))


def later_writes(origin: Origin, parent_end: SegmentHeader) -> str:
    """Return a warning if a store kept writing after it had been restored, or "".

    ``origin`` is the restored store's, and ``parent_end`` the old store's last header.
    """
    if (parent := origin.parent) is None or not parent.was_newest:
        return ""
    last_index = parent_end.last_request[0] if parent_end.last_request else 0
    if last_index <= parent.index and parent_end.end.revision <= parent.revision:
        return ""
    timeline = parent.span.partition("/")[0]
    return (
        f"timeline {timeline} has changes up to revision {parent_end.end.revision} that "
        f"this store lacks, because it was restored from revision {parent.revision} "
        f"before they were archived; --timeline {timeline} restores them"
    )


def _families(ends: dict[str, SegmentHeader]) -> dict[str, str]:
    """Apply the module's table to each timeline's last header, oldest first."""
    corrected: dict[str, str] = {}  # By recorded family ID, for the later timelines.
    family_of: dict[str, str] = {}
    for timeline, end in ends.items():
        origin = end.origin
        family = corrected.setdefault(origin.family, origin.family)
        missed = [name for name in family_of if _has_missed(end, ends[name])]
        if origin.succeeds:
            family = corrected.get(origin.succeeds, origin.succeeds)
        elif missed and _continues(end, ends[missed[-1]]):
            family = family_of[missed[-1]]
        elif missed:
            family_of[timeline] = timeline  # Equal to no other family.
            continue
        family_of[timeline] = corrected[origin.family] = family
    return family_of


def _has_missed(later: SegmentHeader, earlier: SegmentHeader) -> bool:
    """Return whether a store began a timeline without seeing its own earlier one."""
    origin = later.origin
    is_same_store = bool(later.store_ids & earlier.store_ids)
    # Headers without an origin have revision 0, and say nothing of what was seen.
    return is_same_store and bool(origin.revision) and origin.seen is None


def _continues(later: SegmentHeader, earlier: SegmentHeader) -> bool:
    """Return whether a timeline began with all of an earlier one's revisions."""
    origin = later.origin
    return (origin.first_revision or origin.revision) >= earlier.end.revision
