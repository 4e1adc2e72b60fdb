"""Derives the count at an older revision from the creations and deletions since.

The alternative is to read each row at that revision. Neither cost is known in advance,
so a count advances both by a step at a time, until either is complete.
"""

from __future__ import annotations

from bisect import bisect_left

from revstore.interfaces.backend import Pair, Snapshot
from revstore_member.state.mvcc.rows.changes import decode_change
from revstore_member.state.mvcc.rows.records import RANGES
from revstore_member.state.mvcc.tables import CHANGES, revision_prefix
from revstore_member.state.mvcc.writes.pace import Pace

STEP_CHANGES = 2048
CHANGES_PER_ROW = 8
"""This many changes take about as much room on the disk as one row."""
KEYS_MAX = 4096
"""A ``PastCounts`` gives up once it has more keys than this."""
REVISIONS_MAX = 16
"""Number of revisions for which to keep a ``PastCounts``."""


class PastCounts:
    """The keys created and deleted after a revision. It outlasts read views, because
    history after a readable revision never changes."""

    def __init__(self, revision: int) -> None:
        self._position = revision_prefix(revision + 1, False)
        """The row of CHANGES at which reading continues."""
        self._created: list[bytes] = []
        self._deleted: list[bytes] = []

    def maybe_catch_up(self, snapshot: Snapshot, base: int, pace: Pace) -> bool:
        """Read one step of changes; return whether all up to ``base`` are known.

        Raises: StorageError.
        """
        lo, hi = self._position, revision_prefix(base + 1, False)
        if lo != hi and len(self._created) + len(self._deleted) <= KEYS_MAX:
            limit = min(STEP_CHANGES, CHANGES_PER_ROW * pace.rows)
            pairs: list[Pair] = []
            for chunk in snapshot.scan(CHANGES, lo, hi, limit=limit):
                pairs += chunk
            created, deleted = _created_and_deleted(pairs)
            self._created = sorted(self._created + created)
            self._deleted = sorted(self._deleted + deleted)
            self._position = hi if len(pairs) < limit else pairs[-1][0] + b"\0"
        return self._position == hi

    def delta(self, lo: bytes, hi: bytes | None) -> int:
        """Return how many more keys the range had at the revision."""
        created, deleted = self._created, self._deleted
        below = bisect_left(deleted, lo) - bisect_left(created, lo)
        if hi is None:
            return len(deleted) - len(created) - below
        return bisect_left(deleted, hi) - bisect_left(created, hi) - below


def _created_and_deleted(pairs: list[Pair]) -> tuple[list[bytes], list[bytes]]:
    """Return the keys that rows of CHANGES have created, and those deleted.

    Kernel: ``ranges_kernel.created_and_deleted``
    (tests/system/kernels/compare_ranges.py).
    """
    if RANGES.code is not None:
        keys = RANGES.code.created_and_deleted(pairs)
        if not isinstance(keys, str):
            return keys
        RANGES.decline(keys)
    changes = [decode_change(*pair) for pair in pairs]
    return (
        [
            change.key
            for change in changes
            if not change.deleted and not change.replaced
        ],
        [change.key for change in changes if change.deleted and change.replaced],
    )
