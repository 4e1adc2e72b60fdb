"""Reads a keyspace of layout 1 for its conversion.

The padding moves the points at which long keys are cut, so whole keys are copied
instead of LMDB's rows.
"""

from __future__ import annotations

from collections.abc import Iterator

import lmdb

from revstore.interfaces.backend import Pair
from revstore_lmdb import long_keys
from revstore_lmdb.long_keys import ID_BYTES, Keyspace

FAILED_SPLIT = (lmdb.PageFullError, lmdb.CorruptedError)
"""A failed split can overwrite LMDB's own list of nodes, which looks like damage."""
REWRITE_FILES = "rewrite-*"
"""A store of layout 1 can have such a file, left by a crash in a page split."""


def read_whole(txn: lmdb.Transaction[bytes], space: Keyspace) -> Iterator[Pair]:
    """Yield every pair in order, or raise CorruptedError.

    The copy gets new row counts, so a row that damage hides would leave no trace.
    """
    if (value := long_keys.get(txn, space, b"")) is not None:
        yield b"", value
    found = int(value is not None)
    previous = b""
    for pair in long_keys.walk(txn, space, b"", reverse=False):
        if pair[0] <= previous:
            raise lmdb.CorruptedError("keys are out of order")
        previous = pair[0]
        found += 1
        yield pair
    if found != _recorded_pairs(txn, space):
        raise lmdb.CorruptedError("rows are missing")


def _recorded_pairs(txn: lmdb.Transaction[bytes], space: Keyspace) -> int:
    """Return LMDB's count of the rows, without those that hold no value."""
    rows: int = txn.stat(space.rows)["entries"] + txn.stat(space.layers)["entries"]
    if txn.get(long_keys.NEXT_ID_ROW, None, space.layers) is not None:
        rows -= 1
    # Each layer has one marker. Counting the layers also reveals a lost marker.
    previous = bytes(ID_BYTES)
    for row in txn.cursor(space.layers).iternext(True, False):
        if row[:ID_BYTES] > previous:
            previous = row[:ID_BYTES]
            rows -= 1
    return rows
