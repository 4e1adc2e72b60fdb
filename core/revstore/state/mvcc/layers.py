"""The store's layers: the active overlay, the flushing overlay and the read view.

Invariants:

1. A read starts at the newest layer. ``snapshot``, the read view, has everything up to
   revision ``base``; all events in the overlays are newer than ``base``.
2. A read at a revision >= base therefore combines CURRENT with the overlays' events up
   to that revision. A read below base needs only the read view (``history``).
3. No scan of the read view outlives a call, because the view is replaced after each
   flush.
4. Callers are responsible for validating revisions.
5. ``page`` and ``count_some`` do a bounded amount of work, because other requests wait
   for the thread. They may therefore return no rows even though the range has more.
6. Rows hidden by a range tombstone are never returned, except by ``stored``.
"""

from __future__ import annotations

from operator import itemgetter

from revstore.interfaces.backend import Pair, Snapshot
from revstore.state.mvcc import history
from revstore.state.mvcc.changes import Change
from revstore.state.mvcc.counts import CountCache
from revstore.state.mvcc.history import BLOCK_ROWS, PAGE_BYTES
from revstore.state.mvcc.overlay import Overlay
from revstore.state.mvcc.query import Bounds
from revstore.state.mvcc.records import decode_key
from revstore.state.mvcc.tables import CURRENT
from revstore.state.mvcc.tombstones import RangeTombstone, remove_row
from revstore.types import Event

MISSING: bytes = bytes(bytearray(b"\x00missing\x00"))
"""Marks a key that is not in a layer; compared by identity."""

Page = tuple[list[bytes], bytes | None]
"""A list of rows and the key to resume from (None at the end of the range)."""

PAGE_ROWS = 512
"""Default limit on the rows read and returned per page."""
COUNT_KEYS = 4096
"""Number of keys to count per step."""
SHORT_RANGES_MAX = 128
SHORT_BYTES_MAX = 16 * 1024
"""Cache limits for short ranges, which locks and polling clients read repeatedly."""
_ROW_BYTES = 200

_row = itemgetter(1)


class Layers:
    """A merged view of the overlays and the backend."""

    def __init__(self, snapshot: Snapshot, base: int) -> None:
        self.snapshot = snapshot
        self.base = base
        self._reset_caches()
        self.active = Overlay()
        self.flushing: Overlay | None = None
        self.tombstones: list[RangeTombstone] = []
        """Range tombstones, oldest first."""

    def _reset_caches(self) -> None:
        """Start the caches of a new read view. It is immutable, so they stay valid."""
        self._counts = CountCache(self.snapshot)
        self._short_ranges: dict[Bounds, list[Pair]] = {}

    def unflushed(self, key: bytes) -> bytes | None:
        """Return a key's row in the overlays, or ``MISSING``. Safe on any thread."""
        row = self.active.records.get(key, MISSING)
        if row is MISSING and (flushing := self.flushing) is not None:
            return flushing.records.get(key, MISSING)
        return row

    def stored(self, key: bytes) -> bytes | None:
        """Return a key's newest row, even if a range tombstone hides it."""
        row = self.unflushed(key)
        if row is MISSING and (row := self.active.fetched.get(key, MISSING)) is MISSING:
            return self.snapshot.get(CURRENT, key)
        return row

    def prefetch(self, keys: list[bytes]) -> None:
        """Read these keys from the backend together, and drop earlier prefetched rows.

        The rows cannot become stale: a change goes to the overlay that holds them, which
        is searched first, and they are dropped when that overlay is frozen.
        """
        active = self.active
        keys = [key for key in keys if key not in active.records]
        if keys and self.flushing is not None:
            keys = [key for key in keys if key not in self.flushing.records]
        if len(keys) == 1:
            active.fetched = {keys[0]: self.snapshot.get(CURRENT, keys[0])}
        else:
            rows = self.snapshot.get_many(CURRENT, keys) if keys else ()
            active.fetched = dict(zip(keys, rows, strict=True))

    def get(self, key: bytes, revision: int | None = None) -> bytes | None:
        """Return a key's live row at a revision; None means the current one."""
        if revision is None:
            row = self.stored(key)
        elif revision < self.base:
            row = history.get_at(self.snapshot, key, revision)
        elif event := self._last_change(key, revision):
            row = None if event.deleted else event.kv
        else:
            row = self.snapshot.get(CURRENT, key)
        return None if self.tombstones and self._is_hidden(row, revision) else row

    def _last_change(self, key: bytes, revision: int) -> Event | None:
        """Return a key's latest change in the overlays, up to a revision."""
        for layer in (self.active, self.flushing):
            if layer and key in layer.records and (event := layer.at(key, revision)):
                return event
        return None

    def has_tombstones(self, revision: int | None) -> bool:
        """Return whether there are range tombstones at or before a revision."""
        if not self.tombstones:
            return False
        return revision is None or self.tombstones[0].revision <= revision

    def _is_hidden(self, row: bytes | None, revision: int | None) -> bool:
        return row is not None and any(
            (revision is None or tombstone.revision <= revision)
            and tombstone.hides(row)
            for tombstone in self.tombstones
        )

    def remove_hidden(self, key: bytes) -> None:
        """Remove a key's row if it is hidden, so that a put can ignore tombstones."""
        row = self.stored(key)
        if row is not None and self._is_hidden(row, None):
            remove_row(self.active, key, row)

    def expand_tombstone(self) -> None:
        """Expand one page of the oldest range tombstone."""
        inserted = self.tombstones[0].expand()
        if inserted is not None:
            del self.tombstones[0]
            for later in self.tombstones:
                later.position += inserted

    def changed_between(self, key: bytes, after: int, upto: int) -> bool:
        """Return whether the key changed with after < revision <= upto."""
        event = self._last_change(key, upto)
        return event is not None and event.revision > after

    def page(
        self,
        lo: bytes,
        hi: bytes | None,
        revision: int | None,
        limit: int = PAGE_ROWS,
        bytes_max: int = PAGE_BYTES,
    ) -> Page:
        """Return the next page of live rows in [lo, hi), in key order.

        A ``revision`` of None means the current revision. The page has at most
        ``limit`` rows and about ``bytes_max`` bytes (invariant 5).
        """
        flushing = self.flushing
        if revision is not None and revision < self.base:
            rows, resume = self._page_below_base(lo, hi, revision, limit)
        elif self.active.touches(lo, hi) or (flushing and flushing.touches(lo, hi)):
            rows, resume = self._page_merged(lo, hi, revision, limit, bytes_max)
        else:
            pairs, resume = self._scan(lo, hi, limit, bytes_max)
            rows = list(map(_row, pairs))
        if self.tombstones and self.has_tombstones(revision):
            rows = [row for row in rows if not self._is_hidden(row, revision)]
        return rows, resume

    def _scan(
        self, lo: bytes, hi: bytes | None, limit: int, bytes_max: int
    ) -> tuple[list[Pair], bytes | None]:
        """Like ``page``, for the read view alone. Do not modify the result."""
        if self._counts.snapshot is not self.snapshot:
            self._reset_caches()
        pairs = self._short_ranges.get((lo, hi))
        if pairs is not None and len(pairs) < limit:
            return pairs, None
        pairs, size, chunk = [], 0, min(limit, BLOCK_ROWS)
        for block in self.snapshot.scan(CURRENT, lo, hi, limit=limit, chunk=chunk):
            pairs += block
            size += sum(map(len, map(_row, block)))
            if size >= bytes_max or len(pairs) == limit:
                return pairs, block[-1][0] + b"\x00"
        if size + len(lo) + len(hi or b"") + len(pairs) * _ROW_BYTES <= SHORT_BYTES_MAX:
            if len(self._short_ranges) == SHORT_RANGES_MAX:
                self._short_ranges.clear()
            self._short_ranges[lo, hi] = pairs
        return pairs, None

    def count_some(
        self, lo: bytes, hi: bytes | None, revision: int | None
    ) -> tuple[int, bytes | None]:
        """Count a bounded number of live keys in [lo, hi); also return a resume key."""
        if self._counts.snapshot is not self.snapshot:
            self._reset_caches()
        later: list[Change] | None = []
        if revision is not None and revision < self.base:
            later = self._counts.created_or_deleted(revision, self.base)
        if later is None or self.has_tombstones(revision):
            rows, resume = self.page(lo, hi, revision, PAGE_ROWS)
            return len(rows), resume
        stop = self._clamp_end(lo, hi, COUNT_KEYS)
        total, resume = self._counts.count_some(lo, stop, COUNT_KEYS)
        end = stop if resume is None else resume
        for change in later:
            if lo <= change.key and (end is None or change.key < end):
                total += 1 if change.deleted else -1
        if revision is None:
            total += self.active.count_delta(lo, end)
            if self.flushing is not None:
                total += self.flushing.count_delta(lo, end)
        else:
            for key, row in self._changes(lo, end, revision).items():
                lowest = self.active
                if self.flushing is not None and key in self.flushing.records:
                    lowest = self.flushing
                total += (row is not None) - (key not in lowest.fresh)
        return total, None if end == hi else end

    def _clamp_end(self, lo: bytes, hi: bytes | None, changes_max: int) -> bytes | None:
        """Return ``hi``, lowered if necessary to bound the changes in the range."""
        hi = self.active.cut(lo, hi, changes_max)
        return hi if self.flushing is None else self.flushing.cut(lo, hi, changes_max)

    def _changes(
        self, lo: bytes, hi: bytes | None, revision: int | None
    ) -> dict[bytes, bytes | None]:
        """Return the rows that the overlays have changed in [lo, hi), by key."""
        merged: dict[bytes, bytes | None] = {}
        for layer in filter(None, (self.flushing, self.active)):
            for key in layer.keys_in(lo, hi):
                if revision is None:
                    merged[key] = layer.records[key]
                elif event := layer.at(key, revision):
                    merged[key] = None if event.deleted else event.kv
        return merged

    def _page_merged(
        self,
        lo: bytes,
        hi: bytes | None,
        revision: int | None,
        limit: int,
        bytes_max: int,
    ) -> Page:
        """Merge CURRENT with the overlays in growing chunks, up to ``limit`` rows."""
        rows: list[bytes] = []
        size = seen = 0
        chunk_rows = min(limit, PAGE_ROWS)
        position: bytes | None = lo
        while position is not None:
            merged, position = self._merge(position, hi, revision, chunk_rows)
            rows += merged
            size += sum(map(len, merged))
            seen += chunk_rows
            if len(rows) > limit:
                del rows[limit:]
                return rows, decode_key(rows[-1]) + b"\x00"
            if len(rows) == limit or size >= bytes_max or seen >= PAGE_ROWS:
                break
            chunk_rows = min(2 * chunk_rows, PAGE_ROWS)
        if size > 2 * bytes_max:
            # The number of merged changes was limited, but not their size.
            del rows[_count_within(rows, bytes_max) :]
            return rows, decode_key(rows[-1]) + b"\x00"
        return rows, position

    def _merge(
        self, lo: bytes, hi: bytes | None, revision: int | None, chunk_rows: int
    ) -> Page:
        """Merge up to ``chunk_rows`` CURRENT rows with about as many changes."""
        end = self._clamp_end(lo, hi, chunk_rows)
        pairs, resume = self._scan(lo, end, chunk_rows, PAGE_BYTES)
        end = resume or end
        rows: dict[bytes, bytes | None] = dict(pairs)
        rows.update(self._changes(lo, end, revision))
        if len(rows) > len(pairs):  # New keys were added at the end.
            rows = dict(sorted(rows.items()))
        live = [row for row in rows.values() if row is not None]
        return live, None if end == hi else end

    def _page_below_base(
        self, lo: bytes, hi: bytes | None, revision: int, limit: int
    ) -> Page:
        scan_limit = min(max(limit, BLOCK_ROWS), PAGE_ROWS)
        old_pairs, resume = history.live_page(
            self.snapshot, lo, hi, revision, scan_limit
        )
        if len(old_pairs) > limit:
            resume = old_pairs[limit][0]
            del old_pairs[limit:]
        return [row for _, row in old_pairs], resume


def _count_within(rows: list[bytes], bytes_max: int) -> int:
    """Return how many rows it takes to reach ``bytes_max``."""
    size = 0
    for count, row in enumerate(rows, 1):
        size += len(row)
        if size >= bytes_max:
            return count
    return len(rows)
