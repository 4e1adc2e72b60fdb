"""Commits the changes of a batch.

The order is defined by B-02.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Mapping, Sequence
from operator import itemgetter

import lmdb

from revstore.interfaces.backend import VALUE_BYTES_MAX, KeyspaceBatch, Pair, SortedRows
from revstore.interfaces.backend_tools import paced, prefixed, survey
from revstore.interfaces.plugin_tools import chunks, native, pause_if_due
from revstore_lmdb import long_keys
from revstore_lmdb.long_keys import SHORT_BYTES_MAX, Keyspace
from revstore_lmdb.padding import pad, pad_range

DELETE_ROWS_MAX = 1000
DELETE_BYTES_MAX = 4 * 1024 * 1024
"""Limits on the keys that a range delete collects in one pass."""

_get_key = itemgetter(0)


def commit(
    env: lmdb.Environment,
    spaces: Mapping[str, Keyspace],
    keyspaces: Mapping[str, KeyspaceBatch],
) -> float:
    """Apply range deletes, then deletes, then puts (B-02), in one transaction.

    Returns the seconds that the disk took to write its pages.

    Raises:
        lmdb.Error: LMDB failed or the map is full; nothing was written.
    """
    with env.begin(write=True) as txn:
        for name, changes in keyspaces.items():
            space = spaces[name]
            for lo, hi in changes.delete_ranges:
                if hi is None or lo < hi:
                    _delete_range(txn, space, *pad_range(space.padding, lo, hi))
            _delete_keys(txn, space, changes.deletes)
            if puts := changes.read_puts():
                _put_all(txn, space, puts)
        started_at = native.perf_counter()
    return native.perf_counter() - started_at


def try_append(
    env: lmdb.Environment, spaces: Mapping[str, Keyspace], parts: Sequence[SortedRows]
) -> bool:
    """Append rows in one transaction, or write nothing and return False.

    That happens if a row needs ``commit`` or its checks, or if the map is full.

    Raises:
        lmdb.Error: LMDB failed; nothing was written.
    """
    if not all(part.keyspace in spaces and _is_plain(part) for part in parts):
        return False
    try:
        with env.begin(write=True) as txn:
            for part in parts:
                space = spaces[part.keyspace]
                with txn.cursor(space.rows) as cursor:
                    given, added = cursor.putmulti(
                        part.pairs(space.padding), append=True
                    )
                if added != given:
                    raise lmdb.KeyExistsError("a key is not above the last one")
                pause_if_due()
    except (lmdb.KeyExistsError, lmdb.MapFullError):
        return False
    return True


def _is_plain(rows: SortedRows) -> bool:
    has_short_keys = rows.key_bytes_min > 0 and rows.key_bytes_max <= SHORT_BYTES_MAX
    return has_short_keys and rows.size_bytes <= VALUE_BYTES_MAX


def _delete_keys(
    txn: lmdb.Transaction[bytes], space: Keyspace, keys: Sequence[bytes]
) -> None:
    rows = space.rows
    padding = space.padding
    for key in paced(keys):
        if 0 < len(key) <= SHORT_BYTES_MAX:
            txn.delete(padding + key, b"", rows)
        else:
            long_keys.delete(txn, space, pad(padding, key))


def _put_all(
    txn: lmdb.Transaction[bytes], space: Keyspace, puts: Sequence[Pair]
) -> None:
    padding = space.padding
    if not is_appendable(puts):
        puts = _put_special_keys(txn, space, puts)
    with txn.cursor(space.rows) as cursor:
        # Appending fills pages completely; other inserts leave them half empty. In
        # append mode LMDB silently drops a key that is out of order, so use it only for
        # keys after the last row.
        last = cursor.key() if cursor.last() else b""
        split = bisect_right(puts, last, key=lambda pair: padding + pair[0])
        consumed = 0
        for start, stop, append in ((0, split, False), (split, len(puts), True)):
            for part in chunks(puts, start, stop):
                rows = prefixed(padding, part)
                consumed += cursor.putmulti(rows, append=append)[0]
    if consumed != len(puts):
        raise lmdb.Error(f"only {consumed} of {len(puts)} rows were written")


def _put_special_keys(
    txn: lmdb.Transaction[bytes], space: Keyspace, puts: Sequence[Pair]
) -> list[Pair]:
    """Write the empty and long keys; return the remaining pairs, sorted.

    Sorted keys share pages. Each key is put once, because LMDB would keep the pages of
    a large value that is replaced by a smaller one in the same transaction.
    """
    direct: list[Pair] = []
    for pair in dict(puts).items():
        if 0 < len(pair[0]) <= SHORT_BYTES_MAX:
            direct.append(pair)
        else:
            long_keys.put(txn, space, pad(space.padding, pair[0]), pair[1])
    return sorted(direct, key=_get_key)


def is_appendable(puts: Sequence[Pair]) -> bool:
    """Return True if the keys are sorted, unique, and supported by LMDB directly."""
    found = survey(puts)
    return found.is_ascending and found.key_bytes_max <= SHORT_BYTES_MAX


def _delete_range(
    txn: lmdb.Transaction[bytes], space: Keyspace, lo: bytes, hi: bytes | None
) -> None:
    """Delete the stored keys with lo <= key < hi."""
    if not lo and hi is None:
        long_keys.clear(txn, space)
        return
    if not lo:
        long_keys.delete(txn, space, b"")
    if long_keys.has_layers(txn, space):
        _delete_range_layered(txn, space, lo, hi)
        return
    with txn.cursor(space.rows) as cursor:
        cursor.set_range(long_keys.row_bound(b"", lo))
        key = cursor.key()
        while key and (hi is None or key < hi):
            if not cursor.delete():
                raise lmdb.CorruptedError("a row cannot be deleted")
            key = cursor.key()


def _delete_range_layered(
    txn: lmdb.Transaction[bytes], space: Keyspace, lo: bytes, hi: bytes | None
) -> None:
    """Delete key by key, since each delete may remove layers."""
    while True:
        to_delete: list[bytes] = []
        bytes_left = DELETE_BYTES_MAX
        for key, _ in long_keys.walk(txn, space, lo, reverse=False):
            if hi is not None and key >= hi:
                break
            to_delete.append(key)
            bytes_left -= len(key)
            if len(to_delete) == DELETE_ROWS_MAX or bytes_left < 0:
                break
        if not to_delete:
            return
        if to_delete[-1] < lo:
            raise lmdb.CorruptedError("keys are out of order")
        for key in paced(to_delete):
            long_keys.delete(txn, space, key)
        lo = to_delete[-1] + b"\0"
