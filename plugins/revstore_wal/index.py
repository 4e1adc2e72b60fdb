"""The log's in-memory index: its range, terms, newest entries and file offsets.

Invariants:

1. Memory use barely grows with the log: ``tail_bytes_max`` bounds the cache of recent
   entries, offsets are recorded only every ``sample_bytes``, and terms only when they
   change.
2. A sample (index, segment, offset, checksum) means that, starting at ``offset``, the
   segment holds the entries from ``index`` up to the next sample, in order and with
   none replaced. A segment's first entry is therefore always sampled, as is any entry
   that replaces another.
3. The tail contains all entries that have not been written yet.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import NamedTuple

from revstore.types import Entry, SnapshotMeta

ENTRY_OVERHEAD_BYTES = 100
"""Approximate per-entry memory overhead."""


class Sample(NamedTuple):
    """An entry's position on disk."""

    entry: int
    segment: int
    offset: int
    crc: int


class LogIndex:
    """One log's index. Callers must hold the log's lock."""

    def __init__(self, tail_bytes_max: int) -> None:
        self.first = 1
        self.last = 0
        self.snapshot = SnapshotMeta()
        self.epoch = 0
        """Incremented when entries are replaced."""
        self.tail: list[Entry] = []
        self.tail_first = 1
        self._tail_bytes = 0
        self._tail_bytes_max = tail_bytes_max
        self._term_starts = array("Q")
        self._terms = array("Q")
        self._sample_index = array("Q")
        self._sample_segment = array("Q")
        self._samples = self._sample_index, self._sample_segment, array("Q"), array("L")
        """One column per ``Sample`` field."""

    def append(
        self,
        entries: Sequence[Entry],
        terms: Sequence[tuple[int, int]],
        data_bytes: int,
    ) -> None:
        """Append entries, overwriting any existing ones from the same index onward.

        ``terms`` and ``data_bytes`` are as in ``EncodedRecords``.
        """
        start = entries[0].index
        if start <= self.last:
            self._remove_from(start)
        for index, term in terms:
            if not self._terms or term != self._terms[-1]:
                self._term_starts.append(index)
                self._terms.append(term)
        if not self.tail:
            self.tail_first = start
        self.tail.extend(entries)
        self._tail_bytes += data_bytes + ENTRY_OVERHEAD_BYTES * len(entries)
        self.last = entries[-1].index

    def append_one(self, entry: Entry) -> None:
        """Add one entry at the end of the log."""
        if not self._terms or entry.term != self._terms[-1]:
            self._term_starts.append(entry.index)
            self._terms.append(entry.term)
        if not self.tail:
            self.tail_first = entry.index
        self.tail.append(entry)
        self._tail_bytes += len(entry.data) + ENTRY_OVERHEAD_BYTES
        self.last = entry.index

    def _remove_from(self, start: int) -> None:
        self.epoch += 1
        keep = bisect_left(self._term_starts, start)
        del self._term_starts[keep:]
        del self._terms[keep:]
        if start <= self.tail_first:
            self.tail.clear()
            self._tail_bytes = 0
        else:
            removed = self.tail[start - self.tail_first :]
            self._tail_bytes -= _memory_bytes(removed)
            del self.tail[start - self.tail_first :]
        self.last = start - 1
        self.first = min(self.first, start)

    def reset(self, first: int) -> None:
        """Remove all entries. The next entry will have index ``first``."""
        self.epoch += 1
        self.first = first
        self.last = first - 1
        self.tail.clear()
        self.tail_first = first
        self._tail_bytes = 0
        del self._term_starts[:]
        del self._terms[:]

    def mark_snapshot(self, meta: SnapshotMeta) -> bool:
        """Record a newer snapshot marker; return True if this resets the log.

        The log is reset if the marker is after the last entry, or if the entry at that
        index has a different term. Either way, the log does not contain the snapshot's
        last entry.
        """
        if meta.index < self.snapshot.index:
            return False
        term = self.entry_term(meta.index)
        self.snapshot = meta
        if meta.index > self.last or (term is not None and term != meta.term):
            self.reset(meta.index + 1)
            return True
        return False

    def entry_term(self, index: int) -> int | None:
        if not self.first <= index <= self.last:
            return None
        return self._terms[bisect_right(self._term_starts, index) - 1]

    def needs_trim(self) -> bool:
        """Return True if the tail is at least 25% over its limit."""
        return self._tail_bytes > self._tail_bytes_max * 5 // 4

    def trim(self, keep_from: int) -> None:
        """Trim the tail to its limit, keeping ``keep_from`` and later entries."""
        count = 0
        tail_bytes = self._tail_bytes
        limit = min(keep_from - self.tail_first, len(self.tail))
        while tail_bytes > self._tail_bytes_max and count < limit:
            tail_bytes -= ENTRY_OVERHEAD_BYTES + len(self.tail[count].data)
            count += 1
        del self.tail[:count]
        self.tail_first += count
        self._tail_bytes = tail_bytes

    def add_sample(self, sample: Sample) -> None:
        """Record an entry's position, replacing later samples."""
        keep = bisect_left(self._sample_index, sample.entry)
        if keep < len(self._sample_index):
            self._keep_samples(0, keep)
        for column, value in zip(self._samples, sample, strict=True):
            column.append(value)

    def clear_samples(self) -> None:
        self._keep_samples(0, 0)

    def _keep_samples(self, start: int, stop: int) -> None:
        for column in self._samples:
            del column[stop:]
            del column[:start]

    def find_sample(self, index: int) -> tuple[Sample, int] | None:
        """Return the sample covering ``index``, and the exclusive end of its range."""
        position = bisect_right(self._sample_index, index) - 1
        if position < 0:
            return None
        sample = Sample(*(column[position] for column in self._samples))
        return sample, self._sample_start(position + 1)

    def _sample_start(self, position: int) -> int:
        """Return a sample's first entry, or the end of the log if there is none."""
        if position < len(self._sample_index):
            return self._sample_index[position]
        return self.last + 1

    def free_segments(self, segment: int) -> None:
        """Remove the samples for all segments up to ``segment``."""
        position = bisect_right(self._sample_segment, segment)
        first = self._sample_start(position)
        self._keep_samples(position, len(self._sample_index))
        if first <= self.first:
            return
        self.first = first
        drop = bisect_right(self._term_starts, first) - 1
        if drop > 0:
            del self._term_starts[:drop]
            del self._terms[:drop]
        count = min(max(first - self.tail_first, 0), len(self.tail))
        self._tail_bytes -= _memory_bytes(self.tail[:count])
        del self.tail[:count]
        if self.tail_first < first:
            self.tail_first = first


def _memory_bytes(entries: Sequence[Entry]) -> int:
    return sum(ENTRY_OVERHEAD_BYTES + len(entry.data) for entry in entries)
