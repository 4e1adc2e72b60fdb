"""Arbitrary-length keys on top of LMDB, which limits keys to 1-511 bytes.

A keyspace consists of two LMDB databases. ``rows`` stores keys of 1 to 510 bytes
unchanged. A longer key is split: its first 510 bytes plus a zero byte form the key of a
*marker* row. Its value is the 8-byte ID of a *layer*, which contains the remainder of
the key. Layers are stored in the second database, ``layers``, prefixed with their ID. A
remainder of up to 502 bytes is stored under ``id + remainder``; a longer one is split
again. All keys in this module are stored keys; see ``padding``.

Invariants:

1. A row is a marker if and only if its key is 511 bytes long, so a marker cannot be
   mistaken for a normal key.
2. A marker sorts right after the key that equals its first 510 bytes, and before any
   larger key, which is exactly where the long keys it represents belong. Expanding each
   marker into its layer therefore yields all keys in order.
3. A remainder has at least one byte, and a layer with a marker is not empty. Deleting
   the last row of a layer also deletes its marker, up to the root.
4. IDs start at 1 and are never reused. ID 0 is reserved for the next ID, the value of
   the empty key, which LMDB does not support, and the spacer of ``free_pages``.
5. A keyspace without long keys has only the ID 0 rows in ``layers``, so reading it
   has no per-row overhead.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING

from lmdb import CorruptedError

from revstore.interfaces.backend import Pair
from revstore_lmdb.padding import PADDING
from revstore_lmdb.pages import NODE_KEY_BYTES_MAX

if TYPE_CHECKING:
    from lmdb import Cursor, Transaction, _Database

    from revstore_lmdb.tree_check import TreeCheck

MARKER_BYTES = NODE_KEY_BYTES_MAX
DIRECT_BYTES_MAX = MARKER_BYTES - 1
"""Longest key that is stored directly. Markers are one byte longer."""
SHORT_BYTES_MAX = DIRECT_BYTES_MAX - len(PADDING)
"""The same limit for a key without its padding."""

ID_BYTES = 8
LAYER_KEY_BYTES_MAX = DIRECT_BYTES_MAX - ID_BYTES

INITIAL_COUNT_ROWS = 16
COUNT_ROWS_MAX = 4096
"""Maximum number of keys to read at a time when counting.

Blocks start small and double, so short ranges do not over-read by much.
"""

NEXT_ID_ROW = bytes(ID_BYTES) + b"n"
EMPTY_KEY_ROW = bytes(ID_BYTES) + b"e"
SPACER_ROW = bytes(ID_BYTES) + b"s"
FIRST_LAYER = (1).to_bytes(ID_BYTES, "big")


class Keyspace:
    """A keyspace's pair of LMDB databases, and the padding of its keys."""

    __slots__ = ("layers", "padding", "rows")

    def __init__(self, rows: _Database, layers: _Database, padding: bytes) -> None:
        self.rows = rows
        self.layers = layers
        self.padding = padding


def has_layers(txn: Transaction[bytes], space: Keyspace) -> bool:
    """Return True if the keyspace has a long key."""
    with txn.cursor(space.layers) as cursor:
        return cursor.set_range(FIRST_LAYER)


def get(txn: Transaction[bytes], space: Keyspace, key: bytes) -> bytes | None:
    """Return the value of a key of any length, or None."""
    if not key:
        return txn.get(EMPTY_KEY_ROW, None, space.layers)
    location = _find(txn, space, key, [])
    return None if location is None else txn.get(location[1], None, location[0])


def put(txn: Transaction[bytes], space: Keyspace, key: bytes, value: bytes) -> None:
    """Put a key of any length."""
    if not key:
        txn.put(EMPTY_KEY_ROW, value, db=space.layers)
        return
    database, prefix, offset = space.rows, b"", 0
    capacity = DIRECT_BYTES_MAX
    while len(key) - offset > capacity:
        marker = prefix + key[offset : offset + capacity] + b"\0"
        layer = txn.get(marker, None, database)
        if layer is None:
            layer = _new_layer(txn, space)
            txn.put(marker, layer, db=database)
        offset += capacity
        database, prefix, capacity = space.layers, layer, LAYER_KEY_BYTES_MAX
    txn.put(prefix + key[offset:], value, db=database)


def delete(txn: Transaction[bytes], space: Keyspace, key: bytes) -> None:
    """Delete a key of any length, and the layers that become empty (invariant 3)."""
    if not key:
        txn.delete(EMPTY_KEY_ROW, db=space.layers)
        return
    trail: list[tuple[_Database, bytes, bytes]] = []
    location = _find(txn, space, key, trail)
    if location is None or not txn.delete(location[1], db=location[0]):
        return
    with txn.cursor(space.layers) as cursor:
        while trail:
            database, marker, layer = trail.pop()
            if cursor.set_range(layer) and cursor.key()[:ID_BYTES] == layer:
                return
            txn.delete(marker, db=database)


def clear(txn: Transaction[bytes], space: Keyspace) -> None:
    """Delete every key, without rearranging any page."""
    next_id = txn.get(NEXT_ID_ROW, None, space.layers)
    txn.drop(space.rows, delete=False)
    txn.drop(space.layers, delete=False)
    if next_id is not None:
        txn.put(NEXT_ID_ROW, next_id, db=space.layers)


def _find(
    txn: Transaction[bytes],
    space: Keyspace,
    key: bytes,
    trail: list[tuple[_Database, bytes, bytes]],
) -> tuple[_Database, bytes] | None:
    """Return the database and row key for ``key``, or None if a marker is missing.

    Each marker visited is appended to ``trail``, along with its layer.
    """
    database, prefix, offset = space.rows, b"", 0
    capacity = DIRECT_BYTES_MAX
    while len(key) - offset > capacity:
        marker = prefix + key[offset : offset + capacity] + b"\0"
        layer = txn.get(marker, None, database)
        if layer is None:
            return None
        trail.append((database, marker, layer))
        offset += capacity
        database, prefix, capacity = space.layers, layer, LAYER_KEY_BYTES_MAX
    return database, prefix + key[offset:]


def _new_layer(txn: Transaction[bytes], space: Keyspace) -> bytes:
    layer = txn.get(NEXT_ID_ROW, FIRST_LAYER, space.layers)
    txn.put(NEXT_ID_ROW, _next_id(layer), db=space.layers)
    return layer


def _next_id(layer: bytes) -> bytes:
    return (int.from_bytes(layer, "big") + 1).to_bytes(ID_BYTES, "big")


def seek_forward(
    cursor: Cursor[bytes], lo: bytes, prefix: bytes = b"", offset: int = 0
) -> Iterator[Pair]:
    """Yield rows starting at ``prefix + lo[offset:]``, including markers."""
    found = cursor.set_range(row_bound(prefix, lo, offset))
    return cursor.iternext(True, True) if found else iter(())


def seek_reverse(
    cursor: Cursor[bytes], hi: bytes | None, prefix: bytes = b"", offset: int = 0
) -> Iterator[Pair]:
    """Yield the rows before ``prefix + hi[offset:]`` in reverse, including markers.

    If a marker covers ``hi`` itself, it is yielded first.
    """
    end = _end_of(hi, prefix, offset)
    if end is None or not cursor.set_range(end[:MARKER_BYTES]):
        found = cursor.last()
    else:
        found = cursor.key() < end or cursor.prev()
    return cursor.iterprev(True, True) if found else iter(())


def _end_of(hi: bytes | None, prefix: bytes, offset: int) -> bytes | None:
    """Return the exclusive bound of the row keys that ``seek_reverse`` yields."""
    if hi is not None:
        bound = row_bound(prefix, hi, offset)
        return bound + b"\0" if len(bound) == MARKER_BYTES else bound
    return _next_id(prefix) if prefix else None


def row_bound(prefix: bytes, bound: bytes, offset: int = 0) -> bytes:
    """Return the row key for ``bound``, or the marker that covers it."""
    capacity = DIRECT_BYTES_MAX - len(prefix)
    if len(bound) - offset > capacity:
        return prefix + bound[offset : offset + capacity] + b"\0"
    return prefix + bound[offset:]


def count(
    txn: Transaction[bytes], space: Keyspace, lo: bytes, hi: bytes | None, limit: int
) -> tuple[int, bytes | None]:
    """Count keys with lo <= key < hi, where lo < hi; see ``Snapshot.count_some``.

    Also returns the key to resume from.
    """
    total = int(not lo and txn.get(EMPTY_KEY_ROW, None, space.layers) is not None)
    layered = has_layers(txn, space)
    # No key sorts between the empty key and a single zero byte.
    if lo <= space.padding + b"\0" and hi is None and not layered:
        return total + txn.stat(space.rows)["entries"], None
    keys: Iterator[bytes]
    if layered:
        keys = (key for key, _ in walk(txn, space, lo, reverse=False))
    else:
        cursor = txn.cursor(space.rows)
        found = cursor.set_range(row_bound(b"", lo))
        keys = cursor.iternext(True, False) if found else iter(())
    size = INITIAL_COUNT_ROWS
    while block := list(islice(keys, size)):
        if hi is not None and block[-1] >= hi:
            return total + bisect_left(block, hi), None
        total += len(block)
        if block[-1] < lo:
            raise CorruptedError("keys are out of order")
        if total >= limit:
            return total, block[-1] + b"\0"
        size = min(2 * size, COUNT_ROWS_MAX, limit)
    return total, None


class _Level:
    """Traversal state for one layer, or for the root."""

    __slots__ = ("bound", "path_bytes", "prefix", "rows")

    def __init__(
        self,
        rows: Iterator[Pair],
        prefix: bytes,
        bound: bytes | None,
        path_bytes: int,
    ) -> None:
        self.rows = rows
        self.prefix = prefix
        self.bound = bound
        """The full bound if it extends into this level, else None. Slicing it at every
        level would take quadratic time, so we skip ``path_bytes`` instead."""
        self.path_bytes = path_bytes
        """Length of the key prefix stored in the levels above."""

    def take_bound(self, marker: bytes) -> bytes | None:
        """Return the bound if it continues in this marker's layer, as only the first
        marker's can."""
        bound, self.bound = self.bound, None
        capacity = DIRECT_BYTES_MAX - len(self.prefix)
        if bound is None or len(bound) - self.path_bytes <= capacity:
            return None
        is_covered = marker == row_bound(self.prefix, bound, self.path_bytes)
        return bound if is_covered else None


def walk(
    txn: Transaction[bytes],
    space: Keyspace,
    bound: bytes | None,
    reverse: bool,
    rows_check: TreeCheck | None = None,
    layers_check: TreeCheck | None = None,
) -> Iterator[Pair]:
    """Yield pairs starting at ``bound`` or, in reverse, the pairs below it.

    Uses an explicit stack and a shared path buffer, because a 2 MiB key spans about
    4,000 layers.
    """
    path = bytearray()
    stack = [_enter(txn, space.rows, b"", bound, 0, reverse, rows_check)]
    cursor = txn.cursor(space.layers)
    while stack:
        level = stack[-1]
        prefix = level.prefix
        skip = len(prefix)
        del path[level.path_bytes :]
        for row, value in level.rows:
            if skip and row[:skip] != prefix:
                stack.pop()
                break
            if len(row) != MARKER_BYTES:
                yield bytes(path) + row[skip:] if skip else row, value
                continue
            if len(value) != ID_BYTES or value <= prefix:
                # A layer is newer than its parent, so this would be a cycle.
                raise CorruptedError("a marker points to an invalid layer")
            path += row[skip:-1]
            inner = level.take_bound(row) if level.bound else None
            layer = _skip_chain(cursor, value, inner, path, layers_check)
            if inner is None and (only := _only_row(cursor, layer, layers_check)):
                key = bytes(path) + only[0][ID_BYTES:]
                del path[level.path_bytes :]
                yield key, only[1]
                continue
            stack.append(
                _enter(
                    txn, space.layers, layer, inner, len(path), reverse, layers_check
                )
            )
            break
        else:
            stack.pop()


def _skip_chain(
    cursor: Cursor[bytes],
    first: bytes,
    bound: bytes | None,
    path: bytearray,
    check: TreeCheck | None,
) -> bytes:
    """Add adjacent layers that hold only a marker to ``path``; return the next layer.

    Nearly all of a huge key is such a chain, which needs only one seek and one check.
    The cursor ends up on the first row of the layer that is returned.
    """
    layer, skipped = first, 0
    cursor.set_range(layer)
    row = cursor.key()
    while len(row) == MARKER_BYTES and row[:ID_BYTES] == layer:
        if bound is not None and row != row_bound(layer, bound, len(path)):
            break
        piece, child = row[ID_BYTES:-1], cursor.value()
        row = cursor.key() if child > layer and cursor.next() else b""
        if row[:ID_BYTES] != child:
            cursor.set_range(layer)
            break
        path += piece
        layer, skipped = child, skipped + 1
    if skipped and check:
        check.confirm(first, layer, skipped)
    return layer


def _only_row(
    cursor: Cursor[bytes], layer: bytes, check: TreeCheck | None
) -> Pair | None:
    """Return the row at the cursor, if it is all that a layer has and is no marker.

    Long keys mostly differ in their first 510 bytes, so each has a layer to itself.
    """
    row = cursor.key()
    if len(row) == MARKER_BYTES or row[:ID_BYTES] != layer:
        return None
    value = cursor.value()
    if cursor.next() and cursor.key()[:ID_BYTES] <= layer:
        return None
    if check:
        check.confirm(layer, _next_id(layer), 1)
    return row, value


def _enter(
    txn: Transaction[bytes],
    database: _Database,
    prefix: bytes,
    bound: bytes | None,
    path_bytes: int,
    reverse: bool,
    check: TreeCheck | None,
) -> _Level:
    cursor = txn.cursor(database)
    lo, hi = b"", None
    if reverse:
        rows = seek_reverse(cursor, bound, prefix, path_bytes)
        hi = _end_of(bound, prefix, path_bytes)
    else:
        rows = seek_forward(cursor, bound or b"", prefix, path_bytes)
        lo = row_bound(prefix, bound or b"", path_bytes)
    if check:
        rows = check.confirmed(rows, lo, hi, reverse)
    return _Level(rows, prefix, bound, path_bytes)
