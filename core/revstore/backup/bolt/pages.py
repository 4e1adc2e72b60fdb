"""Encoding of the pages in a bbolt file.

A file is a sequence of pages of equal size; all numbers are little endian::

    page        id (8)  flags (2)  count (2)  overflow (4), then the content
    leaf        count elements: flags (4)  position (4)  key size (4)  value size (4);
                then keys and values
    branch      count elements: position (4)  key size (4)  page (8); then keys
    meta        pages 0 and 1; the valid one with the newer transaction is used
    bucket      the value of a leaf element with BUCKET set: root page (8)
                sequence (8); with root page 0 its only page follows in the same value

``position`` is relative to the element itself. ``overflow`` is the number of additional
pages if the content does not fit into one.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct, pack

import msgspec

from revstore.interfaces.backend import Pair

PAGE_BYTES = 4096
"""Page size of written files; files with other page sizes can be read."""

BRANCH, LEAF, META, FREELIST = 0x01, 0x02, 0x04, 0x10
BUCKET = 0x01
"""Flag of a leaf element whose value is a bucket."""

MAGIC = 0xED0CDAED
VERSION = 2
NO_FREELIST = (1 << 64) - 1
"""Page number of the freelist if the file has none."""

PAGE_HEAD = Struct("<QHHI")
ELEMENT_BYTES = 16
BUCKET_HEAD = Struct("<QQ")
META_BODY = Struct("<IIIIQQQQQ")
META_BYTES = META_BODY.size + 8

_FNV_START, _FNV_PRIME = 0xCBF29CE484222325, 0x100000001B3


class Meta(msgspec.Struct, frozen=True, kw_only=True):
    """Content of a meta page."""

    page_bytes: int = PAGE_BYTES
    root: int
    """Page of the root bucket, which contains all other buckets."""
    freelist: int
    pages: int
    """Number of pages, used or free; the rest of the file is ignored."""
    transaction: int


def fnv1a(data: bytes) -> int:
    """Compute the 64-bit FNV-1a hash, the checksum of meta pages."""
    digest = _FNV_START
    for byte in data:
        digest = (digest ^ byte) * _FNV_PRIME & 0xFFFFFFFFFFFFFFFF
    return digest


def page(number: int, flags: int, count: int, content: bytes) -> bytes:
    """Encode a page, with overflow pages if the content needs them."""
    pages = pages_for(len(content))
    head = PAGE_HEAD.pack(number, flags, count, pages - 1)
    return (head + content).ljust(pages * PAGE_BYTES, b"\x00")


def pages_for(content_bytes: int) -> int:
    """Return the number of pages needed for this many bytes."""
    return -(-(PAGE_HEAD.size + content_bytes) // PAGE_BYTES)


def leaf(number: int, rows: Sequence[Pair], flags: int = 0) -> bytes:
    """Encode a leaf page; ``flags`` apply to every element."""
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


def branch(number: int, children: Sequence[tuple[bytes, int]]) -> bytes:
    """Encode a branch page from (first key, page) of its children."""
    elements: list[bytes] = []
    position = ELEMENT_BYTES * len(children)
    for key, child in children:
        elements.append(pack("<IIQ", position, len(key), child))
        position += len(key) - ELEMENT_BYTES
    keys = [key for key, _ in children]
    return page(number, BRANCH, len(children), b"".join(elements + keys))


def meta_page(number: int, meta: Meta) -> bytes:
    """Encode page 0 or 1."""
    body = META_BODY.pack(
        MAGIC,
        VERSION,
        meta.page_bytes,
        0,
        meta.root,
        0,
        meta.freelist,
        meta.pages,
        meta.transaction,
    )
    return page(number, META, 0, body + pack("<Q", fnv1a(body)))


def read_meta(data: bytes) -> Meta | None:
    """Decode a meta page at the start of ``data``; None if it is not valid."""
    body = data[PAGE_HEAD.size : PAGE_HEAD.size + META_BYTES]
    if len(body) < META_BYTES:
        return None
    magic, version, size, _, root, _, freelist, pages, transaction = META_BODY.unpack(
        body[:-8]
    )
    checksum = int.from_bytes(body[-8:], "little")
    if (magic, version) != (MAGIC, VERSION) or checksum != fnv1a(body[:-8]):
        return None
    return Meta(
        page_bytes=size,
        root=root,
        freelist=freelist,
        pages=pages,
        transaction=transaction,
    )
