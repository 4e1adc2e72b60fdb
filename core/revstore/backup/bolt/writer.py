"""Writes a bbolt database from sorted rows to a stream.

The meta pages are at the start and contain the number of the last page, so the layout
must be known before the first byte. ``measure`` computes it from the sizes of the rows.
Then ``pieces`` reads the rows again and writes the pages in order. So no temporary file
is needed.

Invariants:

1. Trees are built from the leaves up. Memory is limited to one page for each level.
2. ``measure`` and ``pieces`` run the same code, so they compute the same layout.
3. A branch page has at least two children, as bbolt expects.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping

from revstore.backup.bolt.pages import (
    BUCKET,
    BUCKET_HEAD,
    ELEMENT_BYTES,
    FREELIST,
    PAGE_BYTES,
    PAGE_HEAD,
    Meta,
    branch,
    leaf,
    meta_page,
    page,
    pages_for,
)
from revstore.errors import InvariantViolation
from revstore.interfaces.backend import Pair

Rows = Callable[[], Iterable[list[Pair]]]
"""Returns the rows of a bucket in lists, sorted by key; the same at each call."""

_ROOM = PAGE_BYTES - PAGE_HEAD.size
_FREELIST_PAGE = 2
_FIRST_PAGE = 3
_KEPT = 2
"""Number of children that a full branch page leaves for the next one (rule 3)."""


class _Pages:
    """Adds pages in order. Unless ``writing`` is set, it only counts them."""

    def __init__(self, writing: bool) -> None:
        self.next = _FIRST_PAGE
        self._writing = writing
        self._written: list[bytes] = []

    def add_leaf(self, rows: list[Pair], size: int, flags: int = 0) -> int:
        """Add a leaf page with ``size`` bytes of content; return its number."""
        return self._add(size, lambda number: leaf(number, rows, flags))

    def add_branch(self, children: list[tuple[bytes, int]]) -> int:
        """Add a branch page; return its number."""
        size = sum(ELEMENT_BYTES + len(key) for key, _ in children)
        return self._add(size, lambda number: branch(number, children))

    def _add(self, size: int, make: Callable[[int], bytes]) -> int:
        number = self.next
        self.next += pages_for(size)
        if self._writing:
            self._written.append(make(number))
        return number

    def take(self) -> bytes:
        """Return the bytes that were written since the last call."""
        written, self._written = self._written, []
        return b"".join(written)


class _Branches:
    """The branch pages of one tree."""

    def __init__(self, pages: _Pages) -> None:
        self._pages = pages
        self._levels: list[list[tuple[bytes, int]]] = []
        self._sizes: list[int] = []

    def add(self, key: bytes, number: int, level: int = 0) -> None:
        """Add a page to the level above it, with its first key."""
        if level == len(self._levels):
            self._levels.append([])
            self._sizes.append(0)
        children = self._levels[level]
        children.append((key, number))
        self._sizes[level] += ELEMENT_BYTES + len(key)
        if self._sizes[level] > _ROOM and len(children) >= 2 * _KEPT:
            full, kept = children[:-_KEPT], children[-_KEPT:]
            self._levels[level] = kept
            self._sizes[level] = sum(ELEMENT_BYTES + len(name) for name, _ in kept)
            self.add(full[0][0], self._pages.add_branch(full), level + 1)

    def finish(self) -> int:
        """Write the remaining pages; return the number of the root."""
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
        """``buckets`` maps the names of the buckets to their rows."""
        self._buckets = sorted(buckets.items())
        self._layout: tuple[int, int] | None = None

    def measure(self) -> Iterator[None]:
        """Compute the layout; yields after every list of rows.

        Raises: any error from reading the rows.
        """
        pages = _Pages(writing=False)
        root = yield from self._write(pages)
        self._layout = root, pages.next

    @property
    def size_bytes(self) -> int:
        """Size of the file; only valid after ``measure``."""
        assert self._layout is not None
        return self._layout[1] * PAGE_BYTES

    def pieces(self) -> Iterator[bytes]:
        """Yield the file from start to end; call it after ``measure``.

        There is one piece for each list of rows; it may be empty.

        Raises: any error from reading the rows.
        """
        assert self._layout is not None
        root, count = self._layout
        for number in (0, 1):
            meta = Meta(
                root=root, freelist=_FREELIST_PAGE, pages=count, transaction=number
            )
            yield meta_page(number, meta)
        yield page(_FREELIST_PAGE, FREELIST, 0, b"")
        pages = _Pages(writing=True)
        for _ in self._write(pages):
            yield pages.take()
        if pages.next != count:
            raise InvariantViolation("the rows changed while a database was written")
        yield pages.take()

    def _write(self, pages: _Pages) -> Generator[None, None, int]:
        """Write all buckets; return the page number of the root."""
        roots: list[Pair] = []
        for name, rows in self._buckets:
            root = yield from _write_tree(pages, rows())
            roots.append((name, BUCKET_HEAD.pack(root, 0)))
        return (yield from _write_tree(pages, [roots], BUCKET))


def _write_tree(
    pages: _Pages, rows: Iterable[list[Pair]], flags: int = 0
) -> Generator[None, None, int]:
    """Write the pages of one bucket; return the page number of its root."""
    branches = _Branches(pages)
    pending: list[Pair] = []
    size = 0
    for part in rows:
        for row in part:
            row_bytes = ELEMENT_BYTES + len(row[0]) + len(row[1])
            if size + row_bytes > _ROOM and pending:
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
