"""Finds historical rows by walking backward from a key's newest row.

CURRENT holds each key's newest row. The change that wrote it replaced an older row,
which is in REPLACED; the change that wrote that row replaced another one, and so on.
VERSIONS indexes a subset of each key's changes, which bounds the length of the walk.

Invariants:

1. This module only handles revisions older than the read view. Newer ones are read from
   CURRENT and the overlays (``layers``). Compacted revisions cannot be searched.
2. A search reads a bounded number of rows, however many versions a key has.
"""

from __future__ import annotations

from collections.abc import Sequence

from revstore.interfaces.backend import Snapshot
from revstore_member.state.mvcc.checks.checked_view import damaged
from revstore_member.state.mvcc.checks.findings import Finding
from revstore_member.state.mvcc.rows.changes import INDEX_EVERY, Change
from revstore_member.state.mvcc.rows.records import decode_mod_revision, decode_version
from revstore_member.state.mvcc.tables import (
    CURRENT,
    REPLACED,
    VERSIONS,
    put_key,
    split_version_key,
    version_key,
)

Version = tuple[bytes | None, int, int]
"""A key's live row at some revision (or None), the revision that wrote it, and the
revision of the key's next change (0 if the read view has none)."""

Search = tuple[bytes, int, int]
"""A key, the revision to read, and a later change to the key (0 if now deleted)."""

PAGE_BYTES = 1 << 20
"""A page ends once its rows reach this size."""
BLOCK_ROWS = 128
"""Number of rows to read between size checks."""

_REVISION_MAX = (1 << 63) - 1
_ABSENT: Version = (None, 0, 0)


def get_at(snapshot: Snapshot, key: bytes, revision: int) -> bytes | None:
    """Return a key's row at a revision, or None.

    Raises:
        StorageError: the backend failed.
    """
    row = snapshot.get(CURRENT, key)
    mod = 0 if row is None else decode_mod_revision(row, key)
    if row is not None and mod <= revision:
        return row
    return _search(snapshot, [(key, revision, mod)])[0][0]


def next_change(snapshot: Snapshot, key: bytes, revision: int) -> int:
    """Return the revision of a key's first change after ``revision``, or 0.

    Raises:
        StorageError: the backend failed.
    """
    row = snapshot.get(CURRENT, key)
    mod = 0 if row is None else decode_mod_revision(row, key)
    if row is not None and mod <= revision:
        return 0
    return _search(snapshot, [(key, revision, mod)])[0][2]


def _search(snapshot: Snapshot, searches: Sequence[Search]) -> list[Version]:
    """Find historical rows, moving all searches back one step per pass.

    Kernel: ``history_kernel.Join.on_row`` (tests/system/kernels/compare_history.py).
    """
    results = [_ABSENT] * len(searches)
    ends: dict[int, int] = {}
    jumps: list[tuple[int, int]] = []
    """Searches to continue in VERSIONS, each with a fallback change."""
    jumped: set[int] = set()
    for index, (_, _, end) in enumerate(searches):
        if end:
            ends[index] = end
        else:
            jumps.append((index, 0))
    while ends or jumps:
        row_keys = [put_key(end, searches[index][0]) for index, end in ends.items()]
        rows = snapshot.get_many(REPLACED, row_keys)
        older: dict[int, int] = {}
        for (index, end), row in zip(ends.items(), rows, strict=True):
            key, revision, _ = searches[index]
            if row is None:
                # The key was created at ``end``. It may have existed and been deleted
                # earlier, so check VERSIONS.
                results[index] = None, 0, end
                if index not in jumped:
                    jumps.append((index, 0))
                continue
            mod = decode_mod_revision(row, key)
            if mod >= end:
                # Each pass must move back, or the search might never end.
                raise _damaged(snapshot, key, end, "the replaced row is not older")
            if mod <= revision:
                results[index] = row, mod, end
            elif index in jumped or decode_version(row) <= INDEX_EVERY:
                older[index] = mod
            else:
                jumps.append((index, mod))
        for index, end in jumps:
            key, revision, _ = searches[index]
            indexed = next_indexed(snapshot, key, revision)
            if indexed and not (end and end < indexed):
                end = indexed
            # Unless this change precedes the creation we found, the key did not exist
            # at ``revision``.
            if end and not 0 < results[index][2] <= end:
                older[index] = end
        jumped.update(index for index, _ in jumps)
        jumps = []
        ends = older
    return results


def _damaged(snapshot: Snapshot, key: bytes, revision: int, problem: str) -> Exception:
    return damaged(snapshot, Finding(REPLACED, problem, None, key, revision))


def next_indexed(snapshot: Snapshot, key: bytes, revision: int) -> int:
    """Return a key's first change in VERSIONS after ``revision``, or 0.

    Kernel: ``history_kernel.Join.seek_in_tree``
    (tests/system/kernels/compare_history.py).
    """
    lo = version_key(key, revision + 1)
    hi = version_key(key, _REVISION_MAX)
    for pairs in snapshot.scan(VERSIONS, lo, hi, limit=1, chunk=1):
        return split_version_key(pairs[0][0])[1]
    return 0


def find_written_rows(snapshot: Snapshot, changes: Sequence[Change]) -> list[Version]:
    """Return the row written by each consecutive change, and the key's next change.

    For a deletion the row is None.

    Kernel: ``history_kernel.Join.search_group``
    (tests/system/kernels/compare_history.py).

    Raises:
        CorruptionError: a put's row is missing.
        StorageError: the backend failed.
    """
    results = [_ABSENT] * len(changes)
    searches: dict[int, Search] = {}
    newest: dict[bytes, int] = {}
    for index, change in enumerate(changes):
        earlier = newest.get(change.key)
        # This change replaced the row that the earlier one wrote. If only one of them
        # says so, a change between them is lost, and the search finds the row or fails.
        if earlier is not None and (change.replaced or not changes[earlier].deleted):
            searches[earlier] = change.key, changes[earlier].main, change.main
        newest[change.key] = index
    rows = snapshot.get_many(CURRENT, list(newest))
    for (key, index), row in zip(newest.items(), rows, strict=True):
        change = changes[index]
        mod = 0 if row is None else decode_mod_revision(row, key)
        if mod == change.main:
            results[index] = row, mod, 0
        elif not change.deleted:
            searches[index] = key, change.main, mod
    if searches:
        versions = _search(snapshot, list(searches.values()))
        for index, version in zip(searches, versions, strict=True):
            key, main, _ = searches[index]
            if version[1] != main:
                raise _damaged(snapshot, key, main, "the row is missing")
            results[index] = version
    return results


def find_replaced_rows(
    snapshot: Snapshot, changes: Sequence[Change], after: int
) -> list[bytes | None]:
    """Return the row that each change replaced, or None up to revision ``after``.

    Kernel: ``history_kernel.Join.search_group``
    (tests/system/kernels/compare_history.py).

    Raises:
        CorruptionError: a row is missing.
        StorageError: the backend failed.
    """
    results: list[bytes | None] = [None] * len(changes)
    wanted = {i: c for i, c in enumerate(changes) if c.replaced and c.main > after}
    row_keys = [put_key(change.main, change.key) for change in wanted.values()]
    rows = snapshot.get_many(REPLACED, row_keys) if wanted else []
    for (index, change), row in zip(wanted.items(), rows, strict=True):
        if row is None:
            raise _damaged(snapshot, change.key, change.replaced, "the row is missing")
        results[index] = row
    return results
