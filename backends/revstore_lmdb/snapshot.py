"""LMDB read views, each backed by a single read transaction.

Invariants:

1. ``get`` is the store's hottest path: it uses one stack frame and skips checks that
   LMDB already does. Errors are raised inside LMDB and translated afterwards.
2. When the map grows, the transaction is replaced by another one with the same data,
   and LMDB must not be using the old one at that point. To ensure this, every read
   first increments ``busy``, then uses ``_get`` or checks ``_frozen``. When a read view
   is frozen and not busy, no read is using its transaction.
3. Only ``bytes`` are returned (B-08): transactions are opened without ``buffers=True``.
4. A scan returns rows only after ``TreeCheck`` has confirmed that it skipped none.
"""

from __future__ import annotations

import sys
from _thread import get_ident
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain, islice
from operator import itemgetter
from types import FrameType
from typing import TYPE_CHECKING

import lmdb

from revstore.errors import StorageError, UsageError
from revstore.interfaces.backend import Pair, Snapshot
from revstore_lmdb import long_keys, page_map, pages, tree_check
from revstore_lmdb.long_keys import (
    DIRECT_BYTES_MAX,
    EMPTY_KEY_ROW,
    FIRST_LAYER,
    Keyspace,
)
from revstore_lmdb.page_map import PageMap
from revstore_lmdb.pages import PageError, decode_tree
from revstore_lmdb.tree_check import TreeCheck

if TYPE_CHECKING:
    from revstore_lmdb.backend import LmdbBackend

INITIAL_BLOCK_ROWS = 8
BLOCK_GROWTH = 4
"""A scan's first block is small, so that short scans waste little."""
BLOCK_BYTES_MAX = 4 * 1024 * 1024
"""Approximate cap on a scan block's size, which matters for large values."""

_READER_FILES = (__file__, long_keys.__file__)
"""Source files that call into LMDB on behalf of readers."""
_MAP_FILES = (page_map.__file__, pages.__file__, tree_check.__file__)
"""Source files that read LMDB's map directly, and so must never be overtaken."""

_get_key = itemgetter(0)


class LmdbSnapshot(Snapshot):
    """A read transaction and the databases to use with it."""

    def __init__(
        self,
        backend: LmdbBackend,
        txn: lmdb.Transaction[bytes],
        spaces: dict[str, Keyspace],
        mapped: PageMap | None,
    ) -> None:
        self._backend = backend
        self.guard = backend.guard
        self.file_bytes = backend.guard.size_bytes
        """The file's size when this view was opened."""
        self.may_be_cut_off = False
        self._layered: dict[str, bool] = {}
        self._resume: tuple[bytes | None, int] = (None, 0)
        """The end of the last forward block, and the size of the next, for paging."""
        self.closed_reason = ""
        """Why the read view is closed; empty if it is still usable."""
        self.on_release: Callable[[], None] | None = None
        """Called once the transaction is closed, to delete the copy backing it."""
        self.busy = 0
        """Active reads (invariant 2). May overcount; see ``has_active_readers``."""
        self.bind(txn, spaces, mapped)

    def bind(
        self,
        txn: lmdb.Transaction[bytes],
        spaces: dict[str, Keyspace],
        mapped: PageMap | None,
    ) -> None:
        """Switch to another transaction that sees the same data (invariant 2)."""
        self.txn = txn
        self._spaces = spaces
        self._mapped = mapped
        self._checks: dict[lmdb._Database, TreeCheck] = {}
        self._rows = {name: space.rows for name, space in spaces.items()}
        self.thaw()

    def thaw(self) -> None:
        """Allow reads."""
        self._frozen = False
        self._get: Callable[..., bytes | None] = self.txn.get

    def freeze(self) -> None:
        """Block new reads; the caller then waits for those in progress."""
        self._frozen = True
        self._get = _reject

    def has_active_readers(self) -> bool:
        """Return True if another thread is reading through LMDB.

        A signal handler can raise between the increment and the decrement of ``busy``.
        If so, it never drops back to 0, even though no thread is reading.
        """
        if not self.busy:
            return False
        current_thread = get_ident()
        for thread, top in sys._current_frames().items():
            # A thread running other code is not inside LMDB, and may even be waiting
            # for us.
            is_reading = top.f_code.co_filename in _READER_FILES
            frame: FrameType | None = None if thread == current_thread else top
            while frame is not None:
                is_reading = is_reading or frame.f_code.co_filename in _MAP_FILES
                if is_reading and frame.f_locals.get("self") is self:
                    return True
                frame = frame.f_back
        return False

    def _begin_read(self) -> None:
        """Increment ``busy``, after waiting for the map to grow if necessary."""
        while True:
            self.busy += 1
            if not self._frozen:
                return
            self.busy -= 1
            if self.closed_reason:
                raise StorageError(self.closed_reason)
            self._backend.wait_for_resize()

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        """See ``Snapshot.get``."""
        self.busy += 1
        try:
            if len(key) <= DIRECT_BYTES_MAX:
                return self._get(key, None, self._rows[keyspace])
        except (lmdb.Error, KeyError):
            pass
        finally:
            self.busy -= 1
        return self._get_slow(keyspace, key)

    def _get_slow(self, keyspace: str, key: bytes) -> bytes | None:
        """Slow path: long keys, the empty key, a growing map, and errors."""
        self._space(keyspace)
        self._begin_read()
        try:
            space = self._spaces[keyspace]
            if 0 < len(key) <= DIRECT_BYTES_MAX:
                return self.txn.get(key, None, space.rows)
            return long_keys.get(self.txn, space, key)
        except lmdb.Error as exc:
            raise self._backend.read_error(exc) from exc
        finally:
            self.busy -= 1

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        """See ``Snapshot.get_many``."""
        if not keys or max(map(len, keys)) <= DIRECT_BYTES_MAX:
            self.busy += 1
            try:
                get, rows = self._get, self._rows[keyspace]
                return [get(key, None, rows) for key in keys]
            except (lmdb.Error, KeyError):
                pass
            finally:
                self.busy -= 1
        self._space(keyspace)
        return [self._get_slow(keyspace, key) for key in keys]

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
        self._space(keyspace)
        if hi is not None and lo >= hi:
            return iter(())
        if reverse:
            return self._scan_reverse(keyspace, lo, hi, limit, chunk)
        return self._scan_forward(keyspace, lo, hi, limit, chunk)

    def count_some(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> tuple[int, bytes | None]:
        """See ``Snapshot.count_some``; reads no values."""
        self._space(keyspace)
        if hi is not None and lo >= hi:
            return 0, None
        self._begin_read()
        try:
            return long_keys.count(self.txn, self._spaces[keyspace], lo, hi, limit)
        except lmdb.Error as exc:
            raise self._backend.read_error(exc) from exc
        finally:
            self.busy -= 1

    def scan_keys(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> list[bytes]:
        """See ``Snapshot.scan_keys``; reads no values."""
        self._begin_read()
        try:
            space = self._space(keyspace)
            if lo and not self._is_layered(self.txn, keyspace, space):
                keys: list[bytes] = []
                cursor = self.txn.cursor(space.rows)
                if cursor.set_range(long_keys.row_bound(b"", lo)):
                    for key in islice(cursor.iternext(True, False), limit):
                        if hi is not None and key >= hi:
                            break
                        keys.append(key)
                end = keys[-1] + b"\0" if keys and len(keys) == limit else hi
                self._confirm(keyspace, lo, end, len(keys))
                return keys
        except lmdb.Error:
            pass  # The general path translates the error.
        finally:
            self.busy -= 1
        return super().scan_keys(keyspace, lo, hi, limit)

    def get_neighbors(
        self, keyspace: str, key: bytes
    ) -> tuple[Pair | None, Pair | None]:
        """See ``Snapshot.get_neighbors``; one seek, unless a neighbor's key is long."""
        self.busy += 1
        try:
            if not self._frozen and 0 < len(key) <= DIRECT_BYTES_MAX:
                cursor = self.txn.cursor(self._rows[keyspace])
                after = cursor.item() if cursor.set_range(key) else None
                if cursor.prev() if after else cursor.last():
                    before = cursor.item()
                elif (
                    empty := long_keys.get(self.txn, self._spaces[keyspace], b"")
                ) is None:
                    before = None
                else:
                    before = b"", empty
                if (not before or len(before[0]) <= DIRECT_BYTES_MAX) and (
                    not after or len(after[0]) <= DIRECT_BYTES_MAX
                ):
                    return before, after
        except (lmdb.Error, KeyError):
            pass  # The general path translates the error.
        finally:
            self.busy -= 1
        return super().get_neighbors(keyspace, key)

    def _scan_forward(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int, chunk: int
    ) -> Iterator[list[Pair]]:
        remaining = limit or sys.maxsize
        resume_key, resume_size = self._resume
        size = min(chunk, resume_size if lo == resume_key else INITIAL_BLOCK_ROWS)
        rows: Iterator[Pair] = iter(())
        txn: lmdb.Transaction[bytes] | None = None
        while remaining:
            self._begin_read()
            try:
                if txn is not self.txn:
                    txn = self.txn
                    rows = self._rows_from(txn, keyspace, lo)
                block = list(islice(rows, wanted := min(size, remaining)))
                if hi is not None and block and block[-1][0] >= hi:
                    block = block[: bisect_left(block, hi, key=_get_key)]
                is_last = len(block) < wanted
                end = hi if is_last else block[-1][0] + b"\0"
                has_empty_key = bool(block) and not block[0][0]
                self._confirm(keyspace, lo, end, len(block) - has_empty_key)
            except lmdb.Error as exc:
                raise self._backend.read_error(exc) from exc
            finally:
                self.busy -= 1
            if not block:
                return
            remaining = 0 if is_last else remaining - len(block)
            lo = block[-1][0] + b"\0"
            if not is_last:
                size = _next_size(block, size, chunk)
                self._resume = lo, size
            yield block

    def _scan_reverse(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int, chunk: int
    ) -> Iterator[list[Pair]]:
        remaining = limit or sys.maxsize
        size = min(chunk, INITIAL_BLOCK_ROWS)
        rows: Iterator[Pair] = iter(())
        txn: lmdb.Transaction[bytes] | None = None
        while remaining:
            self._begin_read()
            try:
                if txn is not self.txn:
                    txn = self.txn
                    rows = self._rows_below(txn, keyspace, lo, hi)
                block = list(islice(rows, wanted := min(size, remaining)))
                if block and block[-1][0] < lo:
                    block = [pair for pair in block if pair[0] >= lo]
                is_last = len(block) < wanted
                start = lo if is_last else block[-1][0]
                has_empty_key = bool(block) and not block[-1][0]
                self._confirm(keyspace, start, hi, len(block) - has_empty_key)
            except lmdb.Error as exc:
                raise self._backend.read_error(exc) from exc
            finally:
                self.busy -= 1
            if not block:
                return
            remaining = 0 if is_last else remaining - len(block)
            hi = block[-1][0]
            if remaining:
                size = _next_size(block, size, chunk)
            yield block
            if not hi:
                return

    def _rows_from(
        self, txn: lmdb.Transaction[bytes], keyspace: str, lo: bytes
    ) -> Iterator[Pair]:
        space = self._space(keyspace)
        if self._is_layered(txn, keyspace, space):
            rows = long_keys.walk(txn, space, lo, False, partial(self._check, keyspace))
        else:
            rows = long_keys.seek_forward(txn.cursor(space.rows), lo)
        if not lo and (row := self._empty_key_row(keyspace)):
            return chain([row], rows)
        return rows

    def _rows_below(
        self,
        txn: lmdb.Transaction[bytes],
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
    ) -> Iterator[Pair]:
        space = self._space(keyspace)
        if self._is_layered(txn, keyspace, space):
            rows = long_keys.walk(txn, space, hi, True, partial(self._check, keyspace))
        else:
            rows = long_keys.seek_reverse(txn.cursor(space.rows), hi)
        if not lo and (row := self._empty_key_row(keyspace)):
            return chain(rows, [row])
        return rows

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
            kind = b"r:" if database is self._rows[keyspace] else b"l:"
            name = kind + keyspace.encode()
            # LMDB 1.0 stores a name with its terminator.
            record = self.txn.get(name) or self.txn.get(name + b"\0") or b""
            try:
                check = TreeCheck(self._mapped, decode_tree(record))
            except PageError as exc:
                raise lmdb.CorruptedError(str(exc)) from exc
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
        """See ``Snapshot.close``."""
        if not self.closed_reason:
            self._backend.release(self, "the snapshot is closed")

    def end(self, reason: str) -> None:
        """End the transaction; later calls raise with this reason."""
        if self.closed_reason:
            return
        self.closed_reason = reason
        self.freeze()
        self.txn.abort()
        if self.on_release is not None:
            self.on_release()
            self.on_release = None

    def disown(self, reason: str) -> None:
        """Reject further use in a forked child; the parent is unaffected."""
        self.closed_reason = self.closed_reason or reason
        self.on_release = None
        self.freeze()


def _reject(*args: object) -> bytes | None:
    """Stand in for LMDB's ``get`` while a read view is frozen."""
    raise lmdb.Error("frozen")


def _next_size(block: list[Pair], size: int, chunk: int) -> int:
    """Return how many rows to read next: more than before, unless values are large."""
    rows_max = BLOCK_BYTES_MAX // (len(block[-1][0]) + len(block[-1][1]) + 1)
    return max(1, min(chunk, size * BLOCK_GROWTH, rows_max))
