"""LMDB read views, each backed by a single read transaction.

Invariants:

1. ``get`` is the store's hottest path: it uses one stack frame and skips checks that
   LMDB already does. Errors are raised inside LMDB and translated afterwards.
2. py-lmdb crashes if a transaction ends, or its file is unmapped, during a read on
   another thread. Every read therefore holds ``lock``, and so does the code that ends
   or replaces the transaction. ``with`` releases it even if a signal handler raises.
3. Only ``bytes`` are returned (B-08): transactions are opened without ``buffers=True``.
4. A scan returns rows only after ``TreeCheck`` has confirmed that it skipped none.
5. py-lmdb frees a reader slot only with the transaction object, so neither a closed
   view nor a suspended scan refers to it.
6. Public methods add and remove the ``padding``; private ones take stored keys, except
   in the section on reads without readahead.
7. While the map has a ``prefetcher``, readahead is off, and a read first requests its
   own pages. That can change while a view is open, so each read tests it, without a call.
"""

from __future__ import annotations

import sys
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import chain, count, islice, takewhile
from operator import itemgetter
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar
from weakref import proxy

import lmdb

from revstore.errors import StorageError, UsageError
from revstore.interfaces.backend import PLACE, Pair, Snapshot
from revstore.interfaces.plugin_tools import native
from revstore_lmdb import long_keys
from revstore_lmdb.environment import OldFile
from revstore_lmdb.guard import Guard
from revstore_lmdb.long_keys import (
    DIRECT_BYTES_MAX,
    EMPTY_KEY_ROW,
    FIRST_LAYER,
    SHORT_BYTES_MAX,
    Keyspace,
)
from revstore_lmdb.padding import (
    database_names,
    pad,
    pad_range,
    unpad,
    unpad_keys,
    unpad_rows,
)
from revstore_lmdb.page_map import WALK, PageMap
from revstore_lmdb.pages import WHOLE_VALUE, Tree
from revstore_lmdb.tree_check import TreeCheck, read_tree

if TYPE_CHECKING:
    from revstore_lmdb import walk_kernel

T = TypeVar("T")

INITIAL_BLOCK_ROWS = 8
BLOCK_GROWTH = 4
"""A scan's first block is small, so that short scans waste little."""
BLOCK_BYTES_MAX = 4 * 1024 * 1024
"""Approximate cap on a scan block's size, which matters for large values."""
LOOKUP_KEYS = 256
"""The number of keys whose pages ``get_many`` requests at a time."""

_FAILURES = (lmdb.Error, ReferenceError, ValueError)
"""An ended transaction and a closed ``PageMap`` raise the last two."""

_numbers = count()
_get_key = itemgetter(0)


class _Ended:
    """Stands in for the transaction of a view that has ended (invariant 5)."""

    def abort(self) -> None:
        """Do nothing."""

    def __getattr__(self, name: str) -> NoReturn:
        raise lmdb.Error("the transaction has ended")


_ENDED: Any = _Ended()


class LmdbSnapshot(Snapshot):
    """A read transaction and the databases to use with it."""

    def __init__(
        self,
        txn: lmdb.Transaction[bytes],
        spaces: dict[str, Keyspace],
        mapped: PageMap | None,
        guard: Guard,
        read_error: Callable[[Exception], StorageError],
        drop_old_files: Callable[[], None],
    ) -> None:
        self._read_error = read_error
        self._drop_old_files = drop_old_files
        self.guard = guard
        """After a crash inside LMDB, the handler finds it through this view's frame."""
        self.file_bytes = guard.size_bytes
        """The file's size when this view was opened."""
        self.may_be_cut_off = False
        self._layered: dict[str, bool] = {}
        self._resume: tuple[bytes | None, int] = (None, 0)
        """The end of the last forward block, and the size of the next, for paging."""
        self.closed_reason = ""
        """Why the read view is closed; empty if it is still usable."""
        self.has_ended = False
        """True once the transaction has ended, which can be later than closing."""
        self.old_file: OldFile | None = None
        """The file that this view reads, unless it is the current one."""
        self.number = next(_numbers)
        self.lock = native.RLock()
        self.bind(txn, spaces, mapped)

    def bind(
        self,
        txn: lmdb.Transaction[bytes],
        spaces: dict[str, Keyspace],
        mapped: PageMap | None,
    ) -> None:
        """Switch to another transaction that sees the same data (invariant 2)."""
        self.txn = txn
        self.commit_id = txn.id()
        """The commit that this view reads. Unlike ``txn``, it needs no ``lock``."""
        self._spaces = spaces
        self._mapped = mapped
        self._checks: dict[lmdb._Database, TreeCheck] = {}
        self._trees: dict[str, walk_kernel.Tree] = {}
        """By keyspace, the kernel's ``Tree`` of its rows."""
        self._rows = {name: space.rows for name, space in spaces.items()}

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        """See ``Snapshot.get``."""
        if self.closed_reason:
            raise StorageError(self.closed_reason)
        try:
            with self.lock:
                space = self._spaces[keyspace]
                if self._mapped is not None and self._mapped.prefetcher is not None:
                    self._prefetch_large_value(keyspace, key)
                if 0 < len(key) <= SHORT_BYTES_MAX:
                    return self.txn.get(space.padding + key, None, space.rows)
                return long_keys.get(self.txn, space, pad(space.padding, key))
        except KeyError:
            self._space(keyspace)  # It raises the error for an undeclared keyspace.
            raise
        except lmdb.Error as exc:
            self._fail(exc)

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        """See ``Snapshot.get_many``."""
        padding = self._space(keyspace).padding
        if self._mapped is not None and self._mapped.prefetcher is not None:
            if len(keys) > LOOKUP_KEYS:
                return self._get_in_parts(keyspace, keys)
            self._prefetch_keys(keyspace, keys)
        if not (keys and all(keys) and max(map(len, keys)) <= SHORT_BYTES_MAX):
            return [self.get(keyspace, key) for key in keys]
        try:
            with self.lock:
                get, rows = self.txn.get, self._rows[keyspace]
                return [get(padding + key, None, rows) for key in keys]
        except lmdb.Error as exc:
            self._fail(exc)

    def scan(
        self,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        *,
        reverse: bool = False,
        limit: int = 0,
        chunk: int = 1000,
    ) -> Iterator[list[Pair]]:
        """See ``Snapshot.scan``."""
        padding = self._space(keyspace).padding
        lo, hi = pad_range(padding, lo, hi)
        if hi is not None and lo >= hi:
            return iter(())
        if reverse:
            return self._scan_reverse(keyspace, lo, hi, limit, chunk)
        return self._scan_forward(keyspace, lo, hi, limit, chunk)

    def count_some(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> tuple[int, bytes | None]:
        """See ``Snapshot.count_some``; reads no values."""
        padding = self._space(keyspace).padding
        prefetcher = self._mapped and self._mapped.prefetcher
        # LMDB knows the size of a whole keyspace. For a part, ``long_keys.count`` reads
        # past the end, where each page would be a miss.
        if prefetcher and (lo > b"\0" or hi is not None):
            keys = self.scan_keys(keyspace, lo, hi, limit)
            return len(keys), keys[-1] + b"\0" if keys and len(keys) == limit else None
        lo, hi = pad_range(padding, lo, hi)
        if hi is not None and lo >= hi:
            return 0, None
        try:
            with self.lock:
                space = self._spaces[keyspace]
                total, resume = long_keys.count(self.txn, space, lo, hi, limit)
            return total, None if resume is None else unpad(padding, resume)
        except lmdb.Error as exc:
            self._fail(exc)

    def scan_keys(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> list[bytes]:
        """See ``Snapshot.scan_keys``; reads no values."""
        padding = self._space(keyspace).padding
        if self._mapped is not None and self._mapped.prefetcher is not None:
            # LMDB looks at the first page of each large value; the kernel does not.
            if lo and self._has_large_values(keyspace):
                found = self._scan_keys_in_leaves(keyspace, lo, hi, limit)
                if found is not None:
                    return found
            self._prefetch(keyspace, *pad_range(padding, lo, hi), limit, value_pages=1)
        try:
            with self.lock:
                space = self._spaces[keyspace]
                if lo and not self._is_layered(self.txn, keyspace, space):
                    lo, hi = pad_range(space.padding, lo, hi)
                    keys: list[bytes] = []
                    cursor = self.txn.cursor(space.rows)
                    if cursor.set_range(long_keys.row_bound(b"", lo)):
                        for key in islice(cursor.iternext(True, False), limit):
                            if hi is not None and key >= hi:
                                break
                            keys.append(key)
                    end = keys[-1] + b"\0" if keys and len(keys) == limit else hi
                    self._confirm(keyspace, lo, end, len(keys))
                    return unpad_keys(space.padding, keys)
        except _FAILURES as exc:
            self._fail(exc)
        return super().scan_keys(keyspace, lo, hi, limit)

    def get_neighbors(
        self, keyspace: str, key: bytes
    ) -> tuple[Pair | None, Pair | None]:
        """See ``Snapshot.get_neighbors``; one seek, unless a neighbor's key is long."""
        if self.closed_reason or keyspace not in self._rows:
            self._space(keyspace)
        if not 0 < len(key) <= SHORT_BYTES_MAX:
            return super().get_neighbors(keyspace, key)
        try:
            with self.lock:
                space = self._spaces[keyspace]
                padding = space.padding
                cursor = self.txn.cursor(space.rows)
                after = cursor.item() if cursor.set_range(padding + key) else None
                if cursor.prev() if after else cursor.last():
                    before = cursor.item()
                elif (empty := long_keys.get(self.txn, space, b"")) is None:
                    before = None
                else:
                    before = b"", empty
        except lmdb.Error as exc:
            self._fail(exc)
        if (not before or len(before[0]) <= DIRECT_BYTES_MAX) and (
            not after or len(after[0]) <= DIRECT_BYTES_MAX
        ):
            # As in ``unpad_rows``, whose call would slow down every miss.
            return (
                before and (before[0].removeprefix(padding), before[1]),
                after and (after[0].removeprefix(padding), after[1]),
            )
        return super().get_neighbors(keyspace, key)

    def lend_rows(
        self,
        keyspace: str,
        starts: list[bytes],
        hi: bytes | None,
        limit: int,
        use: Callable[[memoryview, list[bytes]], T],
    ) -> T | None:
        """See ``Snapshot.lend_rows``. Declines near a long key or a doubtful page.

        Without readahead, it also declines a long run that may have large values. A
        count does not read them and a list does, but only ``use`` knows which this is.
        The caller then turns to ``scan_keys`` or ``scan``.
        """
        if self.closed_reason or keyspace not in self._rows:
            self._space(keyspace)
        try:
            with self.lock:
                if WALK.code is None or (mapped := self._mapped) is None:
                    return None
                # ``_copy_keys`` reads only leaves, which its caller has requested.
                if mapped.prefetcher is not None and use is not _copy_keys:
                    if limit != 1 and self._has_large_values(keyspace):
                        return None
                    self._prefetch_runs(keyspace, starts, hi, limit)
                tree = self._trees.get(keyspace) or self._open_tree(keyspace, mapped)
                runs = tree.locate(mapped.data, starts, hi, limit)
                if isinstance(runs, str):
                    WALK.decline(runs)
                    return None
                result = use(mapped.data, runs)
                # The view may have ended before the lock was taken, or on this thread
                # since. Its pages could then have been reused.
                self.txn.id()
                return result
        except _FAILURES as exc:
            self._fail(exc)

    def lend_trees(
        self, keyspaces: Sequence[str], use: Callable[[memoryview, list[object]], T]
    ) -> T | None:
        """See ``Snapshot.lend_trees``.

        ``use`` may release the GIL: ``lock`` keeps the transaction and the map alive
        (invariant 2). It must be a kernel, so that ``guard`` recognizes a fault in it.
        """
        for keyspace in keyspaces:
            self._space(keyspace)
        try:
            with self.lock:
                if WALK.code is None or (mapped := self._mapped) is None:
                    return None
                if mapped.prefetcher is not None:
                    return None  # ``use`` would fault its pages in one by one.
                trees = [
                    self._trees.get(keyspace) or self._open_tree(keyspace, mapped)
                    for keyspace in keyspaces
                ]
                result = use(mapped.data, [tree.capsule for tree in trees])
                self.txn.id()  # See ``lend_rows``.
                return result
        except _FAILURES as exc:
            self._fail(exc)

    def _open_tree(self, keyspace: str, mapped: PageMap) -> walk_kernel.Tree:
        check = self._check(keyspace, self._rows[keyspace])
        assert check is not None
        tree = self._compile(check, mapped, self._spaces[keyspace].padding)
        self._trees[keyspace] = tree
        return tree

    def _compile(
        self, check: TreeCheck, mapped: PageMap, padding: bytes
    ) -> walk_kernel.Tree:
        assert WALK.code is not None
        root, depth = check.tree.root, check.tree.depth
        # It needs the file's size, because reading beyond the end would fault.
        return WALK.code.Tree(
            mapped.layout, self.file_bytes, root, depth, padding, self.txn.id()
        )

    def _scan_forward(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int, chunk: int
    ) -> Iterator[list[Pair]]:
        remaining = limit or sys.maxsize
        resume_key, resume_size = self._resume
        size = min(chunk, resume_size if lo == resume_key else INITIAL_BLOCK_ROWS)
        rows: Iterator[Pair] = iter(())
        binding = None
        while remaining:
            padding = self._space(keyspace).padding
            try:
                with self.lock:
                    if binding is not self._checks:
                        binding = self._checks  # ``bind`` replaces it.
                        rows = self._rows_from(keyspace, lo)
                    wanted = min(size, remaining)
                    block = self._take(rows, wanted, keyspace, lo, hi, reverse=False)
                    if hi is not None and block and block[-1][0] >= hi:
                        block = block[: bisect_left(block, hi, key=_get_key)]
                    is_last = len(block) < wanted
                    end = hi if is_last else block[-1][0] + b"\0"
                    has_empty_key = bool(block) and not block[0][0]
                    self._confirm(keyspace, lo, end, len(block) - has_empty_key)
            except _FAILURES as exc:
                self._fail(exc)
            if not block:
                return
            remaining = 0 if is_last else remaining - len(block)
            lo = block[-1][0] + b"\0"
            if not is_last:
                size = _next_size(block, size, chunk)
                self._resume = lo, size
            yield unpad_rows(padding, block)

    def _scan_reverse(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int, chunk: int
    ) -> Iterator[list[Pair]]:
        remaining = limit or sys.maxsize
        size = min(chunk, INITIAL_BLOCK_ROWS)
        rows: Iterator[Pair] = iter(())
        binding = None
        while remaining:
            padding = self._space(keyspace).padding
            try:
                with self.lock:
                    if binding is not self._checks:
                        binding = self._checks  # ``bind`` replaces it.
                        rows = self._rows_below(keyspace, lo, hi)
                    wanted = min(size, remaining)
                    block = self._take(rows, wanted, keyspace, lo, hi, reverse=True)
                    if block and block[-1][0] < lo:
                        block = [pair for pair in block if pair[0] >= lo]
                    is_last = len(block) < wanted
                    start = lo if is_last else block[-1][0]
                    has_empty_key = bool(block) and not block[-1][0]
                    self._confirm(keyspace, start, hi, len(block) - has_empty_key)
            except _FAILURES as exc:
                self._fail(exc)
            if not block:
                return
            remaining = 0 if is_last else remaining - len(block)
            hi = block[-1][0]
            if remaining:
                size = _next_size(block, size, chunk)
            yield unpad_rows(padding, block)
            if not hi:
                return

    def _take(
        self,
        rows: Iterator[Pair],
        wanted: int,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        reverse: bool,
    ) -> list[Pair]:
        """Read a scan's next block, which may run past the end of its range."""
        if self._mapped is None or self._mapped.prefetcher is None:
            return list(islice(rows, wanted))
        self._prefetch(keyspace, lo, hi, wanted, reverse=reverse)
        block = islice(rows, wanted)
        # Stop at the end of the range, since each further page would be a miss.
        if reverse:
            return list(takewhile(lambda row: row[0] >= lo, block))
        if hi is not None:
            return list(takewhile(lambda row: row[0] < hi, block))
        return list(block)

    def _rows_from(self, keyspace: str, lo: bytes) -> Iterator[Pair]:
        txn, space = self.txn, self._space(keyspace)
        if self._is_layered(txn, keyspace, space):
            rows = self._walk(keyspace, lo, reverse=False)
        else:
            rows = long_keys.seek_forward(txn.cursor(space.rows), lo)
        if not lo and (row := self._empty_key_row(keyspace)):
            return chain([row], rows)
        return rows

    def _rows_below(self, keyspace: str, lo: bytes, hi: bytes | None) -> Iterator[Pair]:
        txn, space = self.txn, self._space(keyspace)
        if self._is_layered(txn, keyspace, space):
            rows = self._walk(keyspace, hi, reverse=True)
        else:
            rows = long_keys.seek_reverse(txn.cursor(space.rows), hi)
        if not lo and (row := self._empty_key_row(keyspace)):
            return chain(rows, [row])
        return rows

    def _walk(
        self, keyspace: str, bound: bytes | None, reverse: bool
    ) -> Iterator[Pair]:
        space = self._spaces[keyspace]
        checks = self._check(keyspace, space.rows), self._check(keyspace, space.layers)
        if WALK.code is not None and self._mapped is not None:
            for check in filter(None, checks):
                check.compiled = check.compiled or self._compile(
                    check, self._mapped, b""
                )
        return long_keys.walk(proxy(self.txn), space, bound, reverse, *checks)

    def _is_layered(
        self, txn: lmdb.Transaction[bytes], keyspace: str, space: Keyspace
    ) -> bool:
        is_layered = self._layered.get(keyspace)
        if is_layered is None:
            is_layered = long_keys.has_layers(txn, space)
            if not is_layered and (check := self._check(keyspace, space.layers)):
                check.confirm(FIRST_LAYER, None, 0)
            self._layered[keyspace] = is_layered
        return is_layered

    def _empty_key_row(self, keyspace: str) -> Pair | None:
        space = self._spaces[keyspace]
        value = long_keys.get(self.txn, space, b"")
        if value is None and (check := self._check(keyspace, space.layers)):
            check.confirm(EMPTY_KEY_ROW, EMPTY_KEY_ROW + b"\0", 0)
        return None if value is None else (b"", value)

    def _confirm(self, keyspace: str, lo: bytes, hi: bytes | None, rows: int) -> None:
        """Verify the number of rows in a range; ``long_keys.walk`` verifies its own."""
        if not self._layered[keyspace] and (
            check := self._check(keyspace, self._rows[keyspace])
        ):
            check.confirm(lo, hi, rows)

    def _check(self, keyspace: str, database: lmdb._Database) -> TreeCheck | None:
        """Return the check of one of a keyspace's databases, if pages can be read."""
        check = self._checks.get(database)
        if check is None and self._mapped is not None:
            space = self._spaces[keyspace]
            rows_name, layers_name = database_names(space.padding, keyspace)
            name = rows_name if database is space.rows else layers_name
            check = TreeCheck(self._mapped, read_tree(self.txn, name))
            self._checks[database] = check
        return check

    def _space(self, keyspace: str) -> Keyspace:
        if self.closed_reason:
            raise StorageError(self.closed_reason)
        space = self._spaces.get(keyspace)
        if space is None:
            raise UsageError(
                f"keyspace {keyspace!r} was not declared when the backend was opened"
            )
        return space

    def allow_cutoff(self) -> None:
        """See ``Snapshot.allow_cutoff``."""
        self.may_be_cut_off = True

    def close(self) -> None:
        """See ``Snapshot.close``; never waits for a read."""
        if not self.has_ended and self.end("the snapshot is closed") and self.old_file:
            self._drop_old_files()

    def end(self, reason: str) -> bool:
        """Make later reads raise with this reason, and end the transaction.

        Returns False if another thread is reading; call it again later.
        """
        self.closed_reason = self.closed_reason or reason
        if not self.has_ended and self.lock.acquire(blocking=False):
            try:
                self.txn.abort()
                self.txn, self.has_ended = _ENDED, True
            finally:
                self.lock.release()
        return self.has_ended

    def disown(self, reason: str) -> None:
        """Reject further use in a forked child; the parent is unaffected."""
        self.closed_reason = self.closed_reason or reason
        self.has_ended = True

    def _fail(self, exc: Exception) -> NoReturn:
        """Raise the error for a failed read. After closing, no failure means damage."""
        if self.closed_reason:
            raise StorageError(self.closed_reason) from exc
        if isinstance(exc, lmdb.Error):
            raise self._read_error(exc) from exc
        raise exc

    # -- without readahead (invariant 7) ---------------------------------------------

    def _get_in_parts(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        values = []
        for start in range(0, len(keys), LOOKUP_KEYS):
            values += self.get_many(keyspace, keys[start : start + LOOKUP_KEYS])
        return values

    def _scan_keys_in_leaves(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> list[bytes] | None:
        """Return ``scan_keys`` without touching a value, or None if the kernel cannot."""
        bounds = pad_range(self._space(keyspace).padding, lo, hi)
        self._prefetch(keyspace, *bounds, limit, value_pages=0)
        # Only a run of several rows has the order of its leaves checked.
        keys = self.lend_rows(keyspace, [lo], hi, limit + 1, _copy_keys)
        if keys is None:
            return None
        return [key for key in keys if lo <= key and (hi is None or key < hi)][:limit]

    def _prefetch_large_value(self, keyspace: str, key: bytes) -> None:
        tree = self._shape(keyspace)
        # Only a large value has more than one page to request.
        if tree and tree.overflow_pages > tree.entries:
            self._prefetch_keys(keyspace, [key])

    def _prefetch_runs(
        self, keyspace: str, starts: list[bytes], hi: bytes | None, limit: int
    ) -> None:
        if limit == 1:
            self._prefetch_keys(keyspace, starts)
            return
        padding = self._space(keyspace).padding
        for start in starts:
            self._prefetch(keyspace, *pad_range(padding, start, hi), limit)

    def _prefetch_keys(self, keyspace: str, keys: Sequence[bytes]) -> None:
        padding = self._space(keyspace).padding
        with self.lock:
            prefetcher = self._mapped and self._mapped.prefetcher
            if prefetcher and (tree := self._shape(keyspace)):
                prefetcher.fetch_keys(tree, [pad(padding, key) for key in keys])

    def _prefetch(
        self,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        rows: int,
        *,
        reverse: bool = False,
        value_pages: int = WHOLE_VALUE,
    ) -> None:
        """Request the first rows between two stored keys."""
        with self.lock:
            prefetcher = self._mapped and self._mapped.prefetcher
            if prefetcher and (tree := self._shape(keyspace)):
                prefetcher.fetch_range(
                    tree, lo, hi, rows, reverse=reverse, value_pages=value_pages
                )

    def _has_large_values(self, keyspace: str) -> bool:
        tree = self._shape(keyspace)
        return tree is not None and tree.overflow_pages > tree.leaf_pages

    def _shape(self, keyspace: str) -> Tree | None:
        """Return the record of a keyspace's rows. The read itself reports a failure."""
        rows = self._rows[keyspace]
        check = self._checks.get(rows)
        if check is None:
            with self.lock, suppress(lmdb.Error):
                check = self._check(keyspace, rows)
        return check.tree if check else None


def _copy_keys(data: memoryview, runs: list[bytes]) -> list[bytes]:
    places = PLACE.iter_unpack(runs[0])
    return [bytes(data[offset : offset + size]) for offset, size, _, _ in places]


def _next_size(block: list[Pair], size: int, chunk: int) -> int:
    """Return how many rows to read next: more than before, unless values are large."""
    rows_max = BLOCK_BYTES_MAX // (len(block[-1][0]) + len(block[-1][1]) + 1)
    return max(1, min(chunk, size * BLOCK_GROWTH, rows_max))
