"""A process's knowledge of a queue, which spares its workers from reading all of it.

Hints only choose the jobs to try. The store decides every claim.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from math import inf
from weakref import WeakKeyDictionary

from revstore_library.store.recipes.attempts import ATTEMPTS, JobKeys, QueueKeys
from revstore_library.store.values import EventType, WatchEvent

QUEUES_MAX = 1024
SPREAD_MAX = 128
SPREAD_S = 1.0
"""After this long without a lost race, a worker takes jobs strictly in order again."""
SPREAD_GROWTH = 1.5
SPREAD_DECAY = 0.85
"""Together these settle at about two lost races for five jobs."""


@dataclass(frozen=True)
class Bookmark:
    """The place at which a search starts, behind many claimed jobs.

    Each job before ``start`` is in ``freed``, or was seen claimed at ``revision`` or
    later. The events after ``revision`` therefore reveal all others that are free.
    Threads replace a bookmark as a whole, so each one keeps this invariant.
    """

    revision: int
    start: bytes
    """An item's key."""
    claims: int
    """The approximate number of claims."""
    created_at: float
    updated_at: float
    freed: tuple[bytes, ...] = ()
    """Items' keys, in order."""

    def after(self, changes: Changes, revision: int, now: float) -> Bookmark:
        """Return the bookmark at a later revision, given all changes up to it."""
        freed = self.freed
        earlier = {key for key in changes.freed if key < self.start}
        if earlier:
            freed = tuple(sorted({*freed, *earlier} - changes.blocked))
        claims = self.claims + changes.new_claims
        return replace(
            self, revision=revision, claims=claims, updated_at=now, freed=freed
        )


class Changes:
    """The net effect of a queue's events; the sets hold items' keys."""

    def __init__(self, queue: QueueKeys, events: Iterable[WatchEvent]) -> None:
        items, claims = queue.items, queue.claims
        is_free: dict[bytes, bool] = {}
        deleted: set[bytes] = set()
        self.new_claims = 0
        for event in events:
            is_put = event.type is EventType.PUT
            if event.key.startswith(items):
                is_free[event.key] = is_put
                (deleted.discard if is_put else deleted.add)(event.key)
            elif event.key.startswith(claims) and not event.key.endswith(ATTEMPTS):
                is_free[JobKeys(event.key).item] = not is_put
                self.new_claims += (event.kv.version == 1) if is_put else -1
        self.freed = {key for key, free in is_free.items() if free} - deleted
        self.blocked = is_free.keys() - self.freed


@dataclass
class QueueHints:
    """Shared by all objects for one queue on one connection."""

    bookmark: Bookmark | None = None
    crowded_until: float = -inf
    """Until this time, idle workers wait in line."""
    _spread: float = 1.0
    _lost_race_at: float = -inf

    def spread(self, now: float) -> int:
        """Return the number of free jobs among which a worker should pick at random.

        If n workers all went for the first, each job would cost n / 2 failed claims.
        """
        return int(self._spread) if now - self._lost_race_at < SPREAD_S else 1

    def note_lost_race(self, now: float) -> None:
        previous = self._spread if now - self._lost_race_at < SPREAD_S else 1.0
        self._spread = min(previous * SPREAD_GROWTH, SPREAD_MAX)
        self._lost_race_at = now

    def note_claim(self) -> None:
        self._spread = max(self._spread * SPREAD_DECAY, 1.0)

    def advance(self, bookmark: Bookmark) -> None:
        """Keep the bookmark, unless another thread has left a later one."""
        current = self.bookmark
        if current is None or bookmark.revision >= current.revision:
            self.bookmark = bookmark

    def note_stale(self) -> None:
        """Make the next search catch up first."""
        if (bookmark := self.bookmark) is not None:
            self.bookmark = replace(bookmark, updated_at=-inf)


_hints: WeakKeyDictionary[object, dict[bytes, QueueHints]] = WeakKeyDictionary()


def hints_for(connection: object, queue: QueueKeys) -> QueueHints:
    by_name = _hints.setdefault(connection, {})
    if len(by_name) >= QUEUES_MAX:
        by_name.clear()
    return by_name.setdefault(queue.prefix, QueueHints())
