"""Commits a batch, even if LMDB cannot split one of its pages.

LMDB splits a page of 32 or more nodes in the middle, unless the new node is large or
last. If one half has only tiny keys, the other half can be too large for a page, and
the transaction fails with MDB_PAGE_FULL (``mdb_page_split``, versions 0.9 and 1.0).
A deletion can fail too, because it may replace a separator with a longer one.

The next attempt deletes the rows in a *window* around the failing key and writes them
again, in order and together with the batch. That gives the pages there another shape.
A window grows when it fails again. Once the attempts have cost as much as rewriting
the keyspace would, the window is the whole keyspace. That always succeeds, because
clearing a tree splits nothing, and each row is then the last of its page. The layers of
long keys are not written in order, but none of their keys is tiny.

If the first half fills its page exactly before it overflows, LMDB follows an overwritten
pointer up to 64 KiB past the page, which can crash the process. ``Guard`` then records
the keyspace, and its next batch goes straight to the last resort.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from heapq import merge
from itertools import islice, takewhile
from types import FrameType

import lmdb

from revstore.interfaces.backend import KeyspaceBatch, Pair
from revstore.interfaces.plugin_tools import CHUNK_ITEMS, pause_if_due
from revstore_lmdb import long_keys
from revstore_lmdb.long_keys import Keyspace
from revstore_lmdb.tree_check import Bounds
from revstore_lmdb.writes import (
    NoRoomError,
    apply_changes,
    delete_keys,
    delete_range,
    put_pair,
)

WINDOW_ROWS = 64
"""Rows on each side of a failing key in a new window."""
EVERYTHING: Bounds = (b"", None)


def commit(
    env: lmdb.Environment,
    spaces: Mapping[str, Keyspace],
    keyspaces: Mapping[str, KeyspaceBatch],
    to_rewrite: Iterable[str] = (),
) -> None:
    """Apply the changes in one transaction, rewriting the keyspaces in ``to_rewrite``.

    Raises:
        lmdb.Error: LMDB failed or the map is full; nothing was written.
    """
    windows: defaultdict[str, Windows] = defaultdict(Windows)
    for name in to_rewrite:
        windows[name].bounds = [EVERYTHING]
    name = ""
    while True:
        try:
            with env.begin(write=True) as txn:
                for name, changes in keyspaces.items():
                    if name in windows:
                        with env.begin() as old:
                            windows[name].rewrite(txn, old, spaces[name], changes)
                    else:
                        apply_changes(txn, spaces[name], changes)
            return
        except NoRoomError as exc:
            if windows[name].bounds == [EVERYTHING]:
                raise exc.error from None
            with env.begin() as old:
                windows[name].add(old, spaces[name], keyspaces[name], exc.key)


def keyspace_written_by(frame: FrameType) -> str:
    """Return the keyspace that a frame of ``commit`` is at; empty for other frames."""
    return frame.f_locals.get("name", "") if frame.f_code is commit.__code__ else ""


class Windows:
    """The parts of one keyspace that a batch rewrites."""

    def __init__(self) -> None:
        self.bounds: list[Bounds] = []
        """Sorted and disjoint."""
        self._reach: list[tuple[Bounds, int]] = []
        """Each window as it was added, and its rows on either side of the key."""
        self._spent_rows = 0

    def add(
        self,
        old: lmdb.Transaction[bytes],
        space: Keyspace,
        changes: KeyspaceBatch,
        key: bytes,
    ) -> None:
        """Add a window around a key that failed."""
        failed = (rows for bounds, rows in self._reach if _contains(bounds, key))
        reach = 2 * max(failed, default=WINDOW_ROWS // 2)
        self._spent_rows += len(changes.puts) + len(changes.deletes) + 2 * reach
        self._spent_rows += sum(2 * rows for _, rows in self._reach)
        if self._spent_rows >= old.stat(space.rows)["entries"]:
            self.bounds = [EVERYTHING]
            return
        lo = _key_at(long_keys.walk(old, space, key, reverse=True), reach)
        hi = _key_at(long_keys.walk(old, space, key, reverse=False), reach)
        self._reach.append(((lo or b"", hi), reach))
        self.bounds = _union(bounds for bounds, _ in self._reach)

    def rewrite(
        self,
        txn: lmdb.Transaction[bytes],
        old: lmdb.Transaction[bytes],
        space: Keyspace,
        changes: KeyspaceBatch,
    ) -> None:
        """Apply the changes as ``apply_changes`` does; ``old`` is the last commit."""
        if self.bounds == [EVERYTHING]:
            _check_complete(old, space)
        ranges = _union(changes.delete_ranges)
        for lo, hi in (*self.bounds, *ranges):
            delete_range(txn, space, lo, hi)
        delete_keys(txn, space, changes.deletes)
        puts = dict(changes.puts)
        changed = {*puts, *changes.deletes}
        kept = (
            pair
            for bounds in _difference(self.bounds, ranges)
            for pair in _rows(old, space, bounds)
            if pair[0] not in changed
        )
        for number, pair in enumerate(merge(kept, sorted(puts.items())), 1):
            put_pair(txn, space, *pair)
            if not number % CHUNK_ITEMS:
                pause_if_due()


def _check_complete(txn: lmdb.Transaction[bytes], space: Keyspace) -> None:
    """Raise CorruptedError unless a cursor finds every row, once and in order.

    Clearing a tree resets its row count, so a row that damage hides would otherwise
    vanish without a trace. Deleting row by row keeps the count, and with it the evidence.
    """
    for database in (space.rows, space.layers):
        found, previous = 0, b""
        for key in txn.cursor(database).iternext(True, False):
            if key <= previous:
                raise lmdb.CorruptedError("keys are out of order")
            found, previous = found + 1, key
            if not found % CHUNK_ITEMS:
                pause_if_due()
        if found != txn.stat(database)["entries"]:
            raise lmdb.CorruptedError("rows are missing")


def _rows(
    txn: lmdb.Transaction[bytes], space: Keyspace, bounds: Bounds
) -> Iterator[Pair]:
    lo, hi = bounds
    if not lo and (value := long_keys.get(txn, space, b"")) is not None:
        yield b"", value
    rows = long_keys.walk(txn, space, lo, reverse=False)
    yield from takewhile(lambda pair: hi is None or pair[0] < hi, rows)


def _key_at(rows: Iterator[Pair], position: int) -> bytes | None:
    return next((key for key, _ in islice(rows, position, None)), None)


def _contains(bounds: Bounds, key: bytes) -> bool:
    lo, hi = bounds
    return lo <= key and (hi is None or key < hi)


def _union(ranges: Iterable[Bounds]) -> list[Bounds]:
    """Return the same keys as sorted, disjoint and nonempty ranges."""
    result: list[Bounds] = []
    for lo, hi in sorted(ranges, key=lambda bounds: bounds[0]):
        if hi is not None and hi <= lo:
            continue
        if result and _contains(result[-1], lo):
            lo, end = result.pop()
            hi = None if hi is None or end is None else max(hi, end)
        result.append((lo, hi))
    return result


def _difference(ranges: list[Bounds], holes: list[Bounds]) -> Iterator[Bounds]:
    """Yield the parts of ``ranges`` outside ``holes``; both are from ``_union``."""
    for lo, hi in ranges:
        for start, end in holes:
            if (end is not None and end <= lo) or (hi is not None and hi <= start):
                continue
            if lo < start:
                yield lo, start
            if end is None or (hi is not None and hi <= end):
                break
            lo = end
        else:
            yield lo, hi
