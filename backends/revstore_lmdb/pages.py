"""Reads LMDB's data file without LMDB, which trusts its pages and may crash on them.

The layout is that of ``mdb.c``, versions 0.9 and 1.0, on a 64-bit host. Only the
features that this backend uses are supported.
"""

from __future__ import annotations

import mmap
import os
import sys
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from operator import attrgetter
from pathlib import Path
from struct import Struct, unpack_from
from struct import error as struct_error
from typing import NamedTuple

from revstore.interfaces.backend import Pair
from revstore.interfaces.inspection import Gap
from revstore.interfaces.plugin_tools import Closing

IS_SUPPORTED = sys.maxsize > 1 << 32
MAGIC = 0xBEEFC0DE
NO_PAGE = (1 << 64) - 1
META_PAGES = 2
META_BYTES = 160
"""Enough for the page header and the meta record of either version."""
DEPTH_MAX = 32
CACHED_PAGES = 4096

# ``page_map`` and ``walk_kernel`` read pages by the same names.
WORD_BYTES = 2
"""The size of flags, bounds and pointers. Nodes are aligned to it."""
NUMBER = Struct("=Q")
NUMBER_BYTES = NUMBER.size
"""The size of a page number or a transaction ID."""

HEADER_BYTES = {"0.9": 16, "1.0": 24}
# A page's header begins with its number. Its last three words are this far from its end.
FLAGS_BACK = 6
LOWER_BACK = 4
UPPER_BACK = 2
UPPER_SHIFT = 16
"""In an overflow page, ``lower`` and ``upper`` are the halves of a count of pages."""
BRANCH, LEAF, OVERFLOW = 1, 2, 4

NODE = Struct("=IHH")
"""A node's header: ``Node.size``, ``Node.flags`` and the size of the key."""
NODE_BYTES = NODE.size
NODE_KEY_SIZE_AT = 6
NODE_KEY_BYTES_MAX = 511
"""LMDB rejects longer keys; see ``long_keys``."""
WHOLE_VALUE = sys.maxsize
"""A number of overflow pages that covers any value."""
CHILD_HIGH_SHIFT = 32
"""In a branch, a node's flags are the high bits of its child's page number."""
BIG_VALUE = 1
"""The flag of a node whose value is in overflow pages."""

_PAGE_SIZES = {512 << shift for shift in range(8)}
_TREE = Struct("=IHHQQQQQ")
# Offsets in a meta page, after its header.
_FREE_TREE_AT = 24
_MAIN_TREE_AT = _FREE_TREE_AT + _TREE.size
_LAST_PAGE_AT = _MAIN_TREE_AT + _TREE.size


class PageError(Exception):
    """A page is not what its parent says it is."""


class Tree(NamedTuple):
    """An ``MDB_db`` record."""

    page_bytes: int
    """Only set for the free list."""
    flags: int
    depth: int
    branch_pages: int
    leaf_pages: int
    overflow_pages: int
    entries: int
    root: int


class Meta(NamedTuple):
    """A meta page: the roots of one commit."""

    transaction: int
    slot: int
    pages: int
    free: Tree
    main: Tree


class Node(NamedTuple):
    """An element of a page."""

    key: bytes
    size: int
    """In a branch: the low 32 bits of the child's page number."""
    flags: int
    """In a branch: the high bits."""
    value_at: int


class Page(NamedTuple):
    """A branch or leaf page."""

    is_leaf: bool
    data: bytes
    nodes: list[Node]
    is_complete: bool
    """False if invalid nodes were left out."""


def decode_tree(record: bytes) -> Tree:
    """Decode a value of the main tree. Raises: PageError."""
    if len(record) != _TREE.size:
        raise PageError(f"a database record has {len(record)} bytes")
    return Tree._make(_TREE.unpack(record))


def decode_meta(data: bytes, slot: int) -> Meta | None:
    """Decode a meta page without its header; return None if it is invalid."""
    free = decode_tree(data[_FREE_TREE_AT:_MAIN_TREE_AT])
    main = decode_tree(data[_MAIN_TREE_AT:_LAST_PAGE_AT])
    last_page, transaction = unpack_from("=QQ", data, _LAST_PAGE_AT)
    if unpack_from("=I", data)[0] == MAGIC and free.page_bytes in _PAGE_SIZES:
        return Meta(transaction, slot, last_page + 1, free, main)
    return None


class PageFile(Closing):
    """A data file. Its methods raise PageError."""

    def __init__(self, path: Path, engine: str) -> None:
        """Raises: OSError."""
        self._header_bytes = HEADER_BYTES[engine]
        self._is_new_layout = engine == "1.0"
        self._handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        self.size_bytes = os.fstat(self._handle).st_size
        first = self._meta(0, 0)
        self.page_bytes = first.free.page_bytes if first else mmap.PAGESIZE
        metas = filter(None, (first, self._meta(1, self.page_bytes)))
        self.metas = sorted(metas, reverse=True)
        """The readable meta pages, newest first."""
        self.page = lru_cache(CACHED_PAGES)(self._page)

    def close(self) -> None:
        """Close the file."""
        os.close(self._handle)

    def _meta(self, slot: int, offset: int) -> Meta | None:
        with suppress(PageError):
            return decode_meta(
                self._read(offset, META_BYTES)[self._header_bytes :], slot
            )
        return None

    def _read(self, offset: int, size: int) -> bytes:
        if offset + size > self.size_bytes:
            raise PageError(f"the file is cut short at {self.size_bytes} bytes")
        try:
            return os.pread(self._handle, size, offset)
        except OSError as exc:
            raise PageError(f"offset {offset} cannot be read: {exc}") from exc

    def _page(self, number: int) -> Page:
        data = self._read(number * self.page_bytes, self.page_bytes)
        header = self._header_bytes
        origin = header if self._is_new_layout else 0
        kind, lower, upper = unpack_from("=HHH", data, header - FLAGS_BACK)
        if (
            NUMBER.unpack_from(data)[0] != number
            or kind not in (BRANCH, LEAF)
            or not header < lower + origin <= upper + origin <= len(data)
        ):
            raise PageError(f"page {number} has an invalid header")
        count = (lower + origin - header) // WORD_BYTES
        pointers = unpack_from(f"={count}H", data, header)
        nodes = [
            self._node(data, at + origin) if at >= upper else None for at in pointers
        ]
        valid = [node for node in nodes if node is not None]
        return Page(kind == LEAF, data, valid, len(valid) == len(nodes))

    def _node(self, data: bytes, offset: int) -> Node | None:
        start = offset + NODE_BYTES
        if start > len(data):
            return None
        size, flags, key_bytes = NODE.unpack_from(data, offset)
        end = start + key_bytes
        padding = key_bytes % WORD_BYTES if self._is_new_layout else 0
        return (
            Node(data[start:end], size, flags, end + padding)
            if end <= len(data)
            else None
        )

    def _value(self, data: bytes, node: Node) -> bytes:
        if node.flags & BIG_VALUE:
            with suppress(struct_error):
                offset = NUMBER.unpack_from(data, node.value_at)[0] * self.page_bytes
                return self._read(offset + self._header_bytes, node.size)
        elif node.value_at + node.size <= len(data):
            return data[node.value_at : node.value_at + node.size]
        raise PageError("a value extends beyond its page")

    def rows(self, tree: Tree, lo: bytes = b"") -> Iterator[list[Pair] | Gap]:
        """Yield a tree's rows, starting at the page of ``lo``. Never raises."""
        if tree.root != NO_PAGE:
            yield from self._walk(tree, [tree.root], b"", None, lo, set())

    def _walk(
        self,
        tree: Tree,
        path: list[int],
        first: bytes,
        end: bytes | None,
        lo: bytes,
        visited: set[int],
    ) -> Iterator[list[Pair] | Gap]:
        """Yield the rows below ``path[-1]``, where lookups find first <= key < end."""
        number = path[-1]
        try:
            # Damage can make pages share children, which multiplies the paths.
            if number in visited or len(path) > DEPTH_MAX:
                raise PageError(f"page {number} is reached twice")
            visited.add(number)
            is_leaf, data, nodes, is_complete = self.page(number)
        except PageError as exc:
            yield Gap(str(exc))
            return
        if not is_complete:
            yield Gap(f"page {number} has an invalid element")
        if is_leaf:
            # The free list, which has flags, is ordered by number.
            if (nodes and not tree.flags) and (
                nodes[0].key < first or (end is not None and nodes[-1].key >= end)
            ):
                yield Gap(f"page {number} has keys that a lookup cannot find")
            yield from self._leaf_rows(number, data, nodes)
            return
        start = bisect_right(nodes, lo, 1, key=attrgetter("key")) - 1 if lo else 0
        for index in range(start, len(nodes)):
            node = nodes[index]
            child = [*path, node.size | node.flags << CHILD_HIGH_SHIFT]
            child_first = node.key if index else first
            child_end = nodes[index + 1].key if index + 1 < len(nodes) else end
            yield from self._walk(tree, child, child_first, child_end, lo, visited)

    def _leaf_rows(
        self, number: int, data: bytes, nodes: list[Node]
    ) -> Iterator[list[Pair] | Gap]:
        rows: list[Pair] = []
        for node in nodes:
            try:
                rows.append((node.key, self._value(data, node)))
            except PageError as exc:
                yield Gap(f"page {number}: {exc}")
            if rows and node.flags & BIG_VALUE:
                yield rows
                rows = []
        if rows:
            yield rows

    def first_value_at(self, tree: Tree) -> int:
        """Return the file offset of the first value in a tree that has rows."""
        number = tree.root
        for _ in range(DEPTH_MAX):
            is_leaf, _, nodes, is_complete = self.page(number)
            if not is_complete:
                break
            if is_leaf:
                return number * self.page_bytes + nodes[0].value_at
            number = nodes[0].size | nodes[0].flags << CHILD_HIGH_SHIFT
        raise PageError(f"page {number} has an invalid element")

    def all_rows(self, tree: Tree) -> list[Pair]:
        """Return the rows of a small tree, which must be intact."""
        rows: list[Pair] = []
        for part in self.rows(tree):
            if isinstance(part, Gap):
                raise PageError(part.reason)
            rows += part
        if len(rows) != tree.entries:
            raise PageError(f"the tree at page {tree.root} has lost or gained rows")
        return rows
