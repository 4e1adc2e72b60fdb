"""Keeps count of the keys and bytes under some prefixes.

Invariants:

1. ``totals`` is exact as of ``revision``. It follows the applied events, so it also
   covers expiries and the writes of members that enforce nothing.
2. Nothing is stored, so members never differ, and no restore can outdate a count. A
   prefix is counted in the background after a start or a snapshot, and when it is added.
3. A count reads each page at the ``revision`` of that moment, and events correct the part
   that it has passed. It therefore holds no compaction back, however long it takes.
4. History does not count.
5. The meter never lags for long, because writes to all prefixes would wait for it. It
   does not follow a huge deletion key by key, but counts the affected prefixes again.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from operator import attrgetter

import msgspec

from revstore.common.steps import Steps, advance
from revstore.interfaces.policy import PrefixSize
from revstore.types import Event
from revstore_member.replica.policies.prefix_set import PrefixSet, end_of
from revstore_member.replica.scheduler import MakeChore
from revstore_member.state.mvcc.reads.view import View
from revstore_member.state.mvcc.rows.records import decode_version, pair_bytes
from revstore_member.state.mvcc.store import Store

STEP_EVENTS = 1024
LOOKUPS_MAX = 20_000
"""The deleted rows that are read for one batch of events."""
LAG_MAX_S = 0.5
"""How long the meter waits for the events of a range deletion."""
FIRST_KEY = b"\0"
"""The empty key is a placeholder that no client can write."""


class _Count(msgspec.Struct):
    """A prefix that is counted up to a key."""

    position: bytes
    size: PrefixSize = PrefixSize()


class PrefixMeter:
    """Runs on the member's loop. Pass it all events, as the watchers get them."""

    def __init__(self, store: Store, make_chore: MakeChore) -> None:
        self._store = store
        self._chore = make_chore(self._step)
        self._prefixes = PrefixSet()
        self.totals: dict[bytes, PrefixSize] = {}
        """The prefixes whose count is complete."""
        self._counts: dict[bytes, _Count] = {}
        """The others, in the order of their turns."""
        self._backlog: deque[Steps[None]] = deque()
        """Batches of events. One range deletion can have millions."""
        self._backlog_pin = ExitStack()
        self.reset()

    def reset(self) -> None:
        """Count everything again, because the store's contents were replaced."""
        self._backlog.clear()
        self._backlog_pin.close()
        self.revision = self._store.history_revision
        self.view = self._store.view(self.revision)
        """The store as of ``revision``."""
        self._taken_revision = self.revision
        """The last one whose events are in the totals or in the backlog."""
        self._lagging_since: float | None = None
        self.totals = {}
        self._counts = {}
        self._start_counts()

    def track(self, prefixes: Iterable[bytes]) -> None:
        """Replace the prefixes. Those that stay are not counted again."""
        self._prefixes = PrefixSet(prefixes)
        wanted = self._prefixes.prefixes
        self.totals = {p: size for p, size in self.totals.items() if p in wanted}
        self._counts = {p: count for p, count in self._counts.items() if p in wanted}
        self._start_counts()

    def follow(self, events: Sequence[Event]) -> None:
        """Take the events up to the store's ``history_revision``. Raises: StorageError."""
        if self._taken_revision > self._store.history_revision:
            self._overtake_deletions()
            return
        if events and events[0].revision <= self._taken_revision:
            taken = bisect_right(
                events, self._taken_revision, key=attrgetter("revision")
            )
            events = events[taken:]
        if events:
            self._take(events, self._store.history_revision, set())

    def tick(self, now: float) -> None:
        """Raises: StorageError."""
        if not self._store.expanding:
            self._lagging_since = None
        elif self._lagging_since is None:
            self._lagging_since = now
        elif now - self._lagging_since >= LAG_MAX_S:
            self._overtake_deletions()

    def _overtake_deletions(self) -> None:
        """Take the events that the watchers get only after a range deletion's own."""
        store, taken = self._store, self._taken_revision
        # The events up to ``history_revision`` are on their way to ``follow``.
        if not store.history_revision <= taken < store.revision:
            return
        stale = {
            prefix
            for tombstone in store.layers.tombstones
            if taken < tombstone.revision <= store.revision
            for prefix in self._prefixes.prefixes
            if tombstone.overlaps(prefix, end_of(prefix))
        }
        # No flush begins while there is a range tombstone.
        overlay = store.layers.active
        first = overlay.find_position(taken + 1)
        end = overlay.find_position(store.revision + 1)
        self._take(overlay.events[first:end], store.revision, stale)

    def _take(self, events: Sequence[Event], revision: int, stale: set[bytes]) -> None:
        """``stale`` has the prefixes whose changes may not all be among the events."""
        self._taken_revision = revision
        wanted = events if self._prefixes.prefixes else ()
        steps = self._add_events(wanted, revision, self._store.view(revision), stale)
        if not self._backlog:
            if not advance(steps):
                return
            self._backlog_pin.enter_context(self._store.pin(self.revision))
        self._backlog.append(steps)
        self._chore.start()

    def _start_counts(self) -> None:
        for prefix in sorted(self._prefixes.prefixes.difference(self.totals)):
            self._counts.setdefault(prefix, _Count(max(prefix, FIRST_KEY)))
        if self._counts:
            self._chore.start()

    def _step(self) -> bool:
        if self._backlog:
            if not advance(self._backlog[0]):
                self._backlog.popleft()
            if not self._backlog:
                self._backlog_pin.close()
        elif self._counts:
            self._count_page()
        return bool(self._backlog or self._counts)

    def _count_page(self) -> None:
        """The prefixes take turns, so that a small one does not wait for a large one."""
        prefix = next(iter(self._counts))
        count = self._counts.pop(prefix)
        rows, resume = self.view.page(count.position, end_of(prefix))
        size = _plus(count.size, len(rows), pair_bytes(rows))
        if resume is None:
            self.totals[prefix] = size
        else:
            self._counts[prefix] = _Count(resume, size)

    def _add_events(
        self, events: Sequence[Event], revision: int, view: View, stale: set[bytes]
    ) -> Steps[None]:
        """Move on to a revision. The sizes change only in the last step."""
        changes: dict[bytes, PrefixSize] = {}
        # An etcd member can log two changes of a key in one revision.
        sizes: dict[bytes, int] = {}

        sizes_revision = 0
        lookups = 0
        prefixes_of = self._prefixes.of
        for number, event in enumerate(events, 1):
            if not number % STEP_EVENTS:
                yield
            key = event.key
            prefixes = prefixes_of(key)
            if not prefixes or not key:
                continue
            if event.deleted and event.prev is None:
                lookups += 1
                if lookups > LOOKUPS_MAX:
                    stale.update(prefixes)
                    continue
            if event.revision != sizes_revision:
                sizes, sizes_revision = {}, event.revision
            old = sizes[key] if key in sizes else self._size_before(event)
            new = 0 if event.deleted else pair_bytes([event.kv])
            sizes[key] = new
            for prefix in prefixes:
                count = self._counts.get(prefix)
                if prefix in self.totals or (count and key < count.position):
                    change = changes.get(prefix, PrefixSize())
                    changes[prefix] = _plus(change, bool(new) - bool(old), new - old)
        for prefix, change in changes.items():
            self._add(prefix, change)
        for prefix in stale:
            self.totals.pop(prefix, None)
            self._counts.pop(prefix, None)
        if stale:
            self._start_counts()
        self.revision = revision
        self.view = view

    def _size_before(self, event: Event) -> int:
        row = event.prev
        # An event may lack the row that it has replaced, to save memory.
        if row is None and (event.deleted or decode_version(event.kv) > 1):
            row = self.view.at_revision(event.revision - 1).get(event.key)
        return pair_bytes([row]) if row else 0

    def _add(self, prefix: bytes, change: PrefixSize) -> None:
        if prefix in self.totals:
            self.totals[prefix] = _plus(self.totals[prefix], change.keys, change.bytes)
        # A prefix that was removed and added again since the first step has no part yet.
        elif (count := self._counts.get(prefix)) and count.position > max(
            prefix, FIRST_KEY
        ):
            count.size = _plus(count.size, change.keys, change.bytes)


def _plus(size: PrefixSize, keys: int, size_bytes: int) -> PrefixSize:
    return PrefixSize(size.keys + keys, size.bytes + size_bytes)
