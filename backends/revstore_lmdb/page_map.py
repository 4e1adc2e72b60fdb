"""Checks single pages of an open store, in LMDB's own memory map.

A branch or leaf page has a header, then an array of pointers that ends at ``lower``,
free space, and from ``upper`` on its nodes, without gaps. LMDB trusts the header and the
pointers, so damage there hides rows that are intact. See docs/design/checksums.md.

Offsets are in bytes from the start of the file; pointers are relative to a page's
*origin*. The layout is described in ``pages``.
"""

from __future__ import annotations

import ctypes
import mmap
import sys
from array import array
from bisect import bisect
from collections.abc import Iterable, Iterator
from pathlib import Path
from struct import Struct
from typing import TYPE_CHECKING, Any, Literal

import lmdb
from lmdb import CorruptedError

from revstore.errors import StorageError
from revstore.interfaces.backend_tools import paced
from revstore.interfaces.plugin_tools import Kernel
from revstore_lmdb.pages import (
    BIG_VALUE,
    BRANCH,
    CHILD_HIGH_SHIFT,
    DEPTH_MAX,
    FLAGS_BACK,
    HEADER_BYTES,
    LEAF,
    LOWER_BACK,
    META_BYTES,
    META_PAGES,
    NO_PAGE,
    NODE,
    NODE_BYTES,
    NODE_KEY_BYTES_MAX,
    NODE_KEY_SIZE_AT,
    NUMBER,
    NUMBER_BYTES,
    OVERFLOW,
    UPPER_BACK,
    UPPER_SHIFT,
    WORD_BYTES,
    Meta,
    PageError,
    PageFile,
    decode_meta,
)

if TYPE_CHECKING:
    from revstore_lmdb import walk_kernel
    from revstore_lmdb.prefetch import Prefetcher
    from revstore_lmdb.readahead import Readahead


WALK: Kernel[walk_kernel.Code] = Kernel("revstore_lmdb", "walk")
_KINDS = BRANCH | LEAF | OVERFLOW
# The same offsets in words, for ``PageMap._words``.
_FLAGS_BACK_WORDS = FLAGS_BACK // WORD_BYTES
_LOWER_BACK_WORDS = LOWER_BACK // WORD_BYTES
_UPPER_BACK_WORDS = UPPER_BACK // WORD_BYTES
_KEY_SIZE_WORD = NODE_KEY_SIZE_AT // WORD_BYTES
_HEADERS = {"0.9": Struct("=Q2xHHH"), "1.0": Struct("=Q10xHHH")}
"""A page's number, flags, ``lower`` and ``upper``."""
_LINK_BYTES = {"0.9": 8, "1.0": 24}
"""The size of a node's reference to overflow pages."""
_BUFFER_WORDS = 16
"""More than a ``Py_buffer`` needs. Its first field is the address."""

_read_node = NODE.unpack_from


class PageMap:
    """A mapped data file. Methods raise CorruptedError.

    The caller must keep the file mapped, and the pages from being reused.
    """

    def __init__(self, data: Any, engine: str, page_bytes: int) -> None:
        """``data`` is a buffer whose slices are ``bytes``."""
        self._source = data
        self.data = memoryview(data).cast("B")
        """The whole map. ``close`` releases it, but would not release a slice."""
        self._words = self.data[: len(data) - len(data) % WORD_BYTES].cast("H")
        self._page_bytes = page_bytes
        self._header_bytes = HEADER_BYTES[engine]
        self._read_header = _HEADERS[engine].unpack_from
        self._link_bytes = _LINK_BYTES[engine]
        self._origin = self._header_bytes if engine == "1.0" else 0
        self._key_padding = int(engine == "1.0")
        self.layout = {
            "page_bytes": page_bytes,
            "header_bytes": self._header_bytes,
            "origin": self._origin,
            "link_bytes": self._link_bytes,
            "key_padding": self._key_padding,
        }
        """The same sizes, for the kernel."""
        self._pages = 0
        """The number of pages when the meta pages were last read."""
        self._readahead: Readahead | None = None
        self.prefetcher: Prefetcher | None = None
        """Set while readahead is off by choice. Reads then request their own pages."""

    def address(self) -> int:
        """Return the address of the map."""
        return _address_of(self.data)

    def choose_readahead(self, path: Path, file_bytes: int, is_needed: bool) -> None:
        """Turn readahead on or off for the mapped file; see ``Readahead.choose``."""
        if self._readahead is None:
            from revstore_lmdb.readahead import Readahead

            self._readahead = Readahead(path, self.layout, self._advise)
        self.prefetcher = self._readahead.choose(file_bytes, is_needed)

    def _advise(self, advice: int) -> None:
        address = ctypes.c_void_p(self.address())
        size = ctypes.c_size_t(len(self.data))
        if ctypes.CDLL(None, use_errno=True).madvise(address, size, advice):
            raise OSError(ctypes.get_errno(), "madvise failed")

    def open_page(self, number: int, kind: int) -> tuple[int, list[int]]:
        """Return a page's origin and pointers, provided that they reach all its nodes."""
        if number >= self._pages:
            self._check_number(number)
        start = number * self._page_bytes
        origin = start + self._origin
        found, flags, lower, upper = self._read_header(self.data, start)
        is_ordered = lower <= upper <= self._page_bytes - self._origin - NODE_BYTES
        if found != number or flags & _KINDS != kind or not is_ordered:
            raise CorruptedError(f"page {number} has an invalid header")
        first = (start + self._header_bytes) // WORD_BYTES
        pointers = self._words[first : (origin + lower) // WORD_BYTES + 1].tolist()
        # A count that is too low leaves a node's pointer just after the array.
        spare = pointers.pop() if pointers else 0
        unique = set(pointers)
        if (
            len(unique) < len(pointers)
            or not unique
            or min(pointers) != upper
            or (
                spare >= upper
                and spare not in unique
                and not self._is_leftover(origin, pointers, spare, kind)
            )
        ):
            raise CorruptedError(f"page {number} does not list all its rows once")
        return origin, pointers

    def _is_leftover(
        self, origin: int, pointers: list[int], spare: int, kind: int
    ) -> bool:
        """Return whether ``spare`` is leftover data, rather than an unlisted node."""
        # Most leftovers point at bytes that cannot be a node's header.
        if spare + NODE_BYTES > self._page_bytes - self._origin:
            return True
        _, flags, key_bytes = _read_node(self.data, origin + spare)
        if flags > BIG_VALUE or not 0 < key_bytes <= NODE_KEY_BYTES_MAX:
            return True
        ordered = sorted(pointers)
        pointer = ordered[bisect(ordered, spare) - 1]
        size: int
        size, flags, key_bytes = _read_node(self.data, origin + pointer)
        if kind == BRANCH:
            size = 0
        elif flags & BIG_VALUE:
            size = self._link_bytes
        size += NODE_BYTES + key_bytes + (key_bytes & self._key_padding)
        return spare < pointer + size + size % WORD_BYTES

    def count_nodes(self, numbers: Iterable[int]) -> int:
        """Count the nodes of branch or leaf pages; only doubtful ones are opened."""
        words = self._words
        total = 0
        page_words = self._page_bytes // WORD_BYTES
        header_words = self._header_bytes // WORD_BYTES
        origin_words = self._origin // WORD_BYTES
        last = self._page_bytes - self._origin - NODE_BYTES
        for number in numbers:
            if number >= self._pages:
                self._check_number(number)
            start = number * page_words
            first = start + header_words
            origin = start + origin_words
            lower = words[first - _LOWER_BACK_WORDS]
            upper = words[first - _UPPER_BACK_WORDS]
            if not lower <= upper <= last:
                raise CorruptedError(f"page {number} has an invalid header")
            end = origin + lower // WORD_BYTES
            pointers = set(words[first:end])
            spare = words[end]
            spare_node = origin + spare // WORD_BYTES
            if (
                not 0 < len(pointers) == end - first
                or words[end - 1] < upper
                or (
                    upper <= spare <= last
                    and spare not in pointers
                    and 0 < words[spare_node + _KEY_SIZE_WORD] <= NODE_KEY_BYTES_MAX
                )
            ):
                flags = words[first - _FLAGS_BACK_WORDS]
                self.open_page(number, LEAF if flags & LEAF else BRANCH)
            total += end - first
        return total

    def key(self, node: int) -> bytes:
        """Return the key of the node at an offset."""
        start = node + NODE_BYTES
        size = self._words[(node + NODE_KEY_SIZE_AT) // WORD_BYTES]
        key: bytes = self._source[start : start + size]
        return key

    def child(self, node: int) -> int:
        """Return the page number in the branch node at an offset."""
        low, high, _ = _read_node(self.data, node)
        number: int = low | high << CHILD_HIGH_SHIFT
        return number

    def check_replaced_pages(self) -> None:
        """Check the pages that the last commit replaced. No write may be running.

        LMDB copies a page without looking at it, and the copy of a damaged page can look
        intact. The original stays in the file, on the free list, for another commit.

        Kernel: ``walk_kernel.check_freed`` (tests/system/kernels/compare_walk.py).
        """
        newest, previous = self._metas()
        pages = min(previous.pages, len(self._source) // self._page_bytes)
        record = self._freed_by(newest)
        if WALK.code is not None:
            reason = WALK.code.check_freed(self.layout, self.data, pages, record)
            if reason is None:
                return
            WALK.decline(reason)
        numbers = memoryview(record).cast("Q").tolist() or [0]
        self.count_nodes(self._tree_pages(numbers[numbers[0] : 0 : -1], pages))

    def _tree_pages(self, numbers: list[int], pages: int) -> Iterator[int]:
        """Yield those of these freed pages that were branches or leaves."""
        data = self.data
        read_header = self._read_header
        end = META_PAGES
        # A root that lost its last row is written once more, as an empty page.
        empty = self._header_bytes - self._origin, self._page_bytes - self._origin
        for number in paced(numbers):
            # The commit may have freed pages of its own, which were never written.
            if end <= number < pages:
                found, flags, lower, upper = read_header(
                    data, number * self._page_bytes
                )
                if found == number and flags & OVERFLOW:
                    end = number + (lower | upper << UPPER_SHIFT)
                elif found == number and (lower, upper) != empty:
                    yield number

    def _freed_by(self, meta: Meta) -> bytes:
        """Return the pages that the newest commit freed: a count, then descending."""
        node = next(self._free_lists(meta.free.root, meta.free.depth, -1), None)
        if node is None or self.key(node) != NUMBER.pack(meta.transaction):
            return b""
        start, size = self._locate_list(node)
        record: bytes = self._source[start : start + size]
        return record

    def count_replaced(self) -> int:
        """Count the pages that the last commit freed. No write may be running."""
        return int.from_bytes(
            self._freed_by(self._metas()[0])[:NUMBER_BYTES], sys.byteorder
        )

    def count_free_lists(self) -> int:
        """Count the lists of free pages. No write may be running."""
        return self._metas()[0].free.entries

    def has_ordered_free(self, count: int) -> bool:
        """Return whether LMDB will reuse more than this many pages in the file's order.

        No write may be running.
        """
        free = self._metas()[0].free
        previous = 0
        for node in self._free_lists(free.root, free.depth, 1):
            start, size = self._locate_list(node)
            numbers = array("Q", self._source[start : start + size]) or array("Q", [0])
            if descending := numbers[1 : 1 + numbers[0]]:
                if descending[-1] < previous:
                    break
                previous = descending[0]
                count -= len(descending)
                if count < 0:
                    return True
        return False

    def _free_lists(self, root: int, depth: int, step: Literal[1, -1]) -> Iterator[int]:
        """Yield the nodes of the lists of free pages, oldest or newest first."""
        if root == NO_PAGE:
            return
        origin, pointers = self.open_page(root, BRANCH if depth > 1 else LEAF)
        for pointer in pointers[::step]:
            if depth > 1:
                child = self.child(origin + pointer)
                yield from self._free_lists(child, min(depth, DEPTH_MAX) - 1, step)
            else:
                yield origin + pointer

    def _locate_list(self, node: int) -> tuple[int, int]:
        """Return the offset and size of a node's list of free pages."""
        size, flags, key_bytes = _read_node(self.data, node)
        start = node + NODE_BYTES + key_bytes
        if flags & BIG_VALUE:
            number = NUMBER.unpack_from(self.data, start)[0]
            start = number * self._page_bytes + self._header_bytes
        self._check_number((start + size - 1) // self._page_bytes)
        return start, size - size % NUMBER_BYTES

    def _metas(self) -> list[Meta]:
        """Return both meta pages, newest first."""
        starts = [slot * self._page_bytes for slot in range(META_PAGES)]
        metas = [
            decode_meta(
                self._source[start + self._header_bytes : start + META_BYTES], 0
            )
            for start in starts
        ]
        if None in metas:
            raise CorruptedError("a meta page is invalid")
        return sorted(filter(None, metas), reverse=True)

    def _check_number(self, number: int) -> None:
        if number >= self._pages:
            pages = max(meta.pages for meta in self._metas())
            self._pages = min(pages, len(self._source) // self._page_bytes)
            if number >= self._pages:
                raise CorruptedError(f"page {number} is outside the file")

    def close(self) -> None:
        """Release the buffer; methods then raise ValueError. Idempotent."""
        if self._readahead is not None:
            self._readahead.close()
        self._source = self.data
        self._words.release()
        self.data.release()


def map_pages(env: lmdb.Environment, path: Path, engine: str) -> PageMap:
    """Return the map of an environment that has a database and is not being written.

    Close it before the environment is resized or closed. A second map of the file
    would be simpler, but would count every page twice in the process's memory.

    Raises: lmdb.Error, OSError, StorageError.
    """
    try:
        with PageFile(path, engine) as file:
            offset, page_bytes = (
                file.first_value_at(file.metas[0].main),
                file.page_bytes,
            )
    except (PageError, IndexError) as exc:
        raise CorruptedError(f"the list of databases cannot be read: {exc}") from exc
    with env.begin(buffers=True) as txn, txn.cursor() as cursor:
        cursor.first()
        address = _address_of(cursor.value()) - offset
    if address % mmap.PAGESIZE:
        raise StorageError(
            "revstore does not support this version of py-lmdb, whose buffers are not "
            "part of its map; upgrade revstore, or use an earlier lmdb"
        )
    data = (ctypes.c_char * env.info()["map_size"]).from_address(address)
    return PageMap(data, engine, page_bytes)


def _address_of(view: memoryview) -> int:
    buffer = (ctypes.c_size_t * _BUFFER_WORDS)()
    ctypes.pythonapi.PyObject_GetBuffer(ctypes.py_object(view), buffer, 0)
    address: int = buffer[0]
    ctypes.pythonapi.PyBuffer_Release(buffer)
    return address
