"""Writes a bbolt database to a stream, in one pass over its sorted rows.

The meta pages come first, but they name the root and the number of pages. So the file's
size is fixed beforehand, from an upper bound for each bucket. The root is the last page,
and the pages that are left over before it are free.

Invariants:

1. Trees are built bottom-up, holding one node per level in memory.
2. A leaf wastes less than a page. Leaves span many pages, which keeps the bound close.
3. A branch page has at least two children, as bbolt expects.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Generator, Iterable, Iterator, Mapping
from typing import NamedTuple

from revstore.errors import InvariantViolation
from revstore.interfaces.backend import Pair
from revstore.interfaces.backend_tools import survey
from revstore_member.backup.bolt import pages as bolt
from revstore_member.backup.bolt.pages import ELEMENT_BYTES, PAGE_BYTES, Slice
from revstore_member.state.mvcc.bulk.batches import RowBatch

LEAF_BYTES_MAX = 128 << 10
_LEAVES_MIN = 64
"""A small bucket gets smaller leaves, so that a damaged one costs few of its rows."""
_CAPACITY = PAGE_BYTES - bolt.PAGE_HEADER.size
_FIRST_PAGE = 2
_CARRY_OVER = 2
"""Number of children carried over from a full branch page to the next (invariant 3)."""


class BucketRows(NamedTuple):
    """Sorted rows, with upper bounds for their number and their sizes."""

    batches: Iterable[RowBatch]
    rows_max: int
    bytes_max: int
    """For the sum of all keys and values."""
    key_bytes_max: int

    @classmethod
    def of(cls, pairs: list[Pair]) -> BucketRows:
        """Return a bucket with these sorted rows."""
        sizes = survey(pairs)
        batches = [RowBatch.of(pairs)]
        return cls(batches, len(pairs), sizes.size_bytes, sizes.key_bytes_max)

    @property
    def content_bytes_max(self) -> int:
        return self.bytes_max + ELEMENT_BYTES * self.rows_max

    @property
    def leaf_bytes(self) -> int:
        """A leaf ends with the row that reaches this size."""
        share = self.content_bytes_max // _LEAVES_MIN
        return min(max(share, PAGE_BYTES), LEAF_BYTES_MAX)

    @property
    def pages_max(self) -> int:
        """An upper bound for the pages of the bucket's tree."""
        nodes = self.content_bytes_max // self.leaf_bytes + 1
        nodes = min(nodes, max(self.rows_max, 1))
        padding = nodes * (bolt.PAGE_HEADER.size + PAGE_BYTES - 1)
        pages = (self.content_bytes_max + padding) // PAGE_BYTES
        child_bytes = ELEMENT_BYTES + self.key_bytes_max
        children_min = max(_CAPACITY // child_bytes - _CARRY_OVER, _CARRY_OVER)
        while nodes > 1:
            nodes = -(-nodes // children_min)
            # A branch outgrows a page only while it has too few children to be split.
            pages += nodes * bolt.pages_for(2 * _CARRY_OVER * child_bytes)
        return pages


class DatabaseWriter:
    """Writes a database, reading each bucket's batches once."""

    def __init__(self, buckets: Mapping[bytes, BucketRows]) -> None:
        self._buckets = sorted(buckets.items())
        self._root = _FIRST_PAGE + sum(each.pages_max for each in buckets.values())
        root_bytes = len(self._root_leaf([0] * len(buckets)))
        self.size_bytes = self._root * PAGE_BYTES + root_bytes

    def pieces(self) -> Iterator[bytes]:
        """Yield the file in order, one node at a time."""
        count = self.size_bytes // PAGE_BYTES
        for number in range(_FIRST_PAGE):
            meta = bolt.Meta(root=self._root, pages=count, transaction=number)
            yield bolt.meta_page(number, meta)
        pages = _Pages()
        roots = []
        for _, bucket in self._buckets:
            root = yield from _write_tree(pages, bucket)
            roots.append(root)
        if pages.next > self._root:
            raise InvariantViolation("a bucket exceeds its bounds")
        for _ in range(pages.next, self._root):
            yield bytes(PAGE_BYTES)
        yield self._root_leaf(roots)

    def _root_leaf(self, roots: list[int]) -> bytes:
        pairs = [
            (name, bolt.BUCKET_HEADER.pack(root, 0))
            for (name, _), root in zip(self._buckets, roots, strict=True)
        ]
        return bolt.leaf(self._root, [(RowBatch.of(pairs), 0, len(pairs))], bolt.BUCKET)


class _Pages:
    """Adds pages in order."""

    def __init__(self) -> None:
        self.next = _FIRST_PAGE
        self._written: list[bytes] = []

    def add_leaf(self, slices: list[Slice]) -> int:
        """Add a leaf page; return its number."""
        return self._add(bolt.leaf(self.next, slices))

    def add_branch(self, children: list[tuple[bytes, int]]) -> int:
        """Add a branch page; return its number."""
        return self._add(bolt.branch(self.next, children))

    def _add(self, data: bytes) -> int:
        number = self.next
        self.next += len(data) // PAGE_BYTES
        self._written.append(data)
        return number

    def drain(self) -> list[bytes]:
        """Return the pages that were added since the last call."""
        written, self._written = self._written, []
        return written


class _Branches:
    """Builds a tree's branch pages."""

    def __init__(self, pages: _Pages) -> None:
        self._pages = pages
        self._levels: list[list[tuple[bytes, int]]] = []
        self._sizes: list[int] = []

    def add(self, key: bytes, number: int, level: int = 0) -> None:
        """Register a page and its first key with its parent level."""
        if level == len(self._levels):
            self._levels.append([])
            self._sizes.append(0)
        children = self._levels[level]
        children.append((key, number))
        self._sizes[level] += ELEMENT_BYTES + len(key)
        if self._sizes[level] > _CAPACITY and len(children) >= 2 * _CARRY_OVER:
            full, rest = children[:-_CARRY_OVER], children[-_CARRY_OVER:]
            self._levels[level] = rest
            self._sizes[level] = sum(ELEMENT_BYTES + len(name) for name, _ in rest)
            self.add(full[0][0], self._pages.add_branch(full), level + 1)

    def finish(self) -> int:
        """Write the remaining pages; return the root page number."""
        level = 0
        while True:
            children = self._levels[level]
            level += 1
            if level == len(self._levels) and len(children) == 1:
                return children[0][1]
            self.add(children[0][0], self._pages.add_branch(children), level)


def _write_tree(pages: _Pages, bucket: BucketRows) -> Generator[bytes, None, int]:
    """Yield one bucket's pages; return its root page number."""
    branches = _Branches(pages)
    is_empty = True
    for slices in _leaves(bucket):
        is_empty = False
        rows, first, _ = slices[0]
        branches.add(rows.keys[first], pages.add_leaf(slices))
        yield from pages.drain()
    root = pages.add_leaf([]) if is_empty else branches.finish()
    yield from pages.drain()
    return root


def _leaves(bucket: BucketRows) -> Iterator[list[Slice]]:
    """Yield the rows of each leaf, which do not depend on where the batches end."""
    slices: list[Slice] = []
    room = leaf_bytes = bucket.leaf_bytes
    for rows in bucket.batches:
        start = 0
        while start < len(rows):
            stop, size = _fill(rows, start, room)
            slices.append((rows, start, stop))
            start = stop
            room -= size
            if room <= 0:
                yield slices
                slices = []
                room = leaf_bytes
    if slices:
        yield slices


def _fill(rows: RowBatch, start: int, room: int) -> tuple[int, int]:
    """Take rows until they reach ``room``; return where they stop, and their size."""
    keys = memoryview(rows.keys.offsets).cast("i")
    values = memoryview(rows.values.offsets).cast("i")

    def bytes_before(index: int) -> int:
        return keys[index] + values[index] + ELEMENT_BYTES * index

    skipped = bytes_before(start)
    stop = bisect_left(range(len(rows)), skipped + room, start, key=bytes_before)
    return stop, bytes_before(stop) - skipped
