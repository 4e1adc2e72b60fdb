"""The recent entries that a member keeps in memory until they are archived."""

from __future__ import annotations

from collections import deque
from threading import Lock

from google.protobuf.message import DecodeError

from revstore.interfaces.listener import CommittedBatch, LogPosition
from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from revstore.types import Entry, EntryType
from revstore_archive.objects import SegmentBody, SegmentHeader, requests
from revstore_archive.times import now_us

BYTES_MAX = 64 << 20
ENTRY_OVERHEAD_BYTES = 150
BATCH_OVERHEAD_BYTES = 400


class Backlog:
    """Consecutive entries; the oldest are dropped above ``BYTES_MAX``. Thread-safe."""

    def __init__(self, start: LogPosition) -> None:
        self._lock = Lock()
        self._batches: deque[tuple[CommittedBatch, int]] = deque()
        self._start: LogPosition | None = start
        """The position before the first entry, if it is known."""
        self._dropped_request: Entry | None = None
        """The last request before the first entry, if it is known."""
        self.start_index = start.index
        self.end = start
        self.size_bytes = 0
        self.waiting_since_us: int | None = None
        """The time of the oldest request that is not known to be archived."""

    def add(self, batch: CommittedBatch) -> None:
        entries = batch.entries
        size = sum([len(entry.data) for entry in entries])
        size += ENTRY_OVERHEAD_BYTES * len(entries) + BATCH_OVERHEAD_BYTES
        with self._lock:
            if (before := batch.end.index - len(entries)) != self.end.index:
                self._batches.clear()
                self._dropped_request = None
                self._start = None if entries else batch.end
                self.start_index, self.size_bytes = before, 0
                self.waiting_since_us = self.waiting_since_us or now_us()
            self._batches.append((batch, size))
            self.size_bytes += size
            self.end = batch.end
            if self.waiting_since_us is None:
                self.waiting_since_us = _first_request_time(batch, 0)
            while self.size_bytes > BYTES_MAX and len(self._batches) > 1:
                self._drop_oldest()

    def _drop_oldest(self) -> None:
        batch, size = self._batches.popleft()
        self._start, self.start_index = batch.end, batch.end.index
        self.size_bytes -= size
        dropped = filter(_is_request, reversed(batch.entries))
        self._dropped_request = next(dropped, self._dropped_request)

    def set_archived(self, index: int) -> None:
        """Drop archived entries, except for the last batch, which ``continues`` needs."""
        with self._lock:
            if index < self.start_index:
                return
            while self._batches and self._batches[0][0].end.index < index:
                self._drop_oldest()
            times = (_first_request_time(batch, index) for batch, _ in self._batches)
            self.waiting_since_us = next(filter(None, times), None)

    def after(self, index: int, bytes_max: int) -> CommittedBatch | None:
        """Return the entries after ``index``, or None if some have been dropped."""
        with self._lock:
            if index < self.start_index:
                return None
            batches, end = list(self._batches), self.end
        entries: list[Entry] = []
        times_us: list[int] = []
        for batch, size in batches:
            if (count := batch.end.index - index) > 0 and bytes_max > 0:
                entries += batch.entries[-count:]
                times_us += batch.times_us[-count:]
                end, bytes_max = batch.end, bytes_max - size
        return CommittedBatch(entries, times_us, end)

    def has(self, position: LogPosition) -> bool:
        """Return whether an entry that is held has a position's index and term."""
        batch = self.after(position.index - 1, 1)
        if batch is None or not batch.entries:
            return False
        if batch.end.index == position.index:
            return batch.end == position
        return batch.entries[0].term == position.term

    def last_request(self, index: int) -> tuple[int, int] | None:
        """Return ``SegmentHeader.last_request`` for a segment that ends at ``index``."""
        with self._lock:
            if not self.start_index <= index <= self.end.index:
                return None
            batches, dropped = list(self._batches), self._dropped_request
        held = (e for batch, _ in reversed(batches) for e in reversed(batch.entries))
        entry = next((e for e in held if e.index <= index and _is_request(e)), dropped)
        if entry is None:
            return None
        try:
            request = InternalRaftRequest.FromString(entry.data)
        except DecodeError:  # etcd 3.4 logs requests of the v2 API without a wrapper.
            return entry.index, 0
        return entry.index, request.header.ID or request.ID

    def continues(self, header: SegmentHeader, body: SegmentBody) -> bool:
        """Return whether a segment is part of this history, and leaves no gap."""
        end, theirs = header.end, header.last_request
        # Requests carry unique IDs, so copies of a store that have diverged differ here.
        ours = self.last_request(end.index)
        if theirs and ours != theirs and (ours or theirs[0] > self.start_index):
            return False
        with self._lock:
            if not self.start_index < end.index <= self.end.index:
                return end == self._start
            batches = [batch for batch, _ in self._batches]
        if any(batch.end.index == end.index and batch.end != end for batch in batches):
            return False
        first = min(header.first_index, end.index)
        own = [e for b in batches for e in b.entries if first <= e.index <= end.index]
        pairs = zip(reversed(requests(own)), reversed(body.requests), strict=False)
        return own[-1].term == end.term and all(a == b for a, b in pairs)


def _is_request(entry: Entry) -> bool:
    return bool(entry.data) and entry.type is EntryType.NORMAL


def _first_request_time(batch: CommittedBatch, after: int) -> int | None:
    for entry, time_us in zip(batch.entries, batch.times_us, strict=True):
        if entry.index > after and _is_request(entry):
            return time_us
    return None
