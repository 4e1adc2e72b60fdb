"""The watchers that are catching up from history, in the order of their revisions."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import OrderedDict
from collections.abc import Iterable
from itertools import islice

from revstore_member.state.watch.watcher import Watcher


class CatchUpQueue:
    """Watchers, grouped by the next revision they need."""

    def __init__(self) -> None:
        self._by_revision: OrderedDict[int, dict[Watcher, None]] = OrderedDict()
        """In the order in which the groups began to wait."""
        self._revisions: list[int] = []
        """The keys of ``_by_revision``, ascending."""

    def __bool__(self) -> bool:
        return bool(self._revisions)

    def __len__(self) -> int:
        return sum(map(len, self._by_revision.values()))

    def add(self, watcher: Watcher) -> None:
        revision = watcher.next_revision
        group = self._by_revision.get(revision)
        if group is None:
            group = self._by_revision[revision] = {}
            insort(self._revisions, revision)
        group[watcher] = None

    def remove(self, watcher: Watcher) -> None:
        revision = watcher.next_revision
        group = self._by_revision[revision]
        del group[watcher]
        if not group:
            del self._by_revision[revision]
            del self._revisions[bisect_left(self._revisions, revision)]

    def oldest(self, at_least: int = 0) -> int:
        """Return the lowest revision from ``at_least`` on. There must be one."""
        return self._revisions[bisect_left(self._revisions, at_least)]

    def newest(self) -> int:
        """Return the highest revision. The queue must not be empty."""
        return self._revisions[-1]

    def longest_waiting(self) -> int:
        """Return the revision of the group that has waited longest. There must be one."""
        return next(iter(self._by_revision))

    def pick(self, first: int, end: int, count_max: int) -> list[Watcher]:
        """Return the watchers waiting in [first, end), lowest revision first."""
        return list(islice(self._between(first, end), count_max))

    def _between(self, first: int, end: int) -> Iterable[Watcher]:
        revisions = self._revisions
        for index in range(bisect_left(revisions, first), bisect_left(revisions, end)):
            yield from self._by_revision[revisions[index]]
