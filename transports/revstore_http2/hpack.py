"""HPACK header compression (RFC 7541), with the limits recommended in section 7.

The encoder is stateless. The decoder is built around three caches, each bounded in
both entry count and entry size:

1. Identical blocks decode to the same ``Headers``. A block that uses only static and
   literal fields stays valid forever; one that refers to the dynamic table is valid
   until the table changes; one that changes the table is never cached.
2. Literal fields are interned, so field lists can be looked up by identity.
3. Equal field lists share one ``Headers``, so callers only have to parse them once.
   ``grpc-timeout`` differs on every call, so its value is returned separately.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from revstore_http2 import huffman
from revstore_http2.errors import HeaderListTooLargeError, HpackError

TABLE_SIZE = 4096
"""The default dynamic table size (RFC 9113, section 6.5.2)."""
ENTRY_OVERHEAD_BYTES = 32
"""Per-field overhead counted toward the table or header list size (section 4.1)."""
INTEGER_BITS_MAX = 28
"""Far more than any valid length, index or size needs."""
CLEAR_TABLE = b"\x20"
"""A size update that sets the dynamic table size to 0 (section 6.3)."""
SENSITIVE_FIELDS = frozenset(
    {b"authorization", b"token", b"cookie", b"proxy-authorization"}
)
"""Fields that proxies must never index (section 7.1.3)."""

# Entry count and entry size limits for the decoder's caches.
BLOCKS_MAX, BLOCK_BYTES_MAX = 64, 1024
FIELDS_MAX, FIELD_BYTES_MAX = 128, 512
LISTS_MAX, LIST_BYTES_MAX = 64, 4096

# The lowest first byte for each field representation (section 6).
_NEVER_INDEXED, _SIZE_UPDATE, _INCREMENTAL = 0x10, 0x20, 0x40
_INDEXED, _DYNAMIC = 0x80, 0xBE

Fields = list[tuple[bytes, bytes]]


class Field(msgspec.Struct, frozen=True, eq=False, gc=False):
    """A header field. For speed, it is compared and hashed by identity."""

    name: bytes
    value: bytes
    size: int
    is_timeout: bool = False


_STATIC = (
    ":authority",
    ":method GET",
    ":method POST",
    ":path /",
    ":path /index.html",
    ":scheme http",
    ":scheme https",
    ":status 200",
    ":status 204",
    ":status 206",
    ":status 304",
    ":status 400",
    ":status 404",
    ":status 500",
    "accept-charset",
    "accept-encoding gzip, deflate",
    "accept-language",
    "accept-ranges",
    "accept",
    "access-control-allow-origin",
    "age",
    "allow",
    "authorization",
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-length",
    "content-location",
    "content-range",
    "content-type",
    "cookie",
    "date",
    "etag",
    "expect",
    "expires",
    "from",
    "host",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
    "last-modified",
    "link",
    "location",
    "max-forwards",
    "proxy-authenticate",
    "proxy-authorization",
    "range",
    "referer",
    "refresh",
    "retry-after",
    "server",
    "set-cookie",
    "strict-transport-security",
    "transfer-encoding",
    "user-agent",
    "vary",
    "via",
    "www-authenticate",
)


def _make_field(name: bytes, value: bytes) -> Field:
    size = ENTRY_OVERHEAD_BYTES + len(name) + len(value)
    return Field(name, value, size, name == b"grpc-timeout")


STATIC_FIELDS = tuple(
    _make_field(name, value)
    for name, _, value in (line.encode().partition(b" ") for line in _STATIC)
)
"""The static table (appendix A), which covers indexes 1 to 61."""
_FIELD_INDEX = {(f.name, f.value): i for i, f in enumerate(STATIC_FIELDS, 1)}
_NAME_INDEX = {name: i for (name, _), i in reversed(_FIELD_INDEX.items())}
_TIMEOUT_PLACEHOLDER = _make_field(b"grpc-timeout", b"")  # Used by hpack_kernel.


def encode_plain(fields: Iterable[tuple[bytes, bytes]]) -> bytes:
    """Encode a block that can be cached and reused. Names must be lowercase.

    Huffman coding is not used: it saves little space and costs CPU time on both sides.
    """
    pieces = []
    for name, value in fields:
        if index := _FIELD_INDEX.get((name, value)):
            pieces.append(_encode_integer(index, 0x7F, _INDEXED))
            continue
        index = _NAME_INDEX.get(name, 0)
        flags = _NEVER_INDEXED if name in SENSITIVE_FIELDS else 0
        pieces.append(_encode_integer(index, 0x0F, flags))
        for text in (value,) if index else (name, value):
            pieces += _encode_integer(len(text), 0x7F, 0), text
    return b"".join(pieces)


class Headers(msgspec.Struct, eq=False):
    """A decoded header list, with the ``grpc-timeout`` value left empty."""

    fields: tuple[Field, ...]
    size: int
    """The size as defined for SETTINGS_MAX_HEADER_LIST_SIZE."""
    memo: Any = None
    """A slot in which the caller can cache its parsed form of the fields."""

    def pairs(self) -> Fields:
        return [(field.name, field.value) for field in self.fields]


class Decoder:
    """The decoding context for one connection."""

    def __init__(self, header_list_max: int = 16 * 1024) -> None:
        self.header_list_max = header_list_max
        self.timeout: bytes | None = None
        """The ``grpc-timeout`` value from the last block, if any."""
        self._table_max = TABLE_SIZE  # Used by hpack_kernel.
        self._entries: list[Field] = []  # Used by hpack_kernel.
        """The dynamic table. The newest entry is last and has index 62."""
        self._size = 0  # Used by hpack_kernel.
        """Invariant: the total size of ``_entries``, at most ``_table_max``."""
        # Used by unary_kernel.
        self._static_blocks: dict[bytes, tuple[Headers, bytes | None]] = {}
        # Used by hpack_kernel and unary_kernel.
        self._dynamic_blocks: dict[bytes, tuple[Headers, bytes | None]] = {}
        self._lists: dict[tuple[Field, ...], Headers] = {}  # Used by hpack_kernel.
        self._literals: dict[tuple[bytes, bytes], Field] = {}

    def decode(self, block: bytes) -> Headers:
        """Decode a complete header block and set ``timeout``.

        Kernel: ``unary_kernel.Calls.decode`` (tests/system/kernels/compare_unary.py).

        Raises:
            HpackError: the block is invalid, and the decoder is no longer usable.
            HeaderListTooLargeError: the block is valid but too large.
        """
        cached = self._dynamic_blocks.get(block) or self._static_blocks.get(block)
        if cached is not None:
            headers, self.timeout = cached
            return headers
        self.timeout = None
        try:
            return self._read(block)
        except IndexError:
            raise HpackError("truncated header block or invalid table index") from None

    def _read(self, block: bytes) -> Headers:
        """Decode a block that is not cached.

        Kernel: ``hpack_kernel.read_block`` (tests/system/kernels/compare_unary.py).
        """
        entries = self._entries
        fields: list[Field] = []
        position = 0
        end = len(block)
        changed = dynamic = False
        while position < end:
            first = block[position]
            position += 1
            if first >= _DYNAMIC:
                dynamic = True
                if first == 0xFF:
                    index, position = _read_integer(block, position, 0x7F)
                    field = entries[61 - index]
                else:
                    field = entries[189 - first]
            elif first > _INDEXED:
                fields.append(STATIC_FIELDS[first - 129])
                continue
            elif first == _INDEXED:
                raise HpackError("invalid table index 0")
            elif first >= _INCREMENTAL:
                changed = True
                field, position = self._read_literal(
                    block, position, first & 0x3F, 0x3F
                )
                entries.append(field)
                self._size += field.size
                self._table_changed()
            elif first < _SIZE_UPDATE:
                # A name index above 61 refers to the dynamic table.
                dynamic |= first & 0x0F == 0x0F and block[position] > 61 - 15
                field, position = self._read_literal(
                    block, position, first & 0x0F, 0x0F
                )
            else:
                position = self._resize(block, position, first, bool(fields))
                changed = True
                continue
            if field.is_timeout:
                self.timeout = field.value
                field = _TIMEOUT_PLACEHOLDER
            fields.append(field)
        headers = self._intern_list(tuple(fields), self.timeout)
        if not changed:
            self._remember(block, headers, self.timeout, dynamic)
        return headers

    # Used by hpack_kernel.
    def _remember(
        self, block: bytes, headers: Headers, timeout: bytes | None, dynamic: bool
    ) -> None:
        if len(block) <= BLOCK_BYTES_MAX and headers.size <= LIST_BYTES_MAX:
            blocks = self._dynamic_blocks if dynamic else self._static_blocks
            if len(blocks) >= BLOCKS_MAX:
                blocks.clear()
            blocks[block] = headers, timeout

    # Used by hpack_kernel.
    def _intern_list(self, fields: tuple[Field, ...], timeout: bytes | None) -> Headers:
        headers = self._lists.get(fields)
        if headers is None:
            headers = Headers(fields, sum([field.size for field in fields]))
            size = headers.size + len(timeout or b"")
            if size > self.header_list_max:
                raise HeaderListTooLargeError(
                    f"header list is {size} bytes; the limit is {self.header_list_max}"
                )
            if headers.size <= LIST_BYTES_MAX:
                if len(self._lists) >= LISTS_MAX:
                    self._lists.clear()
                self._lists[fields] = headers
        return headers

    def _read_literal(
        self, block: bytes, position: int, index: int, prefix: int
    ) -> tuple[Field, int]:
        if index == prefix:
            index, position = _read_integer(block, position, prefix)
        if index == 0:
            name, position = _read_string(block, position)
        elif index <= 61:
            name = STATIC_FIELDS[index - 1].name
        else:
            name = self._entries[61 - index].name
        value, position = _read_string(block, position)
        if name == b"grpc-timeout":
            size = ENTRY_OVERHEAD_BYTES + len(name) + len(value)
            return Field(name, value, size, True), position
        return self._intern_field(name, value), position

    # Used by hpack_kernel.
    def _intern_field(self, name: bytes, value: bytes) -> Field:
        field = self._literals.get((name, value))
        if field is None:
            field = _make_field(name, value)
            if field.size <= FIELD_BYTES_MAX:
                if len(self._literals) >= FIELDS_MAX:
                    self._literals.clear()
                self._literals[name, value] = field
        return field

    def _table_changed(self) -> None:
        """Drop the blocks that refer to the table, and evict what no longer fits.

        Kernel: ``hpack_kernel.Block`` (tests/system/kernels/compare_unary.py).
        """
        if self._dynamic_blocks:
            self._dynamic_blocks.clear()
        # An entry larger than the whole table empties it (section 4.4).
        while self._size > self._table_max:
            self._size -= self._entries.pop(0).size

    def _resize(
        self, block: bytes, position: int, first: int, after_field: bool
    ) -> int:
        if after_field:
            raise HpackError("table size update after the first field of a block")
        size = first & 0x1F
        if size == 0x1F:
            size, position = _read_integer(block, position, 0x1F)
        if size > TABLE_SIZE:
            raise HpackError(f"table size {size} exceeds the limit of {TABLE_SIZE}")
        self._table_max = size
        self._table_changed()
        return position


def _read_string(block: bytes, position: int) -> tuple[bytes, int]:
    first = block[position]
    position += 1
    length = first & 0x7F
    if length == 0x7F:
        length, position = _read_integer(block, position, 0x7F)
    end = position + length
    if end > len(block):
        raise HpackError("truncated string in header block")
    text = block[position:end]
    return (huffman.decode(text) if first >= 0x80 else text), end


def _read_integer(block: bytes, position: int, prefix: int) -> tuple[int, int]:
    """Decode the rest of an integer whose ``prefix`` bits are all set (section 5.1)."""
    value = prefix
    shift = 0
    while True:
        byte = block[position]
        position += 1
        value += (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
        shift += 7
        if shift >= INTEGER_BITS_MAX:
            raise HpackError("integer overflow in header block")


def _encode_integer(value: int, prefix: int, flags: int) -> bytes:
    if value < prefix:
        return bytes((flags | value,))
    encoded = bytearray((flags | prefix,))
    value -= prefix
    while value >= 0x80:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)
