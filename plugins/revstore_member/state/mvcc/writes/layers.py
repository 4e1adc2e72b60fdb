"""The store's layers: the active overlay, the flushing overlay and the read view.

Invariants:

1. A read starts at the newest layer. ``snapshot``, the read view, has everything up to
   revision ``base``; all events in the overlays are newer than ``base``.
2. A read at a revision >= base therefore combines CURRENT with the overlays' events up
   to that revision. A read below base needs only the read view (``history``,
   ``past_pages``).
3. No scan of the read view outlives a call, because the view is replaced after each
   flush.
4. Callers are responsible for validating revisions.
5. ``page`` and ``count_some`` do a bounded amount of work, because other requests wait
   for the thread; see also ``pace``. They may therefore return no rows even though the
   range has more.
6. Rows hidden by a range tombstone are never returned, except by ``stored``.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from itertools import filterfalse

from revstore import errors
from revstore.interfaces.backend import Snapshot
from revstore.types import Event
from revstore_member.state.mvcc.checks.checked_view import CheckedView
from revstore_member.state.mvcc.history import history
from revstore_member.state.mvcc.history.history import BLOCK_ROWS, PAGE_BYTES
from revstore_member.state.mvcc.reads import past_pages
from revstore_member.state.mvcc.reads.counts import CountCache
from revstore_member.state.mvcc.reads.page_ends import PageEnds
from revstore_member.state.mvcc.reads.past_counts import REVISIONS_MAX, PastCounts
from revstore_member.state.mvcc.rows.records import (
    RANGES,
    decode_key,
    decode_lease,
    strip_values,
)
from revstore_member.state.mvcc.tables import CURRENT
from revstore_member.state.mvcc.writes.overlay import Overlay
from revstore_member.state.mvcc.writes.pace import Pace
from revstore_member.state.mvcc.writes.tombstones import RangeTombstone, remove_row

MISSING: bytes = bytes(bytearray(b"\x00missing\x00"))
"""Marks a key that is not in a layer; compared by identity."""

Page = tuple[list[bytes], bytes | None]
"""A list of rows and the key to resume from (None at the end of the range)."""
FramedPage = tuple[list[bytes], int, bytes, bytes | None]
"""Pieces of ``RangeResponse.kvs``, their number of rows, the last row's key, and the key
to resume from."""
_Merged = tuple[list[bytes], bytes | None, int]
"""A page, and the size of its rows with their values."""

PAGE_ROWS = 512
"""Default limit on the rows read and returned per page."""
COUNT_KEYS = 4096
"""Number of keys to count per step."""
_CHUNK_GROWTH = 4
FRAMED_ROWS_MIN = 32
"""A shorter page gains little from framing, and passes deleted keys faster without."""


class Layers:
    """A merged view of the overlays and the backend."""

    def __init__(self, snapshot: Snapshot, base: int, pace: Pace | None = None) -> None:
        self.use_view(snapshot)
        self.base = base
        self.pace = pace or Pace()
        self.page_ends = PageEnds()
        self._counts = CountCache(snapshot)
        self._past_counts: dict[int, PastCounts] = {}
        self.active = Overlay()
        self.flushing: Overlay | None = None
        self.tombstones: list[RangeTombstone] = []
        """Range tombstones, oldest first."""

    def use_view(self, snapshot: Snapshot) -> None:
        """Replace the read view."""
        self.snapshot = snapshot
        self.parked = snapshot.parked if isinstance(snapshot, CheckedView) else None
        """See ``CheckedView.parked``."""

    def end_flush(self, snapshot: Snapshot, base: int) -> None:
        """Replace the flushing overlay with a read view that contains it."""
        if self.flushing is not None and self._counts.snapshot is self.snapshot:
            self._counts.maybe_move_to(snapshot, self.flushing)
        # Order matters: other threads must find each change in at least one layer.
        self.use_view(snapshot)
        self.base = base
        self.flushing = None

    def unflushed(self, key: bytes) -> bytes | None:
        """Return a key's row in the overlays, or ``MISSING``. Safe on any thread."""
        row = self.active.records.get(key, MISSING)
        if row is MISSING and (flushing := self.flushing) is not None:
            return flushing.records.get(key, MISSING)
        return row

    def stored(self, key: bytes) -> bytes | None:
        """Return a key's newest row, even if a range tombstone hides it.

        Kernel: ``apply_kernel.Writes.find`` (tests/system/kernels/compare_writes.py).
        """
        row = self.unflushed(key)
        if row is MISSING and (row := self.active.fetched.get(key, MISSING)) is MISSING:
            return self.snapshot.get(CURRENT, key)
        return row

    def prefetch(self, keys: list[bytes]) -> None:
        """Read these keys from the backend together, in place of those read earlier.

        The rows cannot become stale: a change goes to the overlay that holds them, which
        is searched first, and they are dropped when that overlay is frozen.
        """
        active = self.active
        keys = [key for key in keys if key not in active.records]
        if keys and self.flushing is not None:
            keys = [key for key in keys if key not in self.flushing.records]
        if keys and all(map(active.fetched.__contains__, keys)):
            return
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

    def _tombstones_over(
        self, lo: bytes, hi: bytes | None, revision: int | None
    ) -> list[RangeTombstone]:
        """Return the range tombstones that may hide a row of [lo, hi) at a revision."""
        return [
            tombstone
            for tombstone in self.tombstones
            if (revision is None or tombstone.revision <= revision)
            and tombstone.overlaps(lo, hi)
        ]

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
            remove_row(self.active, key, decode_lease(row))

    def expand_tombstone(self) -> None:
        """Expand one page of the oldest range tombstone."""
        inserted = self.tombstones[0].expand()
        if inserted is not None:
            del self.tombstones[0]
            for later in self.tombstones:
                later.position += inserted

    def checked_view(self) -> CheckedView:
        """Return the read view. Raises: ApiError, once the store was suspended."""
        if not isinstance(self.snapshot, CheckedView):
            raise errors.INSTALLING.fresh()
        return self.snapshot

    def page(
        self,
        lo: bytes,
        hi: bytes | None,
        revision: int | None,
        limit: int = PAGE_ROWS,
        keys_only: bool = False,
        pace: Pace | None = None,
    ) -> Page:
        """Return the next page of live rows in [lo, hi), in key order.

        A ``revision`` of None means the current revision. The page has at most
        ``limit`` rows and reads about ``PAGE_BYTES`` (invariant 5).
        """
        pace = pace or self.pace
        end = hi if self.parked is None else self.checked_view().cut(lo, hi)
        rows, resume = self._read_chunks(lo, end, revision, limit, keys_only, pace)
        if resume is None and end != hi:
            resume = end
        if self.tombstones:
            for tombstone in self._tombstones_over(lo, resume or hi, revision):
                rows = list(filterfalse(tombstone.hides, rows))
        return rows, resume

    def maybe_frame_page(
        self,
        lo: bytes,
        hi: bytes | None,
        revision: int | None,
        limit: int,
        pace: Pace | None = None,
    ) -> FramedPage | None:
        """Like ``page``, but without an object for each row; None means use ``page``.

        Allocating and freeing the rows takes as long as verifying them. The bytes
        equal those of ``page`` and ``messages_field``.
        """
        snapshot = self.snapshot
        if RANGES.code is None or limit < FRAMED_ROWS_MIN:
            return None
        if self.tombstones or self.parked is not None:
            return None
        if not isinstance(snapshot, CheckedView) or not snapshot.may_lend:
            return None
        if revision is not None and revision < self.base:
            return None
        pace = pace or self.pace
        pace.begin_step()
        changes = [layer.for_merge(revision) for layer in self._overlays()]
        pieces: list[bytes] = []
        count = size = seen = 0
        last = b""
        position = lo
        # Deleted keys leave a chunk short. ``seen`` bounds the work (invariant 5).
        while count < limit and size < PAGE_BYTES and seen < PAGE_ROWS:
            rows = min(limit - count, pace.rows)
            setup = changes, position, revision, rows, PAGE_BYTES - size, False
            read = RANGES.code.Merge(*setup).framed
            chunk = snapshot.read_lent(CURRENT, [position], hi, rows + 1, read)
            if chunk is None:
                return None
            kvs, found, last_found, resume = chunk
            pieces.append(kvs)
            count += found
            size += len(kvs)
            seen += max(rows, FRAMED_ROWS_MIN)
            last = last_found or last
            if resume is None:
                return pieces, count, last, None
            position = resume
            if not pace.end_chunk(rows, len(kvs)):
                break
        return pieces, count, last, position

    def count_some(
        self,
        lo: bytes,
        hi: bytes | None,
        revision: int | None,
        pace: Pace | None = None,
    ) -> tuple[int, bytes | None]:
        """Count a bounded number of live keys in [lo, hi); also return a resume key."""
        pace = pace or self.pace
        # Cached counts hold only for the read view that they were taken from.
        if self._counts.snapshot is not self.snapshot:
            self._counts = CountCache(self.snapshot)
        past = None
        overlays = self._overlays()
        is_known = True
        if revision is not None and revision < self.base:
            past = self._past_counts_at(revision)
            overlays = []
            is_known = past.maybe_catch_up(self.snapshot, self.base, pace)
        # If the stored count cannot be corrected, the rows have to be read.
        may_be_hidden = self.tombstones and self._tombstones_over(lo, hi, revision)
        if not is_known or may_be_hidden:
            rows, resume = self.page(lo, hi, revision, PAGE_ROWS, True, pace)
            return len(rows), resume
        stop = hi
        for layer in overlays:
            stop = layer.cut_count(lo, stop, COUNT_KEYS)
        total, resume = self._counts.count_some(lo, stop, COUNT_KEYS, pace)
        end = stop if resume is None else resume
        if past is not None:
            total += past.delta(lo, end)
        for layer in overlays:
            total += layer.count_delta(lo, end, revision)
        return total, None if end == hi else end

    def _past_counts_at(self, revision: int) -> PastCounts:
        past = self._past_counts.pop(revision, None) or PastCounts(revision)
        if len(self._past_counts) == REVISIONS_MAX:
            least_recently_used = next(iter(self._past_counts))
            del self._past_counts[least_recently_used]
        self._past_counts[revision] = past
        return past

    def _overlays(self) -> list[Overlay]:
        """Return the overlays that have changed a key, oldest first."""
        layers = self.flushing, self.active
        return [layer for layer in layers if layer is not None and layer.records]

    def _read_chunks(
        self,
        lo: bytes,
        hi: bytes | None,
        revision: int | None,
        limit: int,
        keys_only: bool,
        pace: Pace,
    ) -> Page:
        """Read chunks until there are ``limit`` rows, or the step has done enough."""
        is_past = revision is not None and revision < self.base
        read = self._read_past if is_past else self._merge
        pace.begin_step()
        seen = chunk_rows = limit if limit < pace.rows else pace.rows
        rows, position, size = read(lo, hi, revision, chunk_rows, keys_only)
        found, chunk_bytes = len(rows), size
        while position is not None and pace.end_chunk(chunk_rows, chunk_bytes):
            if len(rows) >= limit or size >= PAGE_BYTES:
                break
            # Deleted keys leave a chunk short. ``seen`` bounds the work (invariant 5).
            is_short = found < chunk_rows
            if is_short and seen >= PAGE_ROWS:
                break
            grown = min(_CHUNK_GROWTH * chunk_rows, PAGE_ROWS)
            chunk_rows = min(grown if is_short else limit - len(rows), pace.rows)
            chunk, position, chunk_bytes = read(
                position, hi, revision, chunk_rows, keys_only
            )
            rows += chunk
            found = len(chunk)
            size += chunk_bytes
            seen += chunk_rows
        if size > 2 * PAGE_BYTES and not is_past:
            # The number of merged changes was limited, but not their size.
            limit = min(limit, _count_within(rows, PAGE_BYTES))
        if len(rows) > limit:
            del rows[limit:]
            return rows, decode_key(rows[-1]) + b"\x00"
        return rows, position

    def _read_past(
        self,
        lo: bytes,
        hi: bytes | None,
        revision: int | None,
        limit: int,
        keys_only: bool,
    ) -> _Merged:
        """Like ``_merge``, for a revision below base."""
        assert revision is not None
        view = self.checked_view()
        rows, resume, size = past_pages.live_page(view, lo, hi, revision, limit)
        return strip_values(rows) if keys_only else rows, resume, size

    def _merge(
        self,
        lo: bytes,
        hi: bytes | None,
        revision: int | None,
        limit: int,
        keys_only: bool,
    ) -> _Merged:
        """Merge up to ``limit`` CURRENT rows with about as many changes."""
        snapshot = self.snapshot
        overlays = self._overlays()
        if RANGES.code is not None:
            changes = [layer.for_merge(revision) for layer in overlays]
            setup = changes, lo, revision, limit, PAGE_BYTES, keys_only
            merged: _Merged | str | None = None
            if isinstance(snapshot, CheckedView) and snapshot.may_lend:
                read = RANGES.code.Merge(*setup).lent
                merged = snapshot.read_lent(CURRENT, [lo], hi, limit + 1, read)
            # If no rows were lent, or one failed, a scan reads them or names the damage.
            if merged is None:
                chunks = snapshot.scan(CURRENT, lo, hi, limit=limit, chunk=BLOCK_ROWS)
                merged = RANGES.code.Merge(*setup).scanned(chunks, hi)
            if not isinstance(merged, str):
                return merged
            RANGES.decline(merged)
        rows, end, size = self._merge_in_python(overlays, lo, hi, revision, limit)
        rows = strip_values(rows) if keys_only else rows
        return rows, None if end == hi else end, size

    def _merge_in_python(
        self,
        overlays: list[Overlay],
        lo: bytes,
        hi: bytes | None,
        revision: int | None,
        limit: int,
    ) -> _Merged:
        """Return the rows, the end of the range that they cover, and their size.

        Kernel: ``ranges_kernel.Merge`` (tests/system/kernels/compare_ranges.py).
        """
        for layer in overlays:
            hi = layer.cut(lo, hi, limit)
        changed: dict[bytes, bytes | None] = {}
        for layer in overlays:
            changed.update(layer.changes(lo, hi, revision))
        rows: list[bytes] = []
        size = 0
        scan = self.snapshot.scan_values
        for last, values in scan(CURRENT, lo, hi, limit=limit, chunk=BLOCK_ROWS):
            rows += values
            size += sum(map(len, values))
            if size >= PAGE_BYTES or len(rows) == limit:
                hi = last + b"\x00"
                changed = {key: row for key, row in changed.items() if key < hi}
                break
        if changed:
            rows = _apply_changes(rows, changed)
            size = sum(map(len, rows))
        return rows, hi, size


def _apply_changes(
    rows: list[bytes], changed: dict[bytes, bytes | None]
) -> list[bytes]:
    """Return sorted rows with these changes; None deletes a key."""
    start = bisect_left(rows, min(changed), key=decode_key)
    end = bisect_right(rows, max(changed), start, key=decode_key)
    merged = {decode_key(row): row for row in rows[start:end]} | changed
    rows[start:end] = [row for _, row in sorted(merged.items()) if row is not None]
    return rows


def _count_within(rows: list[bytes], bytes_max: int) -> int:
    """Return how many rows it takes to reach ``bytes_max``."""
    size = 0
    for count, row in enumerate(rows, 1):
        size += len(row)
        if size >= bytes_max:
            return count
    return len(rows)
