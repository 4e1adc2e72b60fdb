"""The history of every key, built from events on which all members must agree."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import groupby

from revstore.proto import kv_pb2
from revstore.types import Event
from revstore_sim.world import World


@dataclass(frozen=True, slots=True)
class Change:
    revision: int
    key: bytes
    row: bytes
    deleted: bool
    time: float = field(default=0.0, compare=False)
    """Time at which the first member applied the change."""

    def value(self) -> bytes | None:
        """Return the key's new value, or None if it was deleted."""
        return None if self.deleted else kv_pb2.KeyValue.FromString(self.row).value

    def __repr__(self) -> str:
        kind = "delete" if self.deleted else "put"
        value = (self.value() or b"").decode()
        return f"{kind} {self.key.decode()}={value} at {self.revision}"


class Journal:
    """All changes, by revision and by key."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.changes: dict[int, list[Change]] = {}
        self.by_key: dict[bytes, list[Change]] = {}
        self.current_revision = 1
        """The highest revision that any member has reached."""

    def record(self, member: str, events: Sequence[Event]) -> None:
        """Record the events of one or more whole revisions applied by a member."""
        now = self._world.loop.now
        self._world.counters["checked: events"] += len(events)
        for revision, group in groupby(events, lambda event: event.revision):
            changes = [Change(revision, e.key, e.kv, e.deleted, now) for e in group]
            if revision not in self.changes:
                self.changes[revision] = changes
                self.current_revision = max(self.current_revision, revision)
                for change in changes:
                    self.by_key.setdefault(change.key, []).append(change)
            elif self.changes[revision] != changes:
                message = f"{member} has different changes at revision {revision}"
                self._world.fail("replicated history", message)

    def latest_change(self, key: bytes, revision: int) -> Change | None:
        """Return the last change to a key up to a revision."""
        changes = self.by_key.get(key, [])
        count = bisect_right(changes, revision, key=lambda change: change.revision)
        return changes[count - 1] if count else None

    def between(self, lo: int, hi: int, key: bytes, end: bytes) -> list[Change]:
        """Return changes to keys in [key, end) with lo <= revision <= hi, in order."""
        return [
            change
            for revision in range(lo, hi + 1)
            for change in self.changes.get(revision, ())
            if key <= change.key < end
        ]
