"""Reads a range at a revision that is older than the read view.

The candidates are the keys in CURRENT, and those that VERSIONS lists with a later
change, which include all that were deleted since. From each, a walk leads back through
REPLACED as in ``history``.

Invariants:

1. A walk starts no later than its key's first deletion after the revision. It therefore
   never passes a deletion, and ends at a row that was created after the revision.
2. The exception is a key that one transaction has deleted and put again, which VERSIONS
   does not list. While the history has superseded changes, no walk ends that early.
3. The work is bounded by a number of rows in CURRENT and in VERSIONS, and by bytes.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter

from revstore.interfaces.backend import Pair
from revstore_member.state.mvcc.bulk.batches import fitting_rows
from revstore_member.state.mvcc.checks.checked_view import CheckedView, damaged
from revstore_member.state.mvcc.checks.findings import Finding
from revstore_member.state.mvcc.history.history import (
    BLOCK_ROWS,
    PAGE_BYTES,
    next_indexed,
)
from revstore_member.state.mvcc.rows.records import (
    RANGES,
    decode_create_revision,
    decode_mod_revision,
)
from revstore_member.state.mvcc.tables import (
    CURRENT,
    REPLACED,
    SUPERSEDED,
    VERSIONS,
    log_key,
    put_key,
    split_version_key,
    version_bound,
)

PROBE_ROWS = 16
"""Rows to read first, where more might be read in vain or might be large."""

Walks = dict[bytes, int]
"""By key, the revision of the change whose replaced row is read next."""

_get_key = itemgetter(0)
_get_row = itemgetter(1)


def live_page(
    view: CheckedView, lo: bytes, hi: bytes | None, revision: int, rows: int
) -> tuple[list[bytes], bytes | None, int]:
    """Return the first rows in [lo, hi) that were live at a revision, in key order.

    They are among the next ``rows`` rows of CURRENT and of VERSIONS. Also returns the
    key to resume from, or None when done, and the number of bytes that were read.

    Raises:
        StorageError: the backend failed.
    """
    page = _Page(view, revision)
    end = page.find_candidates(lo, hi, rows)
    end = page.walk_back() or end
    return page.rows_below(end), None if end == hi else end, page.size


class _Page:
    def __init__(self, view: CheckedView, revision: int) -> None:
        self._view = view
        self._revision = revision
        self._live: list[Pair] = []
        self._walks: Walks = {}
        self._ends_at_creation = not _has_superseded_after(view, revision)
        self.size = 0

    def find_candidates(self, lo: bytes, hi: bytes | None, rows: int) -> bytes | None:
        """Read CURRENT and VERSIONS up to the same key, and return that key."""
        # Either may be far denser than the other. VERSIONS has the smaller rows, so it
        # goes first, but only with a probe until it has proved to be the denser one.
        rows_left = rows
        parts = (rows,) if rows <= PROBE_ROWS else (PROBE_ROWS, rows - PROBE_ROWS)
        for index_rows in parts:
            indexed, index_end = self._read_versions(lo, hi, index_rows)
            count, cut = self._read_current(lo, index_end, rows_left)
            if cut is not None:
                self._walks |= {key: main for key, main in indexed.items() if key < cut}
                return cut
            self._walks |= indexed
            if index_end is None or index_end == hi:
                break
            lo = index_end
            rows_left -= count
        return index_end

    def _read_versions(
        self, lo: bytes, hi: bytes | None, rows: int
    ) -> tuple[Walks, bytes | None]:
        """Return each key's first later change, and the end of the keys covered."""
        view = self._view
        bounds = version_bound(lo), None if hi is None else version_bound(hi)
        row_keys: list[bytes] = []
        for keys, _ in view.scan_range(VERSIONS, *bounds, rows, rows):
            row_keys += keys
        indexed = _first_changes_after(row_keys, self._revision)
        if len(row_keys) < rows:
            return indexed, hi
        # The last key may have any number of further rows, which one seek skips.
        last, _ = split_version_key(row_keys[-1])
        if last not in indexed and (main := next_indexed(view, last, self._revision)):
            indexed[last] = main
        return indexed, last + b"\0"

    def _read_current(
        self, lo: bytes, hi: bytes | None, rows: int
    ) -> tuple[int, bytes | None]:
        """Return the number of rows read, and their end if they have reached a limit."""
        count = 0
        chunks = self._view.scan_range(CURRENT, lo, hi, rows, min(rows, BLOCK_ROWS))
        for keys, values in chunks:
            self._walks |= self._sift(keys, values)
            count += len(keys)
            if count == rows or self.size >= PAGE_BYTES:
                return count, keys[-1] + b"\0"
        return count, None

    def walk_back(self) -> bytes | None:
        """Finish the walks in key order. If the page fills up, return the next key."""
        walks = sorted(self._walks.items(), key=_get_key)
        size_before = self.size
        done = 0
        group_rows = PROBE_ROWS
        while done < len(walks):
            self._finish(dict(walks[done : done + group_rows]))
            done += group_rows
            size = self.size - size_before
            if size >= PAGE_BYTES:
                break
            group_rows = fitting_rows(done, size, PAGE_BYTES - size)
        return walks[done][0] if done < len(walks) else None

    def _finish(self, walks: Walks) -> None:
        """Move all these walks back one step per pass."""
        view = self._view
        while walks:
            rows = view.get_many(REPLACED, _replaced_keys(walks))
            older = self._sift(list(walks), rows)
            for key, mod in older.items():
                # Each pass must move back, or the walk might never end.
                if mod >= walks[key]:
                    problem = "the replaced row is not older"
                    raise damaged(
                        view, Finding(REPLACED, problem, None, key, walks[key])
                    )
            walks = older

    def _sift(self, keys: list[bytes], rows: Sequence[bytes | None]) -> Walks:
        """Keep the rows that were live; return the walks that go on from the others."""
        live, walks, size = _sift(keys, rows, self._revision, self._ends_at_creation)
        self._live += live
        self.size += size
        return walks

    def rows_below(self, end: bytes | None) -> list[bytes]:
        """Return the live rows up to a key, in key order."""
        live = self._live
        if self._walks:
            live = sorted(pair for pair in live if end is None or pair[0] < end)
        return list(map(_get_row, live))


def _has_superseded_after(view: CheckedView, revision: int) -> bool:
    """See invariant 2. The tally of most stores shows that without a read."""
    if not view.ledger.tally(SUPERSEDED).rows:
        return False
    return bool(view.scan_keys(SUPERSEDED, log_key(revision + 1, 0, False), None, 1))


def _first_changes_after(row_keys: list[bytes], revision: int) -> Walks:
    """Return each key's first change after a revision, from ascending keys of VERSIONS.

    Kernel: ``ranges_kernel.first_changes_after``
    (tests/system/kernels/compare_ranges.py).
    """
    if RANGES.code is not None:
        found = RANGES.accept(RANGES.code.first_changes_after(row_keys, revision))
        if found is not None:
            return found
    changes: Walks = {}
    for key, main in map(split_version_key, row_keys):
        if main > revision:
            changes.setdefault(key, main)
    return changes


def _replaced_keys(walks: Walks) -> list[bytes]:
    """Return the keys in REPLACED that the walks read next.

    Kernel: ``ranges_kernel.replaced_keys`` (tests/system/kernels/compare_ranges.py).
    """
    if RANGES.code is not None:
        return RANGES.code.replaced_keys(walks)
    return [put_key(main, key) for key, main in walks.items()]


def _sift(
    keys: list[bytes],
    rows: Sequence[bytes | None],
    revision: int,
    ends_at_creation: bool,
) -> tuple[list[Pair], Walks, int]:
    """Return the rows written up to a revision, the walks that go on, and all bytes.

    Kernel: ``ranges_kernel.sift`` (tests/system/kernels/compare_ranges.py).
    """
    if RANGES.code is not None:
        sifted = RANGES.accept(RANGES.code.sift(keys, rows, revision, ends_at_creation))
        if sifted is not None:
            return sifted
    live: list[Pair] = []
    walks: Walks = {}
    size = 0
    for key, row in zip(keys, rows, strict=True):
        if row is None:
            continue  # The change created the key.
        size += len(row)
        mod = decode_mod_revision(row, key)
        if mod <= revision:
            live.append((key, row))
        elif not ends_at_creation or decode_create_revision(row) <= revision:
            walks[key] = mod
    return live, walks, size
