"""Warns the operator when a new leader cannot simply continue its archive.

A *timeline* is one store's history in the archive, a ``Tail`` is its last uploaded
segment, and a *gap* is a period that cannot be restored. In each method, ``new`` is the
segment with which this member has just begun.

``takeover.py`` reports a gap within a timeline that the leader continues. If the leader
starts a new timeline, ``new_timeline.py`` decides which of the cases apply.
"""

from __future__ import annotations

from revstore.interfaces.plugin_tools import get_logger
from revstore_archive.catalog import Tail

LOG = get_logger(__name__)


class TakeoverWarnings:
    """Logs each case, and counts those that should raise an alert."""

    def __init__(self, url: str) -> None:
        self._url = url
        self.gaps = 0
        """For ``revstore_archive_gaps_total``: gaps, and other cases for an alert."""

    def gap(self, old: Tail, new: Tail) -> None:
        """Report that the entries between two segments were never uploaded."""
        self.gaps += 1
        LOG.warn(
            "the archive has a gap; starting a new base backup",
            last_revision=old.header.end.revision,
            next_revision=new.header.end.revision,
        )

    def unknown_past(self, old: Tail, new: Tail) -> None:
        """Report a timeline that is too old to compare with the member's log."""
        LOG.warn(
            "cannot prove that the archive's timeline is this store's past; started "
            "a new one",
            old=old.timeline,
            new=new.timeline,
        )
        self.gap(old, new)

    def diverged(self, old: Tail, new: Tail, own_revision_max: int) -> None:
        """Report a timeline with writes that this store lacks.

        Either an operator forced this store to go on without them, or a copy of it has
        added them. The timeline's revisions above ``own_revision_max`` are certainly not
        this store's. Earlier ones may differ too.
        """
        first = own_revision_max + 1
        last = old.header.end.revision
        missing = f"at least revisions {first} to {last}"
        # The range is empty if the writes made no revision, as with leases, or if this
        # store has used the same revisions for other writes.
        if first > last:
            missing = f"they end at revision {last}"
        self.gaps += 1
        LOG.warn(
            f"the archive has acknowledged changes that this store lacks: {missing}. To "
            f"get them back, stop the store and run 'revstore restore' with --timeline "
            f"{old.timeline}. If this store is meant to be a copy, give it its own URL",
            url=self._url,
            old=old.timeline,
            new=new.timeline,
        )

    def missing_timeline(self, span: str) -> None:
        """Report that the folder ``TIMELINE/SPAN``, which the member knew, is gone."""
        LOG.warn(
            "this store's timeline is not in the archive; if that is unexpected, "
            "check the URL, and that its file system is mounted",
            url=self._url,
            timeline=span.partition("/")[0],
        )

    def restored_too_early(self, description: str) -> None:
        """Report that this store was restored from one that then kept writing."""
        self.gaps += 1
        LOG.warn(description)

    def other_deployment(self, old: Tail, new: Tail, token: str) -> None:
        """Report that ``old`` was written under another ``--initial-cluster-token``."""
        LOG.warn(
            "this store's past is in another deployment's timeline, which it never "
            "changes or prunes; if that deployment is gone for good, delete the "
            "timeline's folder once you no longer need those moments",
            deployment=token,
            old=old.timeline,
            new=new.timeline,
        )

    def other_store(self, other: Tail, new: Tail, *, is_counted: bool) -> None:
        """Report an unrelated timeline.

        Pass ``is_counted`` after a call of ``unknown_past`` for the same new timeline,
        so that one event does not add to ``gaps`` twice.
        """
        if not is_counted:
            self.gaps += 1
        LOG.warn(
            "the archive also has another store's timeline, so a restore needs "
            "--timeline; give each store its own URL",
            own=new.timeline,
            other=other.timeline,
            other_revision=other.header.end.revision,
        )
