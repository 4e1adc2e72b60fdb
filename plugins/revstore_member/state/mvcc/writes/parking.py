"""Turns a batch that moves rows into one that parks them; see ``rows.parked``.

A store's batches describe the rows as ``ParkedView`` shows them. A row stops being
parked when compaction deletes it, or when a put needs its place in CURRENT.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from operator import itemgetter

from revstore.common.gil import paced
from revstore.interfaces.backend import Pair, WriteBatch
from revstore_member.state.mvcc.bulk.batches import read_rows
from revstore_member.state.mvcc.checks.checked_view import CheckedView
from revstore_member.state.mvcc.checks.checksums import checksums, encode_checksum, seal
from revstore_member.state.mvcc.checks.findings import row_finding
from revstore_member.state.mvcc.rows.parked import Mark, ParkedView
from revstore_member.state.mvcc.tables import (
    CURRENT,
    PARKED,
    REPLACED,
    put_key,
    user_key,
)

_get_key = itemgetter(0)


def park(
    batch: WriteBatch, view: CheckedView, revisions: Mapping[bytes, int]
) -> Iterator[tuple[list[Pair], list[int]]]:
    """Keep the rows of these keys, which the batch deletes at these revisions.

    Yields, in chunks, the rows that REPLACED gains and their checksums. The batch is
    complete after the last. Raises: StorageError.
    """
    is_sealed = view.ledger.sealed
    current = batch.keyspace(CURRENT)
    stubs = batch.keyspace(REPLACED).puts
    marks = batch.keyspace(PARKED).puts
    current.deletes = [key for key in paced(current.deletes) if key not in revisions]
    for pairs in read_rows(view, CURRENT, list(revisions)):
        moved = [(put_key(revisions[key], key), row) for key, row in pairs]
        sums = checksums(REPLACED, moved)
        for (row_key, _), checksum in zip(moved, sums, strict=True):
            stubs.append((row_key, encode_checksum(checksum) if is_sealed else b""))
        plain = [(key, Mark(revisions[key], len(row)).encode()) for key, row in pairs]
        marks += seal(PARKED, plain, has_suffix=is_sealed).rows
        yield moved, sums
    stubs.sort(key=_get_key)
    marks.sort(key=_get_key)


def release(batch: WriteBatch, view: ParkedView) -> list[bytes]:
    """Adapt a batch to the rows that are parked; return the keys that lose their mark.

    Raises: StorageError.
    """
    current = batch.keyspace(CURRENT)
    replaced = batch.keyspace(REPLACED)
    compacted = set(_compacted_keys(view, paced(replaced.deletes)))
    rewritten = set()
    for key, _ in paced(current.puts):
        if (mark := view.mark(key)) is None:
            continue
        rewritten.add(key)
        if key not in compacted:
            row_key = put_key(mark.revision, key)
            row = view.get(REPLACED, row_key)
            if row is None:
                raise row_finding(REPLACED, row_key, "the row is missing").error()
            replaced.puts.append((row_key, row))
    replaced.puts.sort(key=_get_key)
    # A batch deletes a key that is already deleted, if that came and went in between.
    deleted = [key for key in paced(current.deletes) if view.mark(key) is None]
    current.deletes = sorted([*deleted, *(compacted - rewritten)])
    return sorted(compacted | rewritten)


def _compacted_keys(view: ParkedView, row_keys: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the keys whose stubs are among these rows of REPLACED."""
    for row_key in row_keys:
        key = user_key(row_key)
        mark = view.mark(key)
        # Otherwise the row is one of the key's older versions.
        if mark is not None and put_key(mark.revision, key) == row_key:
            yield key
