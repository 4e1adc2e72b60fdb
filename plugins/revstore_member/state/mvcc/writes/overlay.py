"""Changes that have been applied but not yet flushed to the backend.

Invariants:

1. ``records`` has a row for every key that changed since the layer below was frozen;
   None means deleted. Keys are never removed from it.
2. ``events`` and ``preds`` are parallel lists in revision order. All events are newer
   than the layer below.
3. ``fresh`` holds the keys in ``records`` that have no live row in the layers below.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from itertools import islice
from operator import attrgetter

from msgspec.structs import replace

from revstore.common.steps import Steps, clear
from revstore.types import Event
from revstore_member.state.mvcc.checks.key_sums import KeySums
from revstore_member.state.mvcc.rows.parked import ParkedView
from revstore_member.state.mvcc.rows.records import RANGES
from revstore_member.state.mvcc.writes.displaced import DisplacedRows

_SEARCH_COST = 16
"""Finding a new key's place takes as long as sorting this many keys that are in order."""
_MOVES_PER_COST = 512
"""Inserting it takes as long as sorting one more for each this many keys in the list."""
_EVENT_BYTES = 200
"""Estimated memory per change, excluding its rows."""
_DELETION_BYTES = 60
"""Estimated size of a deletion's rows in the backend, excluding their keys."""
_get_revision = attrgetter("revision")


class Overlay:
    """A layer of changes: filled by the loop, then frozen and flushed."""

    __slots__ = (
        "_counted",
        "_counted_end",
        "_history",
        "_history_end",
        "_sorted",
        "_sorted_counted",
        "_sorted_system",
        "_unparked_end",
        "compacted",
        "dirty",
        "displaced",
        "events",
        "expanded",
        "fetched",
        "fresh",
        "indexed",
        "key_sums",
        "leases",
        "moved",
        "omitted",
        "preds",
        "records",
        "size",
        "system",
        "tombstones_added",
        "without_prev",
        "without_prev_size",
    )

    def __init__(self) -> None:
        self.records: dict[bytes, bytes | None] = {}
        self.fresh: set[bytes] = set()
        self.fetched: dict[bytes, bytes | None] = {}
        """Rows from the read view, for keys in no overlay; see ``Layers.prefetch``."""
        self.leases: set[int] = set()
        """Leases that are known to exist; see ``WriteTxn.has_lease``."""
        self.events: list[Event] = []
        self.preds: list[bytes] = []
        """Main revision of the row that each event replaced, as a varint."""
        self.system: dict[str, dict[bytes, bytes | None]] = {}
        self.indexed: list[int] = []
        """Sorted positions of the puts to index in VERSIONS."""
        self.without_prev: list[int] = []
        """Positions of the deletion events that omit the replaced row."""
        self.without_prev_size = 0
        """Their part of ``size``."""
        self.omitted = 0
        """Size of the rows that they omit."""
        self.displaced = DisplacedRows()
        """Current only after ``Flushes.displaced_bytes``."""
        self.expanded = 0
        """Number of events that range tombstones have added."""
        self.compacted: dict[str, list[bytes]] = {}
        """Row keys to delete for compaction, by keyspace."""
        self.key_sums: list[KeySums] = []
        """Sums that the flush of this layer fills in."""
        self.size = 0
        """Estimated size of the new rows, which a flush adds to the backend."""
        self.moved = 0
        """Size of the replaced rows, which a flush moves to REPLACED."""
        self.tombstones_added = 0
        """Number of range tombstones, including those that were expanded."""
        self.dirty = False
        """True if there is anything to flush, including a new applied index."""
        self._sorted: list[bytes] = []
        self._sorted_system: dict[str, list[bytes]] = {}
        self._history: dict[bytes, list[Event] | Event] = {}
        """Changes by key. A lone event is not wrapped in a list, because allocating
        100,000 lists causes a 50 ms GC pause."""
        self._history_end = 0
        self._counted: dict[bytes, bytes | None] = {}
        """The keys that the events before ``_counted_end`` created or deleted."""
        self._counted_end = 0
        self._sorted_counted: list[bytes] = []
        self._unparked_end = 0
        """The number of ``records`` that ``count_unparked`` has seen."""

    def write_bytes(self) -> int:
        """Estimate the memory of all changes but those of large deletions."""
        events = len(self.events) - len(self.without_prev)
        return self.size - self.without_prev_size + self.moved + events * _EVENT_BYTES

    def deletion_overhead_bytes(self) -> int:
        """Estimate what large deletions add to the backend beyond their ``size``."""
        return self.without_prev_size + len(self.without_prev) * _DELETION_BYTES

    def count_unparked(self, view: ParkedView) -> None:
        """Add to ``moved`` the parked rows that new puts displace. Raises: StorageError."""
        # Keys are never removed from ``records``, so the new ones come last.
        for key in islice(
            reversed(self.records), len(self.records) - self._unparked_end
        ):
            if key in self.fresh and (mark := view.mark(key)) is not None:
                self.moved += mark.row_bytes
        self._unparked_end = len(self.records)

    def free(self) -> Steps[None]:
        """Release the memory after ``Flushes.end``."""
        yield from clear(self._history, self.records, *self.system.values())
        yield from clear(self._sorted, self.preds, self.events)
        yield from clear(*self._sorted_system.values())
        yield from clear(self._counted, self._sorted_counted)

    def keys_in(self, lo: bytes, hi: bytes | None) -> list[bytes]:
        """Return the changed keys with lo <= key < hi, sorted."""
        return _between(_update_sorted(self._sorted, self.records), lo, hi)

    def cut(self, lo: bytes, hi: bytes | None, keys_max: int) -> bytes | None:
        """Return ``hi``, lowered if necessary to cover at most ``keys_max`` keys."""
        return _cut(_update_sorted(self._sorted, self.records), lo, hi, keys_max)

    def changes(
        self, lo: bytes, hi: bytes | None, revision: int | None
    ) -> dict[bytes, bytes | None]:
        """Return the rows that have changed in [lo, hi) up to a revision, by key."""
        if revision is None:
            return {key: self.records[key] for key in self.keys_in(lo, hi)}
        events = filter(None, [self.at(key, revision) for key in self.keys_in(lo, hi)])
        return {event.key: None if event.deleted else event.kv for event in events}

    def for_merge(self, revision: int | None) -> tuple[list[bytes], object]:
        """Return the sorted keys, and their rows or, for a revision, their histories."""
        keys = _update_sorted(self._sorted, self.records)
        return keys, self.records if revision is None else self._update_history()

    def system_keys(
        self, keyspace: str, lo: bytes, hi: bytes | None
    ) -> Iterator[bytes]:
        """Iterate over a system keyspace's changed keys in [lo, hi), in order."""
        rows = self.system.get(keyspace, {})
        keys = _update_sorted(self._sorted_system.setdefault(keyspace, []), rows)
        last = len(keys) if hi is None else bisect_left(keys, hi)
        return map(keys.__getitem__, range(bisect_left(keys, lo), last))

    def cut_count(self, lo: bytes, hi: bytes | None, keys_max: int) -> bytes | None:
        """Like ``cut``, for the keys that ``count_delta`` visits."""
        return _cut(self._update_counted(), lo, hi, keys_max)

    def changes_counts(self) -> bool:
        """Return False if this layer has neither created nor deleted a key."""
        return bool(self._update_counted())

    def count_delta(self, lo: bytes, hi: bytes | None, revision: int | None) -> int:
        """Return the number of live keys that this layer adds to the range.

        Kernel: ``ranges_kernel.count_delta`` (tests/system/kernels/compare_ranges.py).
        """
        keys = _between(self._update_counted(), lo, hi)
        changes = self.records if revision is None else self._update_history()
        delta = 0
        if RANGES.code is not None:
            delta = RANGES.code.count_delta(keys, changes, self.fresh, revision)
        elif revision is None:
            for key in keys:
                delta += (changes[key] is not None) - (key not in self.fresh)
        else:
            for event in filter(None, [self.at(key, revision) for key in keys]):
                delta += (not event.deleted) - (event.key not in self.fresh)
        return delta

    def _update_counted(self) -> list[bytes]:
        """Return sorted keys that include all that were created or deleted."""
        start = self._counted_end
        self._counted_end = len(self.events)
        if start < len(self.events):
            for event in self.events[start:]:
                if event.prev is None or event.deleted:
                    self._counted[event.key] = None
        return _update_sorted(self._sorted_counted, self._counted)

    def history(self, key: bytes) -> list[Event]:
        """Return a key's changes in this layer, oldest first."""
        is_current = self._history_end == len(self.events)
        changes = (self._history if is_current else self._update_history()).get(key, [])
        return changes if isinstance(changes, list) else [changes]

    def _update_history(self) -> dict[bytes, list[Event] | Event]:
        """Return the index of events by key, which is built lazily."""
        events = self.events
        index = self._history
        for position in range(self._history_end, len(events)):
            event = events[position]
            earlier = index.setdefault(event.key, event)
            if isinstance(earlier, list):
                earlier.append(event)
            elif earlier is not event:
                index[event.key] = [earlier, event]
        self._history_end = len(events)
        return index

    def _unindex(self, event: Event) -> None:
        changes = self._history[event.key]
        if isinstance(changes, list):
            changes.remove(event)
        else:
            del self._history[event.key]

    def at(self, key: bytes, revision: int) -> Event | None:
        """Return a key's latest change at or before a revision."""
        changes = self.history(key)
        count = bisect_right(changes, revision, key=_get_revision)
        return changes[count - 1] if count else None

    def find_position(self, revision: int) -> int:
        """Return the position of the first event at or after a revision."""
        return bisect_left(self.events, revision, key=_get_revision)

    def maybe_index(self, event: Event) -> bool:
        """Add an event to its key's history, ahead of ``insert_deletions``.

        Returns False if the key already has a change at that revision.
        """
        changes = self.history(event.key)
        index = bisect_left(changes, event.revision, key=_get_revision)
        if index < len(changes) and changes[index].revision == event.revision:
            return False
        changes.insert(index, event)
        self._history[event.key] = changes if len(changes) > 1 else event
        return True

    def insert_deletions(
        self, position: int, deletions: list[Event], preds: list[bytes]
    ) -> None:
        """Insert one revision's deletions, which must have passed ``maybe_index``."""
        if not deletions:
            return
        events = self.events
        count = len(deletions)
        for later in range(position, self.find_position(deletions[0].revision + 1)):
            events[later] = replace(events[later], sub=events[later].sub + count)
        events[position:position] = deletions
        self.preds[position:position] = preds
        self.expanded += count
        self._history_end += count
        self._counted_end = min(self._counted_end, position)
        for positions in (self.indexed, self.without_prev):
            first = bisect_left(positions, position)
            positions[first:] = [later + count for later in positions[first:]]
        first = bisect_left(self.without_prev, position)
        self.without_prev[first:first] = range(position, position + count)

    def pop_change(self, key: bytes, revision: int) -> tuple[Event, bytes]:
        """Remove and return a key's event and ``preds`` entry at the newest revision.

        The event must exist.
        """
        events = self.events
        index = len(events) - 1
        while events[index].key != key:
            index -= 1
        event = events[index]
        assert event.revision == revision
        if index < self._history_end:
            self._unindex(event)
            self._history_end -= 1
        for positions in (self.indexed, self.without_prev):
            positions[:] = [
                other - (other > index) for other in positions if other != index
            ]
        self._counted_end = min(self._counted_end, index)
        del events[index]
        return event, self.preds.pop(index)

    def truncate(self, position: int) -> None:
        """Remove all events from ``position`` onward, to roll back a transaction."""
        for event in self.events[position : self._history_end]:
            self._unindex(event)
        self._history_end = min(self._history_end, position)
        self._counted_end = min(self._counted_end, position)
        del self.events[position:]
        del self.preds[position:]
        for positions in (self.indexed, self.without_prev):
            while positions and positions[-1] >= position:
                positions.pop()


def _between(keys: list[bytes], lo: bytes, hi: bytes | None) -> list[bytes]:
    first = bisect_left(keys, lo)
    return keys[first : len(keys) if hi is None else bisect_left(keys, hi, first)]


def _cut(keys: list[bytes], lo: bytes, hi: bytes | None, keys_max: int) -> bytes | None:
    end = bisect_left(keys, lo) + keys_max
    if end >= len(keys) or (hi is not None and keys[end] >= hi):
        return hi
    return keys[end]


def _update_sorted(keys: list[bytes], rows: dict[bytes, bytes | None]) -> list[bytes]:
    """Add the keys that ``rows`` has gained to their sorted list, and return it."""
    if len(rows) <= len(keys):
        return keys
    # Keys are never removed from ``rows``, so the new ones come last.
    new = sorted(islice(reversed(rows), len(rows) - len(keys)))
    # New keys are often adjacent, for example after a range deletion.
    first = bisect_left(keys, new[0])
    last = bisect_left(keys, new[-1])
    insert_cost = _SEARCH_COST + len(keys) // _MOVES_PER_COST
    if len(new) * insert_cost < last - first:
        for key in new:
            insort(keys, key)
    else:
        keys[first:last] = sorted(keys[first:last] + new)
    return keys
