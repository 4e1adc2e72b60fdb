"""Decides which backups in an archive are of the same store. There is no I/O here.

A *timeline* is what one store has archived. If store A is lost, and B is restored from
its timeline, B starts a new one. To the user, both are the same store: they form a
*family*. A restore takes the newest timeline of a family. With several families, the
user has to choose.

Each timeline records a family ID in its ``Origin``, and B copies A's. That ID decides,
except in two cases:

1. The archive is at revision 100, and an operator starts a member that has only 80 with
   ``--force-new-cluster``. Its new timeline gets a new ID, and keeps the old one in
   ``Origin.succeeds``. The operator has already chosen this data, so a restore need not
   ask again: the timeline joins the old family.
2. A store's timeline ends at revision 100. The store restarts before the archive's
   volume is mounted, so it *misses* that timeline, and begins another. If the new one
   begins at 100 or later, the two are one family. If it begins at 80, the store's disk
   was outdated, and the new timeline is a family of its own.

A ``Span`` is a section of a timeline, and a ``Tail`` is a timeline's last upload.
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
    """Return a warning if the old store kept writing after a restore of its archive.

    ``origin`` is the restored store's, and ``parent_end`` the old store's last header.
    """
    # A restore to an earlier moment leaves out the later writes on purpose.
    if (parent := origin.parent) is None or not parent.was_newest:
        return ""
    # The revision alone would miss a request such as a lease grant.
    request_index, _ = parent_end.last_request or (0, 0)
    if request_index <= parent.index and parent_end.end.revision <= parent.revision:
        return ""
    timeline = parent.span.partition("/")[0]
    return (
        f"timeline {timeline} has changes up to revision {parent_end.end.revision} that "
        f"this store lacks, because it was restored from revision {parent.revision} "
        f"before they were archived; --timeline {timeline} restores them"
    )


def _families(ends: dict[str, SegmentHeader]) -> dict[str, str]:
    """Return each timeline's family. ``ends`` has their last headers, oldest first."""
    # Say that B recorded the ID "b", but joins A's family by case 1 or 2. If C is then
    # restored from B, it copies "b", and must join A's family too.
    corrected: dict[str, str] = {}  # The family for each recorded ID.
    family_of: dict[str, str] = {}
    for timeline, end in ends.items():
        origin = end.origin
        family = corrected.setdefault(origin.family, origin.family)
        missed = [name for name in family_of if _has_missed(end, ends[name])]
        if origin.succeeds:  # Case 1: --force-new-cluster.
            family = corrected.get(origin.succeeds, origin.succeeds)
        elif missed and _continues(end, ends[missed[-1]]):  # Case 2: mounted late.
            family = family_of[missed[-1]]
        elif missed:  # Case 2, with a stale disk.
            family_of[timeline] = timeline  # Equal to no other family.
            continue
        family_of[timeline] = corrected[origin.family] = family
    return family_of


def _has_missed(later: SegmentHeader, earlier: SegmentHeader) -> bool:
    """Return whether a store began a timeline without seeing its own earlier one."""
    origin = later.origin
    # These are the random IDs of the members' logs, which a restart keeps.
    is_same_store = bool(later.store_ids & earlier.store_ids)
    # ``seen`` is None if the archive looked empty when the timeline began. It is also
    # None in a header that has no origin at all, which a revision of 0 shows.
    has_origin = origin.revision != 0
    return is_same_store and has_origin and origin.seen is None


def _continues(later: SegmentHeader, earlier: SegmentHeader) -> bool:
    """Return whether a timeline began with all of an earlier one's revisions."""
    origin = later.origin
    return (origin.first_revision or origin.revision) >= earlier.end.revision
