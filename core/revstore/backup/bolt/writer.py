"""Writes a bbolt database from sorted rows to a stream.

The meta pages come first but refer to the last page, so the layout must be known before
anything is written. To avoid a temporary file, we make two passes over the rows:
``measure`` computes the layout, and ``pieces`` writes the pages in order.

Invariants:

1. Trees are built bottom-up, holding one page per level in memory.
2. ``measure`` and ``pieces`` run the same code, so they compute the same layout.
3. A branch page has at least two children, as bbolt expects.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping

from revstore.backup.bolt import pages as bolt
from revstore.backup.bolt.pages import ELEMENT_BYTES, PAGE_BYTES
from revstore.errors import InvariantViolation
from revstore.interfaces.backend import Pair

Rows = Callable[[], Iterable[list[Pair]]]
"""Returns a bucket's rows in sorted batches; every call must return the same rows."""

_CAPACITY = PAGE_BYTES - bolt.PAGE_HEADER.size
_FREELIST_PAGE = 2
_FIRST_PAGE = 3
_CARRY_OVER = 2
"""Number of children carried over from a full branch page to the next (invariant 3)."""


class _Pages:
    """Adds pages in order. Unless ``writing`` is set, it only counts them."""

    def __init__(self, writing: bool) -> None:
        self.next = _FIRST_PAGE
        self._writing = writing
        self._written: list[bytes] = []

    def add_leaf(self, rows: list[Pair], size: int, flags: int = 0) -> int:
        """Add a leaf page with ``size`` bytes of content; return its number."""
        return self._add(size, lambda number: bolt.leaf(number, rows, flags))

    def add_branch(self, children: list[tuple[bytes, int]]) -> int:
        """Add a branch page; return its number."""
        size = sum(ELEMENT_BYTES + len(key) for key, _ in children)
        return self._add(size, lambda number: bolt.branch(number, children))

    def _add(self, size: int, encode: Callable[[int], bytes]) -> int:
        number = self.next
        self.next += bolt.pages_for(size)
        if self._writing:
            self._written.append(encode(number))
        return number

    def drain(self) -> bytes:
        """Return the bytes that were written since the last call."""
        written, self._written = self._written, []
        return b"".join(written)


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


class DatabaseWriter:
    """Writes a database; call ``measure`` before ``pieces``."""

    def __init__(self, buckets: Mapping[bytes, Rows]) -> None:
        """``buckets`` maps bucket names to their rows."""
        self._buckets = sorted(buckets.items())
        self._layout: tuple[int, int] | None = None

    def measure(self) -> Iterator[None]:
        """Compute the layout, yielding after each batch of rows."""
        pages = _Pages(writing=False)
        root = yield from self._write(pages)
        self._layout = root, pages.next

    @property
    def size_bytes(self) -> int:
        """The file size; only valid after ``measure``."""
        assert self._layout is not None
        return self._layout[1] * PAGE_BYTES

    def pieces(self) -> Iterator[bytes]:
        """Yield the file in order: one chunk, possibly empty, per batch of rows."""
        assert self._layout is not None
        root, count = self._layout
        for number in (0, 1):
            meta = bolt.Meta(
                root=root, freelist=_FREELIST_PAGE, pages=count, transaction=number
            )
            yield bolt.meta_page(number, meta)
        yield bolt.page(_FREELIST_PAGE, bolt.FREELIST, 0, b"")
        pages = _Pages(writing=True)
        for _ in self._write(pages):
            yield pages.drain()
        if pages.next != count:
            raise InvariantViolation("the rows changed between the two passes")
        yield pages.drain()

    def _write(self, pages: _Pages) -> Generator[None, None, int]:
        """Write all buckets; return the root page number."""
        roots: list[Pair] = []
        for name, rows in self._buckets:
            root = yield from _write_tree(pages, rows())
            roots.append((name, bolt.BUCKET_HEADER.pack(root, 0)))
        return (yield from _write_tree(pages, [roots], bolt.BUCKET))


def _write_tree(
    pages: _Pages, rows: Iterable[list[Pair]], flags: int = 0
) -> Generator[None, None, int]:
    """Write one bucket's pages; return its root page number."""
    branches = _Branches(pages)
    pending: list[Pair] = []
    size = 0
    for batch in rows:
        for row in batch:
            row_bytes = ELEMENT_BYTES + len(row[0]) + len(row[1])
            if size + row_bytes > _CAPACITY and pending:
                branches.add(pending[0][0], pages.add_leaf(pending, size, flags))
                pending = []
                size = 0
            pending.append(row)
            size += row_bytes
        yield
    # An empty bucket has one empty leaf, and its first key is never read.
    first = pending[0][0] if pending else b""
    branches.add(first, pages.add_leaf(pending, size, flags))
    return branches.finish()
