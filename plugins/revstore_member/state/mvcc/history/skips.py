"""The revisions that restores have skipped.

A client may have seen them before the restore, so they read as compacted. Unlike a
compaction, a skip leaves the revisions below it readable.
"""

from __future__ import annotations

from revstore.interfaces.recoveries import Recoveries


class Skips(tuple[range, ...]):
    """Disjoint ranges of revisions, in ascending order."""

    __slots__ = ()

    @classmethod
    def of(cls, recoveries: Recoveries) -> Skips:
        return cls(each.skipped for each in recoveries.restores if each.skipped)

    def end_of(self, revision: int) -> int:
        """Return the first revision after the skip that has ``revision``, or 0 if none has."""
        for skip in self:
            if revision in skip:
                return skip.stop
        return 0

    def count_back(self, revision: int, count: int) -> int:
        """Return the revision that lies ``count`` existing ones before another."""
        target = revision - count
        for skip in reversed(self):
            if target < skip.stop <= revision:
                target -= len(skip)
        return target
