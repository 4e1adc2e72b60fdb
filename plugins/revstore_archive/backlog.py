"""Holds a member's recent committed entries in memory, for upload to the archive.

The leader uploads the entries from here, in objects called *segments*, and then drops
them. Followers hold them too, so that a new leader can continue where the old one
stopped. If the bucket is down for so long that the backlog overflows, the oldest
entries are dropped, and the archive gets a gap. Writes are never held up.

Entries arrive, and are dropped, in the batches in which the member has applied them.
The store's revision is known only at the end of a batch.

A *request* is an entry with a client's data, unlike those of elections and membership
changes. Only requests make an upload due.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import NamedTuple

from google.protobuf.message import DecodeError

from revstore.interfaces.listener import CommittedBatch, LogPosition
from revstore.interfaces.plugin_tools import native
from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from revstore.types import Entry, EntryType
from revstore_archive.headers import SegmentBody, SegmentHeader
from revstore_archive.times import now_us

BYTES_MAX = 64 << 20
KEPT_BYTES_MAX = 4 << 20
"""The most that the backlog holds for the sake of ``Backlog.keep_after``. Each upload
scans all batches, so keeping more would slow the uploads down.
"""
ENTRY_OVERHEAD_BYTES = 200
"""Added to each entry's size. After a restart, ``Feed.recent`` refills the backlog with
``BYTES_MAX`` of the Raft log. It must count the same overhead, or it may stop early.
"""
BATCH_OVERHEAD_BYTES = 400
LOG_BATCH_BYTES = 1 << 20
"""The size of the batches that ``batches_from_log`` makes."""
UNKNOWN_REVISION = 0
"""Stands for the revision at the end of a batch that was read from the Raft log after a
restart. The log stores no revisions.
"""
AUTHENTICATE_TAG = b"\xa2\x3f"
"""The protobuf tag of ``InternalRaftRequest.authenticate``. A request without these
bytes is not a login, and need not be parsed.
"""


class Changes(NamedTuple):
    """The entries for a segment, with their commit times."""

    entries: list[Entry]
    times_us: list[int]
    late: list[int]
    """The offsets of the entries that another leader or an earlier process committed.

    Their time is when this process learned of them, so it is only an upper bound.
    """
    end: LogPosition


class Backlog:
    """Consecutive entries; the oldest are dropped above ``BYTES_MAX``. Thread-safe."""

    def __init__(self, start: LogPosition) -> None:
        self._lock = native.Lock()
        self._batches: deque[tuple[CommittedBatch, int]] = deque()
        """Each with its size in bytes."""
        self._start: LogPosition | None = start
        """The position at ``start_index``; None if its term or revision is unknown."""
        self._dropped_request: Entry | None = None
        """The last request before the first entry, if it is known."""
        self.start_index = start.index
        """The index before the first entry."""
        self.end = start
        self.own_revision_max = start.revision
        """The highest revision that this store's own uploads can have reached.

        If it is 80, and the archive goes up to 100, then 81 to 100 are another store's
        writes. It serves only to name those revisions in warnings and errors.
        """
        self.keep_after: int | None = None
        """If set, the entries after this index are kept even once uploaded.

        Say that the archive's volume is unmounted after entry 100, so that 101 to 120
        are uploaded to the bare mount point. This is then 100. Once the volume is back,
        those entries are uploaded again, and the real archive has no gap.
        """
        self.size_bytes = 0
        self.waiting_since_us: int | None = None
        """The time of the oldest request that is not known to be archived.

        While there is one, an upload is due, and its age is the leader's lag metric.
        """

    def add(self, batch: CommittedBatch) -> None:
        """Append a batch that the member has applied."""
        entries = batch.entries
        size = sum([len(entry.data) for entry in entries])
        size += ENTRY_OVERHEAD_BYTES * len(entries) + BATCH_OVERHEAD_BYTES
        with self._lock:
            before = batch.end.index - len(entries)
            if before != self.end.index:
                # A snapshot has skipped entries, so start over.
                self._batches.clear()
                self._dropped_request = None
                # An empty batch stands for the snapshot itself, so it has the position
                # to start from. Otherwise, only the index before the entries is known.
                self._start = None if entries else batch.end
                self.start_index = before
                self.size_bytes = 0
                # The skipped entries may include requests that are not archived.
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
        self._start = None if batch.end.revision == UNKNOWN_REVISION else batch.end
        self.start_index = batch.end.index
        self.size_bytes -= size
        dropped = filter(is_request, reversed(batch.entries))
        self._dropped_request = next(dropped, self._dropped_request)

    def set_archived(self, index: int) -> None:
        """Record that the archive has the entries up to ``index``, and drop them.

        The batch with that entry stays, so that ``continues`` has something to compare.
        """
        with self._lock:
            # The archive ends before our first entry. The entries in between were
            # dropped without an upload, so ``waiting_since_us`` must stay.
            if index < self.start_index:
                return
            self._drop_before(index if self.keep_after is None else self.keep_after)
            if self.size_bytes > KEPT_BYTES_MAX:  # Too much to keep for a remount.
                self.keep_after = None
                self._drop_before(index)
            times = (_first_request_time(batch, index) for batch, _ in self._batches)
            self.waiting_since_us = next(filter(None, times), None)

    def _drop_before(self, index: int) -> None:
        while self._batches and self._batches[0][0].end.index < index:
            self._drop_oldest()

    @property
    def batch_count(self) -> int:
        return len(self._batches)

    def batches_after(self, index: int) -> list[CommittedBatch]:
        """Return the batches that end after an entry."""
        with self._lock:
            newest_first = (batch for batch, _ in reversed(self._batches))
            return list(takewhile(lambda b: b.end.index > index, newest_first))[::-1]

    def after(self, index: int, bytes_max: int) -> Changes | None:
        """Return the entries after ``index``, or None if some have been dropped.

        It stops at the end of a batch, once it has about ``bytes_max``.
        """
        with self._lock:
            if index < self.start_index:
                return None
            batches, end = list(self._batches), self.end
        entries: list[Entry] = []
        times_us: list[int] = []
        late: list[int] = []
        for batch, size in batches:
            if batch.end.index <= index:
                continue
            # A segment's header needs the revision, so stop only where that is known.
            if bytes_max <= 0 and end.revision != UNKNOWN_REVISION:
                break
            # ``index`` may lie inside the first batch.
            skip = max(len(batch.entries) - (batch.end.index - index), 0)
            # The late entries of a batch are its first ones.
            offset = len(entries)
            late += range(offset, offset + batch.late_count - skip)
            entries += batch.entries[skip:]
            times_us += batch.times_us[skip:]
            end = batch.end
            bytes_max -= size
        return Changes(entries, times_us, late, end)

    def has(self, position: LogPosition) -> bool:
        """Return whether the backlog has an entry with a position's index and term."""
        changes = self.after(position.index - 1, bytes_max=1)
        if changes is None or not changes.entries:
            return False
        # At the end of a batch, the revision can be compared too.
        if changes.end.index == position.index:
            return changes.end == position
        return changes.entries[0].term == position.term

    def last_request(self, index: int) -> tuple[int, int] | None:
        """Return the index and ID of the last request up to ``index``, if known."""
        with self._lock:
            if not self.start_index <= index <= self.end.index:
                return None
            batches, dropped = list(self._batches), self._dropped_request
        held = (e for batch, _ in reversed(batches) for e in reversed(batch.entries))
        entry = next((e for e in held if e.index <= index and is_request(e)), dropped)
        if entry is None:
            return None
        try:
            request = InternalRaftRequest.FromString(entry.data)
        except DecodeError:  # etcd 3.4 logs requests of the v2 API without a wrapper.
            return entry.index, 0
        return entry.index, request.header.ID or request.ID

    def continues(self, header: SegmentHeader, body: SegmentBody) -> bool:
        """Return whether our entries can be uploaded right after a segment.

        The backlog must have all entries after the segment, and where the two overlap,
        they must be equal. In Raft, an equal index and term would prove that. But if a
        copy of our disk runs elsewhere, both stores can commit an entry 101 in term 5,
        each with another put. So the entries' data is compared too.

        If the segment cannot be read, pass an empty ``body`` to check only the header.
        """
        end = header.end
        if self._has_other_last_request(header):
            return False
        with self._lock:
            if not self.start_index < end.index <= self.end.index:
                # We do not hold the segment's last entry. We can still continue if the
                # segment ends exactly where the backlog starts.
                return end == self._start
            batches = [batch for batch, _ in self._batches]
        # If one of our batches ends at the same index, the revisions must match.
        ends = (
            batch.end for batch in batches if batch.end.revision != UNKNOWN_REVISION
        )
        if any(each.index == end.index and each != end for each in ends):
            return False
        # Take our entries in the segment's range, and always the one at ``end``. For a
        # segment without entries, ``first_index`` is ``end.index + 1``.
        first = min(header.first_index, end.index)
        own = [e for b in batches for e in b.entries if first <= e.index <= end.index]
        if own[-1].term != end.term:
            return False
        # ``payloads`` empties Authenticate requests, because they hold tokens. Older
        # segments may still have them, so empty those too.
        ours, theirs = payloads(own), without_logins(body.requests)
        # Both lists end at ``end``, but we may have dropped the segment's first
        # entries. So align them at the end, and compare as far back as both go.
        pairs = zip(reversed(ours), reversed(theirs), strict=False)
        return all(a == b for a, b in pairs)

    def _has_other_last_request(self, header: SegmentHeader) -> bool:
        """Return whether the last request up to a segment's end differs from ours.

        Each request has a unique ID, so this tells diverged copies of a store apart.
        """
        theirs = header.last_request
        if not theirs:
            return False
        ours = self.last_request(header.end.index)
        if ours is not None:
            return ours != theirs
        # We found no request. If theirs lies within our backlog, we should have found it,
        # so the histories differ. If it is older, we cannot tell.
        their_index, _ = theirs
        return their_index > self.start_index


def batches_from_log(
    entries: Sequence[Entry], end: LogPosition
) -> Iterator[CommittedBatch]:
    """Cut entries from the log into batches that are small enough to drop one by one.

    ``end`` is the position after the last entry. The log has no times, so all entries
    get the present one, as an upper bound (``Changes.late``).
    """
    time_us = now_us()
    start = size = 0
    for stop, entry in enumerate(entries, 1):
        size += len(entry.data) + ENTRY_OVERHEAD_BYTES
        is_last = stop == len(entries)
        if size >= LOG_BATCH_BYTES or is_last:
            batched = entries[start:stop]
            position = (
                end
                if is_last
                else LogPosition(entry.index, entry.term, UNKNOWN_REVISION)
            )
            times_us = [time_us] * len(batched)
            yield CommittedBatch(batched, times_us, position, late_count=len(batched))
            start = stop
            size = 0


def is_request(entry: Entry) -> bool:
    return bool(entry.data) and entry.type is EntryType.NORMAL


def payloads(entries: Sequence[Entry]) -> list[bytes]:
    """Return ``SegmentBody.requests``: for each entry, the data to replay, or b""."""
    normal = EntryType.NORMAL
    return without_logins([e.data if e.type is normal else b"" for e in entries])


def without_logins(data: list[bytes]) -> list[bytes]:
    """Blank the logins: they have a live auth token, and a restore needs none."""
    tag = AUTHENTICATE_TAG
    return [b"" if tag in each and _is_login(each) else each for each in data]


def _is_login(data: bytes) -> bool:
    try:
        return InternalRaftRequest.FromString(data).HasField("authenticate")
    except DecodeError:
        return False


def _first_request_time(batch: CommittedBatch, after: int) -> int | None:
    for entry, time_us in zip(batch.entries, batch.times_us, strict=True):
        if entry.index > after and is_request(entry):
            return time_us
    return None
