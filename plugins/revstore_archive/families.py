"""Decides which timelines are one store's history, without I/O.

A timeline records its *family* when it starts. That is not the last word, because its
writer may not have seen the store's earlier timeline, as before a late mount.
"""

from __future__ import annotations

from revstore_archive.catalog import Span, Tail
from revstore_archive.objects import SegmentHeader


def families(spans: list[Span]) -> dict[str, str]:
    """Return a value for each timeline, which is equal for those of one history."""
    return _families({span.timeline: span.last for span in spans if span.last})


def families_of_tails(tails: list[Tail]) -> dict[str, str]:
    """Like ``families``, for the end of each timeline."""
    return _families(dict(sorted((tail.timeline, tail.header) for tail in tails)))


def _families(ends: dict[str, SegmentHeader]) -> dict[str, str]:
    """``ends`` has each timeline's last header, oldest first."""
    merged: dict[str, str] = {}
    """The value for each recorded family."""
    found: dict[str, str] = {}
    for timeline, end in ends.items():
        family = merged.setdefault(end.origin.family, end.origin.family)
        unseen = [name for name in found if _has_missed(end, ends[name])]
        if end.origin.succeeds:
            family = merged.get(end.origin.succeeds, end.origin.succeeds)
        elif unseen and _continues(end, ends[unseen[-1]]):
            family = found[unseen[-1]]
        elif unseen:
            found[timeline] = timeline
            continue
        found[timeline] = merged[end.origin.family] = family
    return found


def _has_missed(later: SegmentHeader, earlier: SegmentHeader) -> bool:
    """Return whether a store began a timeline without seeing an earlier one of its own."""
    origin = later.origin
    is_same_store = bool(later.store_ids & earlier.store_ids)
    return is_same_store and bool(origin.revision) and origin.seen is None


def _continues(later: SegmentHeader, earlier: SegmentHeader) -> bool:
    """Return False for a store that has started from an old disk."""
    origin = later.origin
    return (origin.first_revision or origin.revision) >= earlier.end.revision
