"""Schedules the watchers that read history.

Invariants:

1. Each step reads one chunk of history, for a bounded number of watchers.
2. Positions in history take turns, so a watcher that is far behind does not delay
   others. Watchers whose next revision is in the same chunk are served with it.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Sequence
from itertools import islice

from revstore.common.steps import Steps
from revstore.errors import InvariantViolation
from revstore.state.watch.encode import Batch
from revstore.state.watch.watcher import DELETES, PUTS, Spec, Watcher


class Waiting:
    """Watchers by the next revision that they need, in the order of their turns."""

    def __init__(self) -> None:
        self._by_revision: OrderedDict[int, dict[Watcher, None]] = OrderedDict()

    def __bool__(self) -> bool:
        return bool(self._by_revision)

    def __len__(self) -> int:
        return sum(map(len, self._by_revision.values()))

    def add(self, watcher: Watcher) -> None:
        """Add a watcher at the end of the queue."""
        self._by_revision.setdefault(watcher.next_revision, {})[watcher] = None

    def remove(self, watcher: Watcher) -> None:
        """Remove a watcher. Raises: KeyError: it is not in the queue."""
        group = self._by_revision[watcher.next_revision]
        del group[watcher]
        if not group:
            del self._by_revision[watcher.next_revision]

    def first(self) -> int:
        """Return the revision to serve next. Raises: StopIteration: there is none."""
        return next(iter(self._by_revision))

    def turn(self, first: int, last: int, count_max: int) -> list[Watcher]:
        """Return watchers whose next revision is in [first, last], those at ``first``
        first.

        They stay in the queue, with ``first`` at its end.
        """
        by_revision = self._by_revision
        if first not in by_revision:
            return []
        by_revision.move_to_end(first)
        chosen = list(islice(by_revision[first], count_max))
        if last > first and len(chosen) < count_max:
            for revision in sorted(
                candidate for candidate in by_revision if first < candidate <= last
            ):
                chosen += islice(by_revision[revision], count_max - len(chosen))
        return chosen


class Chunk:
    """Some revisions of history, with their events by key.

    Contains all events with a revision in [first, next_revision).
    """

    __slots__ = ("_by_key", "_keys", "batch", "first", "next_revision")

    def __init__(self, first: int, next_revision: int, batch: Batch) -> None:
        if next_revision <= first:
            raise InvariantViolation(
                f"history stands still: asked for revision {first},"
                f" got up to {next_revision}"
            )
        self.first = first
        self.next_revision = next_revision
        self.batch = batch
        self._by_key: dict[bytes, list[int]] = {}
        self._keys: list[bytes] = []

    def index(self, step_events: int) -> Steps[None]:
        """Index the events by key, which ``positions`` requires."""
        for position, event in enumerate(self.batch.events):
            self._by_key.setdefault(event.key, []).append(position)
            if position and not position % step_events:
                yield
        self._keys = sorted(self._by_key)

    def positions(self, spec: Spec, next_revision: int) -> Sequence[int]:
        """Return the positions of a watcher's events, ascending."""
        key, end = spec.key, spec.end
        matches: Sequence[int]
        if end == b"":
            matches = self._by_key.get(key, ())
        else:
            low = bisect_left(self._keys, key)
            high = len(self._keys) if end is None else bisect_left(self._keys, end)
            if high - low == len(self._keys):
                matches = range(len(self.batch.events))
            else:
                matches = sorted(
                    position
                    for event_key in self._keys[low:high]
                    for position in self._by_key[event_key]
                )
        if spec.kinds != PUTS | DELETES:
            deletes = spec.kinds == DELETES
            events = self.batch.events
            matches = (
                [at for at in matches if events[at].deleted == deletes]
                if spec.kinds
                else ()
            )
        if next_revision > self.first:
            start = bisect_left(self.batch.revisions, next_revision)
            matches = matches[bisect_left(matches, start) :]
        return matches
