"""A part of the history that several watchers share."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence

from revstore.common.steps import Steps
from revstore.errors import InvariantViolation
from revstore_member.state.watch.encode import Batch
from revstore_member.state.watch.watcher import DELETES, PUTS, Spec


class Chunk:
    """Some keys' events with a revision in [first, next_revision), indexed by key."""

    __slots__ = ("_by_key", "_keys", "batch", "first", "next_revision")

    def __init__(self, first: int, next_revision: int, batch: Batch) -> None:
        if next_revision <= first:
            raise InvariantViolation(
                f"history read at {first} ended at {next_revision}"
            )
        self.first = first
        self.next_revision = next_revision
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
