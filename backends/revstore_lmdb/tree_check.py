"""Confirms that a read has skipped no rows, by walking the same pages as LMDB.

Invariants:

1. Every page on the way lists all its nodes (``PageMap.open_page``).
2. A leaf at either end of a range belongs where its parents put it.
3. A misplaced leaf between them is not looked for. It puts rows out of order or fails
   their checksums, which the store notices. ``confirmed`` checks the order itself,
   because its caller may stop before the row that would show the fault.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import islice
from operator import lt
from typing import TYPE_CHECKING

from lmdb import CorruptedError, Transaction

from revstore.interfaces.backend import Pair
from revstore_lmdb.page_map import WALK, PageMap
from revstore_lmdb.pages import BRANCH, DEPTH_MAX, LEAF, PageError, Tree, decode_tree

if TYPE_CHECKING:
    from revstore_lmdb import walk_kernel

CACHED_BRANCHES_MAX = 256
CACHED_RANGES_MAX = 1024
READ_AHEAD_ROWS_MAX = 32

Bounds = tuple[bytes, bytes | None]
"""A range of keys, without its end."""
_UNBOUNDED: Bounds = (b"", None)


def read_tree(txn: Transaction[bytes], name: bytes) -> Tree:
    """Return the record of a named database. Raises: lmdb.Error."""
    # LMDB 1.0 stores a name with its terminator.
    record = txn.get(name) or txn.get(name + b"\0") or b""
    try:
        return decode_tree(record)
    except PageError as exc:
        raise CorruptedError(str(exc)) from exc


class _Branch(dict[int, bytes]):
    """A checked branch page. It maps pointers to keys, which are read on first use."""

    __slots__ = ("_pages", "origin", "pointers")

    def __init__(self, pages: PageMap, number: int) -> None:
        self._pages = pages
        self.origin, self.pointers = pages.open_page(number, BRANCH)

    def __missing__(self, pointer: int) -> bytes:
        key = self[pointer] = self._pages.key(self.origin + pointer)
        return key

    def child(self, index: int, bounds: Bounds) -> tuple[int, Bounds]:
        """Return a child's page number and bounds, given this page's bounds."""
        pointers, (first, end) = self.pointers, bounds
        # The first node of a branch has no key.
        if index and (key := self[pointers[index]]) > first:
            first = key
        if index + 1 < len(pointers):
            key = self[pointers[index + 1]]
            end = key if end is None or key < end else end
        return self._pages.child(self.origin + pointers[index]), (first, end)


class TreeCheck:
    """One database in one read transaction. Methods raise CorruptedError."""

    def __init__(self, pages: PageMap, tree: Tree) -> None:
        if tree.depth > DEPTH_MAX or bool(tree.depth) != bool(tree.entries):
            raise CorruptedError("a database has an invalid depth")
        self._pages = pages
        self.tree = tree
        self.compiled: walk_kernel.Tree | None = None
        """The same tree for the kernel, if a read needs a count for each long key."""
        self._branches: dict[int, _Branch] = {}
        self._leaf: tuple[int, list[int]] = (-1, [])
        """The last leaf and the offsets of its nodes. A scan continues in it."""
        self._counts: dict[Bounds, int] = {}
        """The rows in recent ranges. A transaction's data never changes."""

    def confirm(self, lo: bytes, hi: bytes | None, rows: int) -> None:
        """Verify that the pages hold this many rows with lo <= key < hi.

        Kernel: ``walk_kernel.Tree.locate`` (tests/system/kernels/compare_walk.py).
        """
        kernel = self.compiled if WALK.code is not None else None
        # If the kernel disagrees, Python names the damage.
        if kernel and WALK.accept(kernel.count(self._pages.data, lo, hi)) == rows:
            return
        stored = self._counts.get((lo, hi)) if self.tree.depth else 0
        if stored is None:
            stored = self._count(self.tree.root, self.tree.depth, lo, hi, _UNBOUNDED)
            if len(self._counts) >= CACHED_RANGES_MAX:
                self._counts.clear()
            self._counts[lo, hi] = stored
        if stored != rows:
            raise CorruptedError(
                f"a scan from {lo[:80]!r} found {rows} rows, but the pages hold {stored}"
            )

    def confirmed(
        self, rows: Iterator[Pair], lo: bytes, hi: bytes | None, reverse: bool
    ) -> Iterator[Pair]:
        """Pass on the rows of a cursor that covers lo <= key < hi."""
        size = 1
        while block := list(islice(rows, size)):
            keys = [key for key, _ in (reversed(block) if reverse else block)]
            is_inside = lo <= keys[0] and (hi is None or keys[-1] < hi)
            if not (is_inside and all(map(lt, keys, keys[1:]))):
                raise CorruptedError("keys are out of order")
            if reverse:
                self.confirm(keys[0], hi, len(block))
                hi = keys[0]
            else:
                self.confirm(lo, keys[-1] + b"\0", len(block))
                lo = keys[-1] + b"\0"
            yield from block
            size = min(2 * size, READ_AHEAD_ROWS_MAX)
        self.confirm(lo, hi, 0)

    def _count(
        self, number: int, height: int, lo: bytes, hi: bytes | None, bounds: Bounds
    ) -> int:
        """Count the rows with lo <= key < hi below a page.

        Kernel: ``walk_kernel.Tree.count`` (tests/system/kernels/compare_walk.py).
        """
        pages = self._pages
        if height == 1:
            opened, nodes = self._leaf
            if opened != number:
                origin, pointers = pages.open_page(number, LEAF)
                nodes = [origin + pointer for pointer in pointers]
                self._leaf = number, nodes
            first, end = bounds
            key = pages.key(nodes[0])
            if key < first or (end is not None and key >= end):
                raise CorruptedError(f"page {number} is out of place")
            start = bisect_left(nodes, lo, key=pages.key) if lo > key else 0
            if hi is None or (end is not None and end <= hi):
                return len(nodes) - start
            return bisect_left(nodes, hi, start, key=pages.key) - start
        branch = self._branches.get(number) or self._branch(number)
        pointers, total = branch.pointers, 0
        start = bisect_right(pointers, lo, 1, key=branch.__getitem__) - 1
        stop = len(pointers)
        if hi is not None:
            stop = bisect_left(pointers, hi, start + 1, key=branch.__getitem__)
        children = range(start, stop)
        if height == 2 and len(children) > 2:
            inner = map(branch.origin.__add__, pointers[start + 1 : stop - 1])
            total = pages.count_nodes(map(pages.child, inner))
            children = children[:: len(children) - 1]
        for index in children:
            child, child_bounds = branch.child(index, bounds)
            total += self._count(child, height - 1, lo, hi, child_bounds)
        return total

    def _branch(self, number: int) -> _Branch:
        branch = _Branch(self._pages, number)
        # The pages near the root come first, and are the most useful.
        if len(self._branches) < CACHED_BRANCHES_MAX:
            self._branches[number] = branch
        return branch
