"""Asks the kernel for exactly the pages that a read is about to touch.

A branch page lists its leaves, and a leaf lists the pages of its large values. They are
requested together, so the disk reads them in parallel, and adjacent ones in one request.

Invariants:

1. This is only advice. It returns no data and reports no damage; the read does that.
2. Pages are read with ``pread``, which cannot fault and does not hold the GIL.
3. Whatever the pages contain, the work of a call is bounded, and stays within the file.
"""

from __future__ import annotations

import os
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from math import ceil
from pathlib import Path
from struct import error as struct_error
from struct import unpack_from

from revstore.interfaces.backend import Pair
from revstore_lmdb.pages import (
    BIG_VALUE,
    BRANCH,
    CHILD_HIGH_SHIFT,
    DEPTH_MAX,
    FLAGS_BACK,
    LEAF,
    NODE,
    NODE_BYTES,
    NUMBER,
    WHOLE_VALUE,
    WORD_BYTES,
    PageError,
    Tree,
)

PAGES_MIN = 3
"""A read that is expected to touch fewer pages just faults them in."""
LEAVES_MAX = 4096
VALUE_BYTES_MAX = 8 << 20
"""Limits for one call, so that its pages are not evicted before they are used."""
REQUEST_BYTES_MAX = 128 << 10
"""Linux cuts a request short at the disk's readahead size, by default this one."""
STREAM_PAGES = 512
"""The number of pages that ``along`` requests at a time."""

_FAILURES = (OSError, PageError, struct_error)


class _Page:
    """A branch or leaf page. Methods raise PageError or ``struct.error``."""

    def __init__(
        self, data: bytes, number: int, kind: int, layout: dict[str, int]
    ) -> None:
        header = layout["header_bytes"]
        self._data = data
        self._layout = layout
        self._origin = layout["origin"]
        flags, lower = unpack_from("=HH", data, header - FLAGS_BACK)
        count = (self._origin + lower - header) // WORD_BYTES
        if NUMBER.unpack_from(data)[0] != number or flags != kind or count < 1:
            raise PageError(f"page {number} has an invalid header")
        self.pointers: Sequence[int] = unpack_from(f"={count}H", data, header)

    def key(self, pointer: int) -> bytes:
        node = self._origin + pointer
        start = node + NODE_BYTES
        return self._data[start : start + NODE.unpack_from(self._data, node)[2]]

    def child(self, pointer: int) -> int:
        low, high, _ = NODE.unpack_from(self._data, self._origin + pointer)
        number: int = low | high << CHILD_HIGH_SHIFT
        return number

    def child_index(self, key: bytes, first: int = 0) -> int:
        """Return the index of the child, from ``first`` on, that leads to a key."""
        return bisect_right(self.pointers, key, first + 1, key=self.key) - 1

    def rows_between(self, lo: bytes, hi: bytes | None) -> Sequence[int]:
        """Return the pointers of a leaf's rows with lo <= key < hi."""
        start = bisect_left(self.pointers, lo, key=self.key)
        return self.pointers[start : self.end_index(hi, start)]

    def end_index(self, hi: bytes | None, first: int) -> int:
        """Return the first index, from ``first`` on, whose key is not below ``hi``."""
        if hi is None:
            return len(self.pointers)
        return bisect_left(self.pointers, hi, first, key=self.key)

    def value_pages(self, pointer: int) -> range:
        """Return the overflow pages of a row, if it has any."""
        node = self._origin + pointer
        size, flags, key_bytes = NODE.unpack_from(self._data, node)
        if flags != BIG_VALUE:
            return range(0)
        layout = self._layout
        link = node + NODE_BYTES + key_bytes + (key_bytes & layout["key_padding"])
        first = NUMBER.unpack_from(self._data, link)[0]
        count = ceil((layout["header_bytes"] + size) / layout["page_bytes"])
        return range(first, first + count)


class Prefetcher:
    """One data file. A caller's read transaction must keep the tree from changing."""

    def __init__(self, path: Path, layout: dict[str, int]) -> None:
        """``layout`` is that of ``PageMap``. Raises: OSError."""
        self._layout = layout
        self._page_bytes = layout["page_bytes"]
        self._handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        with suppress(OSError):
            os.posix_fadvise(self._handle, 0, 0, os.POSIX_FADV_RANDOM)

    def fetch_range(
        self,
        tree: Tree,
        lo: bytes,
        hi: bytes | None,
        rows: int,
        *,
        reverse: bool = False,
        value_pages: int = WHOLE_VALUE,
    ) -> None:
        """Request the pages of about ``rows`` rows at one end of lo <= key < hi.

        Of each large value, only the first ``value_pages`` are requested.
        """
        if rows * _pages_per_row(tree, value_pages) < PAGES_MIN:
            return
        step = -1 if reverse else 1
        # The first leaf may have only rows before the range.
        count = min(ceil(rows * tree.leaf_pages / tree.entries) + 1, LEAVES_MAX)
        with suppress(*_FAILURES):
            found = self._leaves_between(tree.root, tree.depth, lo, hi, step)
            leaves = list(islice(found, count))
            self._request(leaves)
            if value_pages and tree.overflow_pages:
                runs = (
                    leaf.value_pages(pointer)[:value_pages]
                    for leaf in (self._read(number, LEAF) for number in leaves)
                    for pointer in leaf.rows_between(lo, hi)[::step]
                )
                self._request_values(islice(runs, rows))

    def fetch_keys(self, tree: Tree, keys: Sequence[bytes]) -> None:
        """Request the pages of the rows with these keys."""
        # Unlike the rows of a range, each of these may have a leaf of its own.
        if len(keys) * ceil(_pages_per_row(tree)) < PAGES_MIN:
            return
        with suppress(*_FAILURES):
            groups = {tree.root: sorted(keys)}
            for _ in range(tree.depth - 1):
                groups = dict(self._children_of(groups))
                self._request(groups)
            if tree.overflow_pages:
                self._request_values(self._values_of(groups))

    def along(self, tree: Tree, rows: Iterator[Pair]) -> Iterator[Pair]:
        """Pass on all rows of a tree, in order, and request their pages in advance."""
        count = ceil(STREAM_PAGES / (_pages_per_row(tree) or 1))
        self.fetch_range(tree, b"", None, count)
        for position, row in enumerate(rows, 1):
            if not position % count:
                self.fetch_range(tree, row[0], None, count + 1)
            yield row

    def close(self) -> None:
        """Close the file; later calls do nothing. Idempotent."""
        handle, self._handle = self._handle, -1
        if handle >= 0:
            os.close(handle)

    def _leaves_between(
        self, number: int, height: int, lo: bytes, hi: bytes | None, step: int
    ) -> Iterator[int]:
        """Yield at least one leaf for each page that is read (invariant 3)."""
        if height <= 1:
            yield number
            return
        branch = self._read(number, BRANCH)
        first = branch.child_index(lo)
        for pointer in branch.pointers[first : branch.end_index(hi, first + 1)][::step]:
            child = branch.child(pointer)
            yield from self._leaves_between(child, height - 1, lo, hi, step)

    def _children_of(
        self, groups: dict[int, list[bytes]]
    ) -> Iterator[tuple[int, list[bytes]]]:
        """Divide the sorted keys of each branch among its children."""
        for number, keys in groups.items():
            branch = self._read(number, BRANCH)
            pointers = branch.pointers
            start = index = 0
            while start < len(keys):
                index = branch.child_index(keys[start], index)
                end = len(keys)
                if index + 1 < len(pointers):
                    end = bisect_left(keys, branch.key(pointers[index + 1]), start + 1)
                yield branch.child(pointers[index]), keys[start:end]
                start = end

    def _values_of(self, groups: dict[int, list[bytes]]) -> Iterator[range]:
        for number, keys in groups.items():
            leaf = self._read(number, LEAF)
            for key in keys:
                yield from map(leaf.value_pages, leaf.rows_between(key, key + b"\0"))

    def _read(self, number: int, kind: int) -> _Page:
        data = os.pread(self._handle, self._page_bytes, number * self._page_bytes)
        return _Page(data, number, kind, self._layout)

    def _request_values(self, runs: Iterable[range]) -> None:
        pages = (number for run in runs for number in run)
        self._request(islice(pages, VALUE_BYTES_MAX // self._page_bytes))

    def _request(self, numbers: Iterable[int]) -> None:
        """Start reading these pages, unless they are cached; does not wait for them."""
        page_bytes = self._page_bytes
        file_pages = os.fstat(self._handle).st_size // page_bytes
        run_pages_max = REQUEST_BYTES_MAX // page_bytes
        runs: list[range] = []
        for number in sorted({number for number in numbers if number < file_pages}):
            if runs and runs[-1].stop == number and len(runs[-1]) < run_pages_max:
                runs[-1] = range(runs[-1].start, number + 1)
            else:
                runs.append(range(number, number + 1))
        for run in runs:
            offset, size = run.start * page_bytes, len(run) * page_bytes
            os.posix_fadvise(self._handle, offset, size, os.POSIX_FADV_WILLNEED)


def _pages_per_row(tree: Tree, value_pages: int = WHOLE_VALUE) -> float:
    """Return the average, or 0 if the tree is empty or its record is damaged."""
    pages = tree.leaf_pages + min(tree.overflow_pages, value_pages * tree.entries)
    is_walkable = tree.entries and 0 < tree.depth <= DEPTH_MAX
    return pages / tree.entries if is_walkable else 0
