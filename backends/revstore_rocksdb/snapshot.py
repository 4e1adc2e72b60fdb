"""RocksDB read views, each backed by a snapshot and a pinned iterator.

Invariants:

1. Point reads use the snapshot; scans use an iterator created at the same time. Both
   see the same sequence number (``engine`` explains why both are needed). After
   ``release_rows``, point reads use the iterator too.
2. All scans on a read view share that iterator. A scan that was interrupted by another
   one seeks first. Scans keep no reference to the iterator between blocks, so that
   closing the read view always releases the database.
3. Until the next write, a read view matches the latest data, so it can use multi-get,
   which RocksDB's snapshots lack. A multi-get that overlaps a write is discarded.
4. An exhausted iterator's status is checked, because corruption also ends it. It must
   not be moved afterwards: RocksDB would crash.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

from revstore.errors import StorageError, UsageError
from revstore.interfaces.backend import Pair, Snapshot
from revstore.interfaces.backend_tools import make_immortal
from revstore.interfaces.plugin_tools import Kernel, native
from revstore_rocksdb.engine import is_not_found, storage_error

if TYPE_CHECKING:
    from revstore_rocksdb import scan_kernel
    from revstore_rocksdb.backend import RocksdbBackend

SCAN: Kernel[scan_kernel.Code] = Kernel("revstore_rocksdb", "scan")
MULTI_GET_KEYS_MIN = 4
"""Minimum number of keys for which multi-get is faster."""
BLOCK_BYTES_MAX = 4 * 1024 * 1024
"""Maximum total value size per scan block."""
AFTER_ALL_ROWS = b"\xff"
STRIDE = 16
"""Number of values to read between key checks."""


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
        backend: RocksdbBackend,
        reader: Any,
        cursor: Any,
        prefixes: dict[str, bytes],
        writes: int,
    ) -> None:
        self._backend = backend
        self._reader = reader
        self._cursor = cursor
        self._prefixes = prefixes
        self._writes = writes
        """The backend's write count when this view was opened."""
        self._cursor_owner: _Scan | None = None
        self._gaps: dict[int, tuple[bytes, bytes]] = {}
        """A range without rows, by the prefix that it starts with."""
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
            raise self._translate_error(keyspace, exc) from exc

    def _get_by_seek(self, row: bytes) -> bytes | None:
        self._cursor_owner = None
        self._seek(row)
        if (found := self._cursor.key()) is None:
            self._cursor.status()
        return self._cursor.value() if found == row else None

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        """See ``Snapshot.get_many``."""
        prefix = self._prefix(keyspace)
        if len(keys) >= MULTI_GET_KEYS_MIN:
            rows = [prefix + key for key in keys]
            with self.lock:
                values = self._backend.get_newest(rows, self._writes)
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
        prefix = self._prefix(keyspace)
        if hi is not None and lo >= hi:
            return iter(())
        first = prefix + lo
        end = bytes((prefix[0] + 1,)) if hi is None else prefix + hi
        left = limit or sys.maxsize
        if reverse:
            return self._scan(_Scan(end, first, left), chunk, reverse=True)
        return self._scan(_Scan(first, end, left), chunk, reverse=False)

    def scan_values(
        self,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        *,
        limit: int = 0,
        chunk: int = 1000,
    ) -> Iterator[tuple[bytes, list[bytes]]]:
        """See ``Snapshot.scan_values``."""
        prefix = self._prefix(keyspace)
        if hi is not None and lo >= hi:
            return iter(())
        end = bytes((prefix[0] + 1,)) if hi is None else prefix + hi
        return self._scan_values(_Scan(prefix + lo, end, limit or sys.maxsize), chunk)

    def _scan_values(
        self, scan: _Scan, chunk: int
    ) -> Iterator[tuple[bytes, list[bytes]]]:
        # Many ranges end within the first block, where striding would overshoot.
        read = self._read_values
        while scan.left and scan.at != scan.stop:
            if self.closed_reason:
                raise StorageError(self.closed_reason)
            try:
                last, block = read(scan, min(chunk, scan.left))
            except Exception as exc:
                raise self._translate_error("", exc) from exc
            if not block:
                return
            scan.left -= len(block)
            yield last[1:], block
            read = self._read_strides

    def _read_strides(self, scan: _Scan, rows_max: int) -> tuple[bytes, list[bytes]]:
        """Like ``_read_values``, but checks only some of the keys.

        If a row is in the range, so are all rows before it.
        """
        cursor = self._cursor_at(scan)
        key, value, step = cursor.key, cursor.value, cursor.next
        stop = scan.stop
        at = scan.at
        block: list[bytes] = []
        bytes_left = BLOCK_BYTES_MAX
        while bytes_left >= 0 and len(block) + STRIDE < rows_max:
            confirmed = len(block)
            for _ in range(STRIDE):
                data = value()
                if data is None or bytes_left < 0:
                    break
                block.append(data)
                step()
                bytes_left -= len(data)
            row = key()
            if row is None or row >= stop:
                del block[confirmed:]
                cursor.seek(at)
                break
            at = row
        # There is at least one more row, and its key is needed.
        last, rest = self._read_values(
            scan, rows_max - len(block) if bytes_left >= 0 else 1
        )
        block += rest
        return last, block

    def _read_values(self, scan: _Scan, rows_max: int) -> tuple[bytes, list[bytes]]:
        cursor = self._cursor_at(scan)
        key, value, step = cursor.key, cursor.value, cursor.next
        stop = scan.stop
        last = b""
        block: list[bytes] = []
        bytes_left = BLOCK_BYTES_MAX
        for _ in range(rows_max):
            row = key()
            if row is None or row >= stop:
                if row is None:
                    cursor.status()
                scan.at = stop
                self._cursor_owner = None
                return last, block
            last = row
            data = value()
            block.append(data)
            step()
            bytes_left -= len(data)
            if bytes_left < 0:
                break
        scan.at = last + b"\0"
        return last, block

    def _cursor_at(self, scan: _Scan) -> Any:
        """Return the iterator, positioned at the next row of a forward scan."""
        cursor = self._cursor
        if self._cursor_owner is not scan:
            self._seek(scan.at)
            self._cursor_owner = scan
        return cursor

    def _seek(self, target: bytes) -> None:
        """Seek, skipping the rows that the last seek in this keyspace found deleted.

        The iterator has no upper bound, so each page of a read would otherwise step
        over all deleted rows that follow it.
        """
        cursor = self._cursor
        first, end = self._gaps.get(target[0], (b"", b""))
        if first <= target < end:
            cursor.seek(end)
            return
        cursor.seek(target)
        if (row := cursor.key()) is None:
            cursor.status()
        self._gaps[target[0]] = target, row or AFTER_ALL_ROWS

    def _scan(self, scan: _Scan, chunk: int, *, reverse: bool) -> Iterator[list[Pair]]:
        read = self._read_reverse if reverse else self._read_forward
        while scan.left and scan.at != scan.stop:
            if self.closed_reason:
                raise StorageError(self.closed_reason)
            try:
                block = read(scan, min(chunk, scan.left))
            except Exception as exc:
                raise self._translate_error("", exc) from exc
            if not block:
                return
            scan.left -= len(block)
            yield block

    def _read_forward(self, scan: _Scan, rows_max: int) -> list[Pair]:
        cursor, stop = self._cursor_at(scan), scan.stop
        read = _read_pairs if SCAN.code is None else SCAN.code.read_pairs
        block, row = read(cursor, stop, rows_max, BLOCK_BYTES_MAX)
        if row is not None and row < stop:
            scan.at = row + b"\0"
            return block
        if row is None:
            cursor.status()
        scan.at = stop
        self._cursor_owner = None
        return block

    def _read_reverse(self, scan: _Scan, rows_max: int) -> list[Pair]:
        cursor = self._cursor
        if self._cursor_owner is not scan:
            cursor.seek_for_prev(scan.at)
            if cursor.key() == scan.at:
                cursor.prev()
            self._cursor_owner = scan
        key, value, step = cursor.key, cursor.value, cursor.prev
        stop = scan.stop
        block: list[Pair] = []
        bytes_left = BLOCK_BYTES_MAX
        row = key()
        while row is not None and row >= stop:
            data = value()
            block.append((row[1:], data))
            step()
            bytes_left -= len(data)
            if len(block) == rows_max or bytes_left < 0:
                scan.at = row
                return block
            row = key()
        if row is None:
            cursor.status()
        scan.at = stop
        self._cursor_owner = None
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
        return storage_error(self._backend.directory, "cannot be read", exc)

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
            self._backend.release(self)
            self.end("the snapshot is closed")

    def end(self, reason: str) -> None:
        """Release the RocksDB objects; later calls raise with this reason."""
        if not self.closed_reason:
            self.closed_reason = reason
            self._reader = self._cursor = None

    def disown(self, reason: str) -> None:
        """Reject further use in a forked child, which must not free RocksDB objects."""
        make_immortal(self._reader)
        make_immortal(self._cursor)
        self.end(reason)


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
