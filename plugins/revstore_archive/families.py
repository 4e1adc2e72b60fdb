"""Decides which backups in an archive a restore may treat as one store's.

Each store archives to a folder of its own, a *timeline*. Store A is lost, and B is
restored from A's timeline, and starts a second one. To the user, A and B are the same
store, so the next restore takes the newer timeline without asking. Such timelines form a
*family*. If an unrelated store has archived to the same URL, there are two families, and
the user has to choose.

Each timeline records a random ID, ``Origin.family``, and B has copied A's. Equal IDs
normally mean one family; ``_families`` has the exceptions. There is no I/O here.
"""

from __future__ import annotations

from revstore_archive.catalog import Span, Tail
from revstore_archive.headers import Origin, SegmentHeader


def families(spans: list[Span]) -> dict[str, str]:
    """Return each timeline's family, as a string that is only good for comparing.

    ``spans`` are the sections of all timelines, oldest first.
    """
    return _families({span.timeline: span.last for span in spans if span.last})


def families_of_tails(tails: list[Tail]) -> dict[str, str]:
    """Like ``families``, given only the last upload of each timeline."""
    return _families(dict(sorted((tail.timeline, tail.header) for tail in tails)))


def later_writes(origin: Origin, parent_end: SegmentHeader) -> str:
    """Return a warning if a family's newer timeline lacks writes of the older one.

    B is restored from A's newest state, revision 100, but A still runs, and archives up
    to 110. ``origin`` is B's, and ``parent_end`` is the header of A's last upload.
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
    """Return each timeline's family. ``ends`` has their last headers, oldest first.

    In the comments, A is an earlier timeline that ends at revision 100, and B is the
    one that is being placed.
    """
    family_of: dict[str, str] = {}
    # B may have recorded the ID "b", and yet join A's family below. A store that is
    # restored from B copies "b", and must join A's family too.
    family_of_id: dict[str, str] = {}
    for timeline, end in ends.items():
        origin = end.origin
        missed = [name for name in family_of if _has_missed(end, ends[name])]
        if origin.succeeds:
            # An operator has started a member that had only revision 80 with
            # --force-new-cluster. B has a new ID, and keeps A's in ``succeeds``. The
            # operator has chosen B's data already, so a restore need not ask again.
            family = family_of_id.get(origin.succeeds, origin.succeeds)
        elif not missed:
            # The usual case: the recorded ID decides.
            family = family_of_id.get(origin.family, origin.family)
        elif _continues(end, ends[missed[-1]]):
            # A's store started B only because it could not see A. B begins at revision
            # 100 or later, so it carries A on, whatever ID it has.
            family = family_of[missed[-1]]
        else:
            # The same, but the store's disk was outdated, and B begins at revision 80.
            # Taking B would lose 81 to 100, so give it a family that no other has.
            family_of[timeline] = timeline
            continue
        family_of[timeline] = family
        family_of_id[origin.family] = family
    return family_of


def _has_missed(later: SegmentHeader, earlier: SegmentHeader) -> bool:
    """Return whether a store began a timeline without seeing its own earlier one.

    That happens if it restarts before the archive's volume is mounted, and so finds an
    empty directory.
    """
    # These are the random IDs of the members' logs, which a restart keeps.
    is_same_store = bool(later.store_ids & earlier.store_ids)
    # ``seen`` is where the archive ended when the timeline began. An old header has no
    # origin, so its ``seen`` is None even if the archive had data.
    has_origin = later.origin.revision != 0
    archive_looked_empty = has_origin and later.origin.seen is None
    return is_same_store and archive_looked_empty


def _continues(later: SegmentHeader, earlier: SegmentHeader) -> bool:
    """Return whether a timeline began with all of an earlier one's revisions."""
    # Older headers lack ``first_revision``.
    began_at = later.origin.first_revision or later.origin.revision
    return began_at >= earlier.end.revision
