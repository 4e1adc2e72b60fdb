"""What a ``RecordLog`` keeps in memory. Nothing here locks, or does any I/O."""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Sequence
from itertools import groupby
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from revstore.errors import InvariantViolation
from revstore.interfaces._log_records import Head, Record
from revstore.interfaces.wal import OnDurable
from revstore.types import Entry, HardState, SnapshotMeta

RECORD_BYTES = 4 << 20
"""A record ends with the append that reaches this size."""
RECENT_BYTES = 128 << 10
"""The entries that stay in memory besides those of the last record (W-12)."""
ENTRY_OVERHEAD_BYTES = 100


class Change(msgspec.Struct, frozen=True):
    """A call that is not durable yet, and the head after it."""

    head: Head
    entries: Sequence[Entry] = ()
    on_durable: OnDurable | None = None


class Runs:
    """Maps indexes to numbers, and stores only where the number changes."""

    def __init__(self) -> None:
        self._starts = array("Q")
        self._values = array("Q")

    def set_from(self, index: int, value: int) -> None:
        """Give the value to this index and to all later ones."""
        kept = bisect_left(self._starts, index)
        del self._starts[kept:], self._values[kept:]
        if not self._values or self._values[-1] != value:
            self._starts.append(index)
            self._values.append(value)

    def get(self, index: int) -> int:
        return self._values[bisect_right(self._starts, index) - 1]

    def end(self, index: int, limit: int) -> int:
        """Return the next index that has another value, or ``limit`` if it is lower."""
        position = bisect_right(self._starts, index)
        return min([limit, *self._starts[position : position + 1]])

    def forget_before(self, index: int) -> None:
        dropped = max(bisect_right(self._starts, index) - 1, 0)
        del self._starts[:dropped], self._values[:dropped]


class LogContents:
    """The log as its callers see it, including the changes that are not durable yet."""

    def __init__(self, last: Record) -> None:
        self.head = last.head
        self.pending = deque[Change]()
        self.removals = 0
        """Rises when entries are replaced or dropped, which spoils a read in progress."""
        self._written = Record(last.number, last.head)
        self._terms = Runs()
        self._records = Runs()
        """The record that has each entry; outdated for the entries of ``pending``."""
        self._recent: list[Entry] = []
        """The last entries. They include all those of ``pending``."""
        self._recent_bytes = 0

    def recover(self, record: Record) -> None:
        """Learn of a record that was found on opening; call this in their order."""
        self._add_terms(record.entries)
        self._add_record(record)

    # Reading.

    def term(self, index: int) -> int | None:
        head = self.head
        if index == head.snapshot.index:
            return head.snapshot.term
        return self._terms.get(index) if head.first <= index <= head.last else None

    def locate(self, lo: int, hi: int) -> list[Entry] | tuple[int, int]:
        """Return a range's entries, or the record that has its start and their end."""
        start = self._recent_start()
        if lo >= start:
            return self._recent[lo - start : hi - start]
        return self._records.get(lo), self._records.end(lo, min(hi, start))

    # Changing.

    def append(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None,
    ) -> None:
        head = self.head
        entries = tuple(entries)  # The caller may reuse its list.
        if entries:
            self._check_no_gap(entries)
            if entries[0].index <= head.last:
                self._remove_recent(slice(self._position(entries[0].index), None))
                self.removals += 1
            self._recent += entries
            self._recent_bytes += _size(entries)
            self._add_terms(entries)
            head = replace(head, last=entries[-1].index)
        if hard_state is not None:
            head = replace(head, hard_state=hard_state)
        self._add(Change(head, entries, on_durable))

    def mark(self, meta: SnapshotMeta) -> None:
        """Add a snapshot marker, as ``Wal.save_snapshot`` describes."""
        head = self.head
        if meta.index < head.snapshot.index:
            return
        is_in_log = head.first <= meta.index <= head.last
        conflicts = is_in_log and self._terms.get(meta.index) != meta.term
        if conflicts or meta.index > head.last:
            head = replace(head, first=meta.index + 1, last=meta.index)
            self._remove_recent(slice(None))
            self.removals += 1
        self._add(Change(replace(head, snapshot=meta)))

    def purge(self, index: int) -> None:
        """Drop the entries up to ``index``; nothing may be pending."""
        head = self.head
        if index > head.snapshot.index:
            raise InvariantViolation(
                f"cannot purge to {index}, which is past the snapshot marker at "
                f"{head.snapshot.index}"
            )
        first = max(head.first, index + 1)
        has_entries = first <= head.last
        oldest = self._records.get(first) if has_entries else self._written.number
        self._remove_recent(slice(self._position(first)))
        self._terms.forget_before(first)
        self._records.forget_before(first)
        self.removals += 1
        self._add(Change(replace(head, first=first, oldest_record=oldest)))

    # Writing.

    def next_record(self) -> tuple[Record | None, int]:
        """Merge the oldest pending changes; return their record, if any, and count."""
        entries: list[Entry] = []
        head = self._written.head
        count = size = 0
        for change in self.pending:
            if entries and change.entries:
                del entries[max(change.entries[0].index - entries[0].index, 0) :]
            entries += change.entries
            has_dropped = change.head.first != head.first
            head = change.head
            count += 1
            size += _size(change.entries)
            # The entries after a marker need not continue those that it has dropped.
            if has_dropped or size >= RECORD_BYTES:
                break
        if not entries and head == self._written.head:
            return None, count
        return Record(self._written.number + 1, head, entries), count

    def note_written(self, record: Record) -> None:
        """Learn that the result of ``next_record`` is durable, and forget old entries."""
        self._written = Record(record.number, record.head)
        self._add_record(record)
        starts = (change.entries[0].index for change in self.pending if change.entries)
        # The record's changes are still pending, so its entries stay for the next read.
        droppable = self._position(min(starts, default=self.head.last + 1))
        excess = self._recent_bytes - _size(self._recent[droppable:]) - RECENT_BYTES
        count = 0
        while excess > 0:
            excess -= len(self._recent[count].data) + ENTRY_OVERHEAD_BYTES
            count += 1
        self._remove_recent(slice(count))

    def _add(self, change: Change) -> None:
        self.head = change.head
        self.pending.append(change)

    def _check_no_gap(self, entries: Sequence[Entry]) -> None:
        head, start = self.head, entries[0].index
        if not head.first <= start <= head.last + 1:
            raise InvariantViolation(
                f"cannot append at {start} to a log spanning {head.first} to {head.last}"
            )
        if any(entry.index != index for index, entry in enumerate(entries, start)):
            raise InvariantViolation(f"the entries from {start} are not consecutive")

    def _add_terms(self, entries: Sequence[Entry]) -> None:
        for term, run in groupby(entries, attrgetter("term")):
            self._terms.set_from(next(run).index, term)

    def _add_record(self, record: Record) -> None:
        if record.entries:
            self._records.set_from(record.entries[0].index, record.number)

    def _recent_start(self) -> int:
        return self.head.last + 1 - len(self._recent)

    def _position(self, index: int) -> int:
        """Return the number of recent entries before an index."""
        return max(index - self._recent_start(), 0)

    def _remove_recent(self, part: slice) -> None:
        self._recent_bytes -= _size(self._recent[part])
        del self._recent[part]


def _size(entries: Sequence[Entry]) -> int:
    data_bytes = sum(map(len, map(attrgetter("data"), entries)))
    return data_bytes + len(entries) * ENTRY_OVERHEAD_BYTES
