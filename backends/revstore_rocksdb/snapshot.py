"""RocksDB read views, each backed by a snapshot and pinned iterators (``cursors``).

Invariants:

1. Point reads use the snapshot; scans use an iterator created at the same time. Both
   see the same sequence number (``engine`` explains why both are needed). After
   ``release_rows``, point reads use the iterator too.
2. All scans on a read view share that iterator. A scan seeks first, unless the last one
   has stopped at its start. Scans keep no reference to the iterator between blocks, so
   that closing the read view always releases the database.
3. Until the next write, a read view matches the latest data, so it can use multi-get,
   which RocksDB's snapshots lack. A multi-get that overlaps a write is discarded.
4. An exhausted iterator's status is checked, because corruption also ends it, and so
   does a gap. A scan then seeks again, so its blocks may be short.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from revstore.errors import StorageError, UsageError
from revstore.interfaces.backend import Pair, Snapshot
from revstore.interfaces.backend_tools import make_immortal
from revstore.interfaces.plugin_tools import Kernel, native
from revstore_rocksdb.cursors import Cursors
from revstore_rocksdb.engine import is_not_found, storage_error

if TYPE_CHECKING:
    from revstore_rocksdb import scan_kernel

SCAN: Kernel[scan_kernel.Code] = Kernel("revstore_rocksdb", "scan")
MULTI_GET_KEYS_MIN = 4
"""Minimum number of keys for which multi-get is faster."""
BLOCK_BYTES_MAX = 4 * 1024 * 1024
"""Maximum total value size per scan block."""
COUNT_BYTES_MAX = 1024 * 1024
"""Approximate total value size per call of ``count_some``."""
SAMPLED_EVERY = 4
"""A count copies only one value in this many, to estimate their size."""

GetNewest = Callable[[list[bytes], int], list[bytes | None] | None]
"""A multi-get of rows, given a write count; returns None unless that count is current."""


class _Scan:
    """A scan's position, for resuming after another scan moves the iterator."""

    __slots__ = ("at", "left", "stop")

    def __init__(self, at: bytes, stop: bytes, left: int) -> None:
        self.at = at
        """Forward: the next row to return. Reverse: the row after it."""
        self.stop = stop
        """Forward: the first row after the range. Reverse: its first row."""
        self.left = left


class RocksdbSnapshot(Snapshot):
    """A point-in-time view of the database."""

    def __init__(
        self,
        directory: Path,
        reader: Any,
        cursors: Cursors,
        prefixes: dict[str, bytes],
        writes: int,
        get_newest: GetNewest,
        on_close: Callable[[RocksdbSnapshot], None],
    ) -> None:
        self._directory = directory
        self._get_newest = get_newest
        self._on_close = on_close
        self._reader = reader
        self._cursors: Any = cursors
        """The ``Cursors``, or None once the view is closed."""
        self._prefixes = prefixes
        self.writes = writes
        """The backend's write count when this view was opened."""
        self._cursor_at: bytes | None = None
        """If set, the iterator is where a seek for this row would take it."""
        self.lock = native.RLock()
        """Held during a multi-get, which releases the GIL."""
        self.closed_reason = ""
        self.may_be_cut_off = False
        self.was_read = False
        """Set by scans and multi-gets, and cleared by ``Cutoff``."""

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        """See ``Snapshot.get``."""
        try:
            row = self._prefixes[keyspace] + key
            if (reader := self._reader) is None:
                return self._get_by_seek(row)
            return reader[row]  # type: ignore[no-any-return] # rocksdict has no types
        except Exception as exc:
            if is_not_found(exc):
                return None
            reader = None  # In the traceback, it would keep the database open.
            raise self._translate_error(keyspace, exc) from exc

    def _get_by_seek(self, row: bytes) -> bytes | None:
        self._cursor_at = None
        cursors = self._cursors
        return cursors.limited.value() if cursors.seek(row, row + b"\0") else None

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        """See ``Snapshot.get_many``."""
        prefix = self._prefix(keyspace)
        if len(keys) >= MULTI_GET_KEYS_MIN:
            rows = [prefix + key for key in keys]
            with self.lock:
                values = self._get_newest(rows, self.writes)
            if values is not None:
                return values
        get = self.get
        return [get(keyspace, key) for key in keys]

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
        first, end = self._bounds(keyspace, lo, hi)
        left = limit or sys.maxsize
        if reverse:
            return self._scan(_Scan(end, first, left), chunk, reverse=True)
        return self._scan(_Scan(first, end, left), chunk, reverse=False)

    def count_some(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> tuple[int, bytes | None]:
        """See ``Snapshot.count_some``."""
        first, end = self._bounds(keyspace, lo, hi)
        self._cursor_at = None
        try:
            count, resume = _count_rows(self._cursors, first, end, limit)
        except Exception as exc:
            raise self._translate_error("", exc) from exc
        return count, None if resume is None else resume[1:]

    def _bounds(
        self, keyspace: str, lo: bytes, hi: bytes | None
    ) -> tuple[bytes, bytes]:
        """Return a range's first row and the row after it."""
        prefix = self._prefix(keyspace)
        end = bytes((prefix[0] + 1,)) if hi is None else prefix + max(lo, hi)
        return prefix + lo, end

    def _scan(self, scan: _Scan, chunk: int, *, reverse: bool) -> Iterator[list[Pair]]:
        read = self._read_reverse if reverse else self._read_forward
        while scan.left and scan.at != scan.stop:
            if self.closed_reason:
                raise StorageError(self.closed_reason)
            try:
                block = read(scan, min(chunk, scan.left))
            except Exception as exc:
                raise self._translate_error("", exc) from exc
            if block:
                scan.left -= len(block)
                yield block

    def _read_forward(self, scan: _Scan, rows_max: int) -> list[Pair]:
        cursors, stop = self._cursors, scan.stop
        is_positioned = self._cursor_at == scan.at
        self._cursor_at = None
        if not is_positioned and not cursors.seek(scan.at, stop):
            scan.at = stop
            return []
        read = _read_pairs if SCAN.code is None else SCAN.code.read_pairs
        block, row = read(cursors.limited, stop, rows_max, BLOCK_BYTES_MAX)
        if row is not None and row < stop:
            scan.at = self._cursor_at = row + b"\0"
        elif row is not None or not cursors.has_given_up():
            scan.at = stop
        elif block:
            scan.at = scan.at[:1] + block[-1][0] + b"\0"
        return block

    def _read_reverse(self, scan: _Scan, rows_max: int) -> list[Pair]:
        cursors = self._cursors
        self._cursor_at = None
        if (cursor := cursors.seek_before(scan.at)) is None:
            scan.at = scan.stop
            return []
        if cursor is not cursors.limited:
            rows_max = 1  # Its next step could cross a gap.
        block: list[Pair] = []
        bytes_left = BLOCK_BYTES_MAX
        row = cursor.key()
        while row is not None and row >= scan.stop:
            data = cursor.value()
            block.append((row[1:], data))
            scan.at = row
            bytes_left -= len(data)
            if len(block) == rows_max or bytes_left < 0:
                return block
            cursor.prev()
            row = cursor.key()
        if row is not None or not cursors.has_given_up():
            scan.at = scan.stop
        return block

    def _prefix(self, keyspace: str) -> bytes:
        if self.closed_reason:
            raise StorageError(self.closed_reason)
        self.was_read = True
        prefix = self._prefixes.get(keyspace)
        if prefix is None:
            raise UsageError(
                f"keyspace {keyspace!r} was not declared when the backend was opened"
            )
        return prefix

    def _translate_error(self, keyspace: str, exc: Exception) -> Exception:
        if self.closed_reason:
            return StorageError(self.closed_reason)
        if isinstance(exc, KeyError) and exc.args == (keyspace,):
            return UsageError(
                f"keyspace {keyspace!r} was not declared when the backend was opened"
            )
        if isinstance(exc, TypeError | KeyError):
            return exc
        return storage_error(self._directory, "cannot be read", exc)

    def allow_cutoff(self) -> None:
        """See ``Snapshot.allow_cutoff``."""
        self.may_be_cut_off = True

    @property
    def holds_rows(self) -> bool:
        """True while merges must keep the rows that this view sees."""
        return self._reader is not None

    def release_rows(self) -> None:
        """Let merges drop this view's rows; its iterator keeps their old files."""
        self._reader = None

    def close(self) -> None:
        """See ``Snapshot.close``."""
        if not self.closed_reason:
            self._on_close(self)
            self.end("the snapshot is closed")

    def end(self, reason: str) -> None:
        """Release the RocksDB objects; later calls raise with this reason."""
        if not self.closed_reason:
            self.closed_reason = reason
            self._reader = self._cursors = None

    def disown(self, reason: str) -> None:
        """Reject further use in a forked child, which must not free RocksDB objects."""
        make_immortal(self._reader)
        make_immortal(self._cursors)
        self.end(reason)


def _count_rows(
    cursors: Cursors, first: bytes, end: bytes, limit: int
) -> tuple[int, bytes | None]:
    """Count up to ``limit`` rows in [first, end); also return the row to resume from."""
    cursor = cursors.limited
    key, step = cursor.key, cursor.next
    count = 0
    bytes_left = COUNT_BYTES_MAX
    while first < end and cursors.seek(first, end):
        row = key()
        while row is not None and row < end:
            # RocksDB loads the values that it steps over, so large ones end the call.
            if not count % SAMPLED_EVERY:
                bytes_left -= SAMPLED_EVERY * len(cursor.value())
            count += 1
            if count >= limit or bytes_left < 0:
                return count, row + b"\0"
            last = row
            step()
            row = key()
        if row is not None or not cursors.has_given_up():
            break
        first = last + b"\0"
    return count, None


def _read_pairs(
    cursor: Any, stop: bytes, rows_max: int, bytes_left: int
) -> tuple[list[Pair], bytes | None]:
    """Read a block of rows below ``stop``; also return the last row key seen.

    Kernel: ``scan_kernel.read_pairs`` (tests/system/kernels/compare_ranges.py).
    """
    key, value, step = cursor.key, cursor.value, cursor.next
    block: list[Pair] = []
    row = key()
    while row is not None and row < stop:
        data = value()
        block.append((row[1:], data))
        step()
        bytes_left -= len(data)
        if len(block) == rows_max or bytes_left < 0:
            break
        row = key()
    return block, row
