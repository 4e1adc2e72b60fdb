"""Page encoding for bbolt files.

A file is a sequence of equal-sized pages; all numbers are little-endian::

    page        ID (8)  flags (2)  count (2)  overflow (4), then the content
    leaf        count elements: flags (4)  position (4)  key size (4)  value size (4);
                then keys and values
    branch      count elements: position (4)  key size (4)  page (8); then keys
    meta        pages 0 and 1; the valid one with the newer transaction is used
    bucket      the value of a leaf element with BUCKET set: root page (8)
                sequence (8); if the root page is 0, its only page is stored inline

``position`` is relative to the element itself. ``overflow`` is the number of additional
pages needed when the content does not fit in one page.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from struct import Struct, pack
from typing import TYPE_CHECKING, NamedTuple

from revstore.common.kernels import Kernel
from revstore.interfaces.backend import Pair
from revstore_member.state.mvcc.bulk.batches import Column, RowBatch

if TYPE_CHECKING:
    from revstore_member.backup.bolt import leaves_kernel


LEAVES: Kernel[leaves_kernel.Code] = Kernel("revstore_member.backup.bolt", "leaves")
Slice = tuple[RowBatch, int, int]
"""A batch's rows from one index up to another."""

PAGE_BYTES = 4096
"""The page size we write; any page size can be read."""

BRANCH, LEAF, META = 0x01, 0x02, 0x04
BUCKET = 0x01
"""Marks a leaf element whose value is a bucket."""

MAGIC = 0xED0CDAED
VERSION = 2
NO_FREELIST = (1 << 64) - 1
"""As in etcd's own files, every page that no tree uses is free."""

PAGE_HEADER = Struct("<QHHI")
ELEMENT_BYTES = 16
BUCKET_HEADER = Struct("<QQ")
META_BODY = Struct("<IIIIQQQQQ")

_FNV_OFFSET, _FNV_PRIME = 0xCBF29CE484222325, 0x100000001B3


class Meta(NamedTuple):
    """A meta page's fields, in file order."""

    magic: int = MAGIC
    version: int = VERSION
    page_bytes: int = PAGE_BYTES
    flags: int = 0
    root: int = 0
    """Page number of the root bucket, which contains all other buckets."""
    sequence: int = 0
    freelist: int = NO_FREELIST
    pages: int = 0
    """Number of pages, used or free; the rest of the file is ignored."""
    transaction: int = 0


def fnv1a(data: bytes) -> int:
    """Compute the 64-bit FNV-1a hash, which meta pages use as a checksum."""
    digest = _FNV_OFFSET
    for byte in data:
        digest = (digest ^ byte) * _FNV_PRIME & 0xFFFFFFFFFFFFFFFF
    return digest


def page(number: int, flags: int, count: int, content: bytes) -> bytes:
    """Encode a page, with overflow pages if the content needs them."""
    pages = pages_for(len(content))
    header = PAGE_HEADER.pack(number, flags, count, pages - 1)
    return (header + content).ljust(pages * PAGE_BYTES, b"\x00")


def pages_for(content_bytes: int) -> int:
    """Return the number of pages needed for this many bytes."""
    return -(-(PAGE_HEADER.size + content_bytes) // PAGE_BYTES)


def leaf(number: int, slices: list[Slice], flags: int = 0) -> bytes:
    """Encode a leaf page; ``flags`` apply to every element.

    Kernel: ``leaves_kernel.encode`` (tests/system/kernels/compare_leaves.py).
    """
    if LEAVES.code is not None:
        return LEAVES.code.encode(number, slices, flags)
    rows = [row for each in slices for row in _pairs(*each)]
    numbers: list[int] = []
    parts: list[bytes] = []
    position = ELEMENT_BYTES * len(rows)
    for row in rows:
        key, value = row
        key_bytes, value_bytes = len(key), len(value)
        numbers += (flags, position, key_bytes, value_bytes)
        parts += row
        position += key_bytes + value_bytes - ELEMENT_BYTES
    elements = pack(f"<{len(numbers)}I", *numbers)
    return page(number, LEAF, len(rows), elements + b"".join(parts))


def join_rows(slices: list[Slice]) -> bytes:
    """Return each key followed by its value, as in a leaf.

    Kernel: ``leaves_kernel.join`` (tests/system/kernels/compare_leaves.py).
    """
    if LEAVES.code is not None:
        return LEAVES.code.join(slices)
    return b"".join(key + value for each in slices for key, value in _pairs(*each))


def _pairs(rows: RowBatch, start: int, stop: int) -> Iterator[Pair]:
    def items(column: Column) -> list[bytes]:
        bounds = memoryview(column.offsets).cast("i")[start : stop + 1]
        return [column.data[begin:end] for begin, end in pairwise(bounds)]

    return zip(items(rows.keys), items(rows.values), strict=True)


def branch(number: int, children: Sequence[tuple[bytes, int]]) -> bytes:
    """Encode a branch page from each child's first key and page number."""
    elements: list[bytes] = []
    position = ELEMENT_BYTES * len(children)
    for key, child in children:
        elements.append(pack("<IIQ", position, len(key), child))
        position += len(key) - ELEMENT_BYTES
    keys = [key for key, _ in children]
    return page(number, BRANCH, len(children), b"".join(elements + keys))


def meta_page(number: int, meta: Meta) -> bytes:
    """Encode page 0 or 1."""
    body = META_BODY.pack(*meta)
    return page(number, META, 0, body + pack("<Q", fnv1a(body)))


def read_meta(data: bytes) -> Meta | None:
    """Decode the meta page at the start of ``data``, or return None if invalid."""
    end = PAGE_HEADER.size + META_BODY.size
    body = data[PAGE_HEADER.size : end]
    if data[end : end + 8] != pack("<Q", fnv1a(body)):
        return None
    meta = Meta(*META_BODY.unpack(body))
    return meta if (meta.magic, meta.version) == (MAGIC, VERSION) else None
