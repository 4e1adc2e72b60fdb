"""Reads a bbolt database, holding one batch of rows in memory.

Everything is validated; a malformed page raises CorruptionError with its page number.
Time and memory grow with the file's size, even if its trees share pages or have cycles.
We use ``pread`` rather than mmap, because truncating a mapped file kills the process.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from struct import unpack_from

from revstore.common.closing import Closing
from revstore.common.platform import try_lock
from revstore.errors import CorruptionError, LockedError, StorageError
from revstore.interfaces.backend import Pair
from revstore.interfaces.layer import Layer
from revstore_member.backup.bolt import pages
from revstore_member.backup.bolt.pages import (
    BUCKET_HEADER,
    ELEMENT_BYTES,
    PAGE_HEADER,
    Meta,
)
from revstore_member.layers.files import FrameReader
from revstore_member.state.mvcc.bulk.batches import RowBatch

BATCH_BYTES = 256 << 10
_READS_MAX = 4
"""All trees together may take this many times the file's size. Intact ones share no
page. The margin lets a salvage get past a few damaged lengths."""
_PAGE_SIZES = [1024 << shift for shift in range(15)]
"""Possible positions of the second meta page, in case the first one is corrupt."""

Leaf = tuple[int, bytes]
"""A leaf's page number and its bytes."""


class BoltFile(Closing):
    """An open database file; a context manager."""

    def __init__(
        self, path: Path, size_bytes: int = 0, layers: Layer | None = None
    ) -> None:
        """Open a file; pass ``size_bytes`` if other data follows the database.

        ``layers`` are for a temporary file that a member has written through them.

        Raises:
            CorruptionError: the file is truncated or is not a bbolt database.
            StorageError: the file cannot be read.
        """
        self._path = path
        self._tree_bytes: dict[bytes | None, int] = {}
        """By bucket, the most that a walk of its tree has read; None is the root."""
        self._all_trees_bytes = 0
        self._read_bytes = 0
        self.on_damage: Callable[[CorruptionError], None] | None = None
        """If set, a damaged page is reported here and skipped."""
        try:
            self._file = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            self._size = size_bytes or os.fstat(self._file).st_size
        except OSError as exc:
            raise StorageError(f"{path} cannot be opened: {exc}") from exc
        self._pread: Callable[[int, int], bytes] = partial(os.pread, self._file)
        try:
            if layers is not None:
                frames = FrameReader(self._file, layers)
                self._pread = frames.pread
                self._size = size_bytes or frames.size_bytes
            self._meta = self._find_meta()
            expected = self._meta.pages * self._meta.page_bytes
            if self._size < expected:
                raise CorruptionError(
                    f"{path} is truncated: it has {self._size} of {expected} bytes; "
                    "copy it again"
                )
            self._buckets = {
                key: value
                for rows in self._walk(None, self._meta.root, pages.BUCKET)
                for key, value in rows.pairs()
            }
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Close the file; idempotent."""
        if self._file >= 0:
            os.close(self._file)
            self._file = -1

    def lock(self) -> None:
        """Take a shared lock. Raises LockedError if a writer has the file open."""
        if not try_lock(self._file, shared=True):
            raise LockedError(f"{self._path} is in use by a running etcd; stop it")

    @property
    def size_bytes(self) -> int:
        """The database size in bytes."""
        return self._meta.pages * self._meta.page_bytes

    @property
    def is_from_etcd(self) -> bool:
        """True if bbolt has committed to the file. Our writer numbers its meta pages
        0 and 1, as in a file that bbolt has only just created."""
        return self._meta.transaction > 1

    @property
    def buckets(self) -> list[bytes]:
        """The bucket names, sorted."""
        return list(self._buckets)

    def rows(self, bucket: bytes) -> Iterator[list[Pair]]:
        """Like ``batches``, as lists of pairs."""
        return map(RowBatch.pairs, self.batches(bucket))

    def batches(self, bucket: bytes) -> Iterator[RowBatch]:
        """Yield a bucket's rows in sorted batches; a missing bucket yields nothing.

        Raises:
            CorruptionError: a page is corrupt.
            StorageError: the file cannot be read.
        """
        value = self._buckets.get(bucket)
        if value is None:
            return
        if len(value) < BUCKET_HEADER.size:
            raise self._corruption_error(
                self._meta.root, f"bucket {bucket!r} has no root"
            )
        root, _ = BUCKET_HEADER.unpack_from(value)
        if root:
            yield from self._walk(bucket, root, 0)
            return
        inline = (self._meta.root, value[BUCKET_HEADER.size :])
        if rows := self._decode([inline], 0, b""):
            yield rows

    def _find_meta(self) -> Meta:
        meta = pages.read_meta(self._read(0, PAGE_HEADER.size + 64))
        sizes = _PAGE_SIZES if meta is None else [meta.page_bytes]
        for size in sizes:
            other = pages.read_meta(self._read(size, PAGE_HEADER.size + 64))
            if other is not None and other.page_bytes == size:
                if meta is None or other.transaction > meta.transaction:
                    meta = other
                break
        if meta is None and self._size < 2 * _PAGE_SIZES[0]:
            raise CorruptionError(
                f"{self._path} is truncated: only {self._size} bytes; copy it again"
            )
        if meta is None:
            raise CorruptionError(f"{self._path} is not a bbolt database")
        return meta

    def _walk(self, bucket: bytes | None, root: int, flags: int) -> Iterator[RowBatch]:
        """Yield a tree's rows; all elements must have these ``flags``."""
        floor = b""
        for leaves in self._leaves(bucket, root):
            if rows := self._decode(leaves, flags, floor):
                floor = rows.keys[-1] + b"\0"
                yield rows

    def _leaves(self, bucket: bytes | None, root: int) -> Iterator[list[Leaf]]:
        """Yield a tree's leaves in order, about ``BATCH_BYTES`` at a time."""
        stack = [root]
        branches: set[int] = set()
        leaves: list[Leaf] = []
        size = tree_bytes = 0
        while stack:
            number = stack.pop()
            if self._all_trees_bytes > _READS_MAX * self._size:
                yield leaves
                raise self._corruption_error(number, "the file's trees overlap")
            read_before = self._read_bytes
            try:
                kind, data = self._page(number)
                if kind == pages.BRANCH:
                    if number in branches:
                        raise self._corruption_error(number, "it is used twice")
                    branches.add(number)
                    stack += reversed(self._child_pages(data, number))
                    continue
                if kind != pages.LEAF:
                    reason = f"it is not a tree page (flags {kind})"
                    raise self._corruption_error(number, reason)
            except CorruptionError as exc:
                if self.on_damage is None:
                    yield leaves
                    raise
                self.on_damage(exc)
                continue
            finally:
                tree_bytes += self._read_bytes - read_before
                self._count(bucket, tree_bytes)
            leaves.append((number, data))
            size += len(data)
            if size >= BATCH_BYTES:
                yield leaves
                leaves = []
                size = 0
        yield leaves

    def _count(self, bucket: bytes | None, tree_bytes: int) -> None:
        """Count what a walk has read so far. A second walk of its tree adds nothing."""
        if (added := tree_bytes - self._tree_bytes.get(bucket, 0)) > 0:
            self._tree_bytes[bucket] = tree_bytes
            self._all_trees_bytes += added

    def _page(self, number: int) -> tuple[int, bytes]:
        """Return a page's flags and its bytes."""
        size = self._meta.page_bytes
        if not 2 <= number < self._meta.pages:
            raise self._corruption_error(number, "it is outside the file")
        data = self._read(number * size, size)
        try:
            page_id, kind, _, overflow = PAGE_HEADER.unpack_from(data)
        except struct.error as exc:
            raise self._corruption_error(number, "it is truncated") from exc
        if page_id != number or number + overflow >= self._meta.pages:
            raise self._corruption_error(number, "its header is invalid")
        if overflow:
            data = self._read(number * size, (1 + overflow) * size)
        return kind, data

    def _decode(self, leaves: list[Leaf], flags: int, floor: bytes) -> RowBatch:
        """Return the rows of consecutive leaves, whose keys must ascend from ``floor``.

        Kernel: ``leaves_kernel.decode`` (tests/system/kernels/compare_leaves.py).
        """
        if pages.LEAVES.code is not None:
            batch = pages.LEAVES.code.decode(leaves, flags, floor)
            if not isinstance(batch, str):
                return batch
            pages.LEAVES.decline(batch)
        pairs: list[Pair] = []
        for number, data in leaves:
            rows, faults = _leaf_rows(data, flags, floor)
            if faults:
                error = self._corruption_error(number, faults[min(faults)])
                if self.on_damage is None:
                    raise error
                self.on_damage(error)
                rows = self._far_from_faults(rows, min(faults), max(faults), floor)
            if rows:
                floor = rows[-1][0] + b"\0"
                pairs += rows
        return RowBatch.of(pairs)

    def _far_from_faults(
        self, rows: list[Pair], first: int, last: int, floor: bytes
    ) -> list[Pair]:
        """Return the rows of a damaged leaf that lie over a page from its faults."""
        margin = self._meta.page_bytes
        before = _skip_bytes(rows[:first][::-1], margin)[::-1]
        after = _skip_bytes(rows[last + 1 :], margin)
        if before:
            floor = before[-1][0] + b"\0"
        return before + [row for row in after if row[0] >= floor]

    def _child_pages(self, data: bytes, number: int) -> list[int]:
        count = PAGE_HEADER.unpack_from(data)[2]
        try:
            return [
                unpack_from("<Q", data, PAGE_HEADER.size + ELEMENT_BYTES * index + 8)[0]
                for index in range(count)
            ]
        except struct.error as exc:
            raise self._corruption_error(
                number, "its elements overflow the page"
            ) from exc

    def _read(self, offset: int, size: int) -> bytes:
        size = min(size, max(self._size - offset, 0))
        self._read_bytes += size
        if self._file < 0:  # Its number may belong to another file by now.
            raise StorageError(f"{self._path} is closed")
        try:
            return self._pread(size, offset)
        except OSError as exc:
            raise StorageError(f"{self._path} cannot be read: {exc}") from exc

    def _corruption_error(self, number: int, reason: str) -> CorruptionError:
        return CorruptionError(f"{self._path} is corrupt at page {number}: {reason}")


def _leaf_rows(
    data: bytes, expected_flags: int, floor: bytes
) -> tuple[list[Pair], dict[int, str]]:
    """Return a leaf's rows and, by index, the problem of each faulty one."""
    start = PAGE_HEADER.size
    try:
        count = PAGE_HEADER.unpack_from(data)[2]
        fields = iter(unpack_from(f"<{4 * count}I", data, start))
    except struct.error:
        return [], {0: "its elements overflow the page"}
    rows: list[Pair] = []
    faults: dict[int, str] = {}
    room = len(data)  # Overlapping rows could otherwise take any amount of memory.
    for flags, position, key_bytes, value_bytes in zip(
        fields, fields, fields, fields, strict=True
    ):
        key_end = start + position + key_bytes
        end = key_end + value_bytes
        if end > len(data) or key_bytes + value_bytes > room or flags != expected_flags:
            faults[len(rows)] = "a row has invalid bounds or flags"
            rows.append((b"", b""))
        else:
            key = data[start + position : key_end]
            if key < floor:
                faults[len(rows)] = "its keys are out of order"
            rows.append((key, data[key_end:end]))
            floor = key + b"\0"
            room -= key_bytes + value_bytes
        start += ELEMENT_BYTES
    return rows, faults


def _skip_bytes(rows: list[Pair], size: int) -> list[Pair]:
    """Return the rows that begin after the first ``size`` bytes."""
    for index, (key, value) in enumerate(rows):
        if size <= 0:
            return rows[index:]
        size -= len(key) + len(value)
    return []
