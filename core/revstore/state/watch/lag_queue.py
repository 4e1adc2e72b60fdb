"""Scheduling for watchers that are catching up from history.

Each step reads one chunk and serves a bounded number of the watchers within it. Start
revisions are served round-robin, so a watcher that is far behind cannot starve others.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Sequence
from itertools import islice
from typing import NamedTuple

from revstore.common.steps import Steps
from revstore.errors import InvariantViolation
from revstore.state.watch.encode import Batch
from revstore.state.watch.watcher import DELETES, PUTS, Spec, Watcher


class CatchUpQueue:
    """A round-robin queue of watchers, grouped by the next revision they need."""

    def __init__(self) -> None:
        self._by_revision: OrderedDict[int, dict[Watcher, None]] = OrderedDict()

    def __bool__(self) -> bool:
        return bool(self._by_revision)

    def __len__(self) -> int:
        return sum(map(len, self._by_revision.values()))

    def add(self, watcher: Watcher) -> None:
        self._by_revision.setdefault(watcher.next_revision, {})[watcher] = None

    def remove(self, watcher: Watcher) -> None:
        group = self._by_revision[watcher.next_revision]
        del group[watcher]
        if not group:
            del self._by_revision[watcher.next_revision]

    def first(self) -> int:
        """Return the revision to serve next. The queue must not be empty."""
        return next(iter(self._by_revision))

    def pick(self, first: int, last: int, count_max: int) -> list[Watcher]:
        """Pick the watchers waiting in [first, last], lowest revision first.

        They remain queued, but revision ``first`` moves to the back.
        """
        by_revision = self._by_revision
        if first not in by_revision:
            return []
        by_revision.move_to_end(first)
        chosen = list(islice(by_revision[first], count_max))
        if last > first and len(chosen) < count_max:
            for revision in sorted(r for r in by_revision if first < r <= last):
                chosen += islice(by_revision[revision], count_max - len(chosen))
        return chosen


class Demand(NamedTuple):
    """The part of the history that some watchers need."""

    span: tuple[bytes, bytes | None]
    """The smallest key range that contains all of theirs."""
    previous: bool

    @classmethod
    def of(cls, watchers: Sequence[Watcher]) -> Demand:
        specs = {watcher.spec for watcher in watchers}
        lo = min(spec.key for spec in specs)
        hi = None
        if all(spec.end is not None for spec in specs):
            hi = max(spec.end or spec.key + b"\0" for spec in specs)
        return cls((lo, hi), any(spec.previous for spec in specs))


class Chunk:
    """A demand's events with a revision in [first, next_revision), indexed by key."""

    __slots__ = ("_by_key", "_keys", "batch", "demand", "first", "next_revision")

    def __init__(
        self, first: int, next_revision: int, demand: Demand, batch: Batch
    ) -> None:
        if next_revision <= first:
            raise InvariantViolation(
                f"history read at {first} ended at {next_revision}"
            )
        self.first = first
        self.next_revision = next_revision
        self.demand = demand
        self.batch = batch
        self._by_key: dict[bytes, list[int]] = {}
        self._keys: list[bytes] = []

    def index(self, step_events: int) -> Steps[None]:
        """Build the index. Must finish before ``positions`` is called."""
        for position, event in enumerate(self.batch.events):
            self._by_key.setdefault(event.key, []).append(position)
            if position and not position % step_events:
                yield
        self._keys = sorted(self._by_key)

    def positions(self, spec: Spec, next_revision: int) -> Sequence[int]:
        """Return the positions of a watcher's events, ascending."""
        key = spec.key
        end = spec.end
        matches: Sequence[int]
        if end == b"":
            matches = self._by_key.get(key, ())
        else:
            low = bisect_left(self._keys, key)
            high = len(self._keys) if end is None else bisect_left(self._keys, end)
            if high - low == len(self._keys):
                matches = range(len(self.batch.events))
            else:
                keys = self._keys[low:high]
                matches = sorted(i for k in keys for i in self._by_key[k])
        if spec.kinds != PUTS | DELETES:
            events = self.batch.events
            kinds = spec.kinds
            matches = [
                i for i in matches if kinds & (DELETES if events[i].deleted else PUTS)
            ]
        if next_revision > self.first:
            return self.batch.since(matches, next_revision)
        return matches
