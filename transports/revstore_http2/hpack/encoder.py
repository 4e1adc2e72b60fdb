"""Encodes header blocks.

Invariants:

1. ``encode_plain`` uses only the static table and literals without indexing. Its blocks
   have no state, so they can be cached and sent on any connection.
2. ``Encoder`` inserts fields that will be repeated. Fields that vary between calls are
   encoded without indexing, secrets as never indexed (RFC 7541, section 7.1.3).
3. Huffman coding is optional. It would save few bytes in fields that are not indexed,
   and costs time on both sides.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable

from revstore_http2.hpack import huffman
from revstore_http2.hpack.decoder import TABLE_SIZE
from revstore_http2.hpack.fields import (
    ENTRY_OVERHEAD_BYTES,
    STATIC_COUNT,
    STATIC_INDEX,
    STATIC_NAME_INDEX,
)
from revstore_http2.hpack.integers import integer

VARYING = frozenset({b"grpc-timeout", b"content-length", b"date"})
SECRET = frozenset({b"authorization", b"token", b"cookie", b"proxy-authorization"})
ENTRY_BYTES_MAX = 512
"""Maximum size of a field that is inserted into the table."""

_PLAIN, _NEVER, _INSERTING, _RESIZING, _INDEXED = 0x00, 0x10, 0x40, 0x20, 0x80
_HUFFMAN = 0x80


def encode_plain(
    fields: Iterable[tuple[bytes, bytes]], secret: frozenset[bytes] = SECRET
) -> bytes:
    """Encode a header block without state. Names must be in lower case."""
    pieces = []
    for name, value in fields:
        index = STATIC_INDEX.get((name, value))
        if index is not None:
            pieces.append(integer(index, 0x7F, _INDEXED))
        else:
            flags = _NEVER if name in secret else _PLAIN
            pieces.append(_literal(STATIC_NAME_INDEX.get(name, 0), name, value, flags))
    return b"".join(pieces)


class Encoder:
    """Encodes the header blocks of one connection."""

    __slots__ = (
        "_entries",
        "_huffman",
        "_indices",
        "_inserted",
        "_names",
        "_pending_size",
        "_secret",
        "_size",
        "_table_max",
        "_table_wanted",
        "_varying",
    )

    def __init__(
        self,
        table_size: int = TABLE_SIZE,
        varying: frozenset[bytes] = VARYING,
        secret: frozenset[bytes] = SECRET,
        huffman_code: bool = False,
    ) -> None:
        self._huffman = huffman_code
        """Use Huffman coding if it is shorter."""
        self._table_wanted = table_size
        self._table_max = TABLE_SIZE
        self._varying = varying
        self._secret = secret
        self._entries: deque[tuple[bytes, bytes]] = deque()
        """The dynamic table, oldest entry first."""
        self._size = 0
        self._inserted = 0
        """Number of entries inserted so far; the tables below refer to entries by this
        number.
        """
        self._indices: dict[tuple[bytes, bytes], int] = {}
        self._names: dict[bytes, int] = {}
        self._pending_size: int | None = None
        """Smallest table size since the last block, if an update must be sent."""
        if table_size != TABLE_SIZE:
            self.set_table_size(TABLE_SIZE)

    def set_table_size(self, allowed: int) -> None:
        """Apply the remote side's table size (SETTINGS_HEADER_TABLE_SIZE)."""
        size = min(allowed, self._table_wanted)
        if size == self._table_max:
            return
        self._table_max = size
        smallest = self._pending_size
        self._pending_size = size if smallest is None else min(smallest, size)
        self._evict()

    def encode(self, fields: Iterable[tuple[bytes, bytes]]) -> bytes:
        """Encode the next header block; blocks must be sent in order.

        Names must be in lower case.
        """
        pieces = []
        if self._pending_size is not None:
            if self._pending_size < self._table_max:
                pieces.append(integer(self._pending_size, 0x1F, _RESIZING))
            pieces.append(integer(self._table_max, 0x1F, _RESIZING))
            self._pending_size = None
        for field in fields:
            index = STATIC_INDEX.get(field) or self._index(self._indices.get(field))
            if index:
                pieces.append(integer(index, 0x7F, _INDEXED))
            else:
                pieces.append(self._write(*field))
        return b"".join(pieces)

    def _write(self, name: bytes, value: bytes) -> bytes:
        index = STATIC_NAME_INDEX.get(name) or self._index(self._names.get(name))
        if name in self._secret:
            return self._literal(index, name, value, _NEVER)
        size = ENTRY_OVERHEAD_BYTES + len(name) + len(value)
        if name in self._varying or size > min(ENTRY_BYTES_MAX, self._table_max):
            return self._literal(index, name, value, _PLAIN)
        written = self._literal(index, name, value, _INSERTING)
        self._entries.append((name, value))
        self._indices[name, value] = self._names[name] = self._inserted
        self._inserted += 1
        self._size += size
        self._evict()
        return written

    def _literal(self, index: int, name: bytes, value: bytes, flags: int) -> bytes:
        return _literal(index, name, value, flags, self._huffman)

    def _index(self, number: int | None) -> int:
        """Return the index of an entry by its number; 0 if it was evicted."""
        return 0 if number is None else STATIC_COUNT + self._inserted - number

    def _evict(self) -> None:
        while self._size > self._table_max:
            number = self._inserted - len(self._entries)
            name, value = self._entries.popleft()
            self._size -= ENTRY_OVERHEAD_BYTES + len(name) + len(value)
            if self._indices.get((name, value)) == number:
                del self._indices[name, value]
            if self._names.get(name) == number:
                del self._names[name]


def _literal(
    index: int, name: bytes, value: bytes, flags: int, code: bool = False
) -> bytes:
    prefix = 0x3F if flags == _INSERTING else 0x0F
    if index:
        return integer(index, prefix, flags) + _string(value, code)
    return bytes((flags,)) + _string(name, code) + _string(value, code)


def _string(text: bytes, code: bool) -> bytes:
    if code:
        shorter = huffman.encode(text)
        if len(shorter) < len(text):
            return integer(len(shorter), 0x7F, _HUFFMAN) + shorter
    return integer(len(text), 0x7F, 0) + text
