"""Integers with a prefix (RFC 7541, section 5.1)."""

from __future__ import annotations

from revstore_http2.hpack.errors import HpackError

INTEGER_BITS_MAX = 28
"""Maximum length of an integer. Valid lengths, indexes and sizes are far smaller."""


def read_integer(block: bytes, position: int, prefix: int) -> tuple[int, int]:
    """Decode the bytes after a prefix whose bits are all set.

    ``prefix`` is the value of the full prefix, ``position`` that of the next byte.
    Returns the integer and the position after it.

    Raises:
        HpackError: the integer is too long.
        IndexError: the block ends within it.
    """
    value, shift = prefix, 0
    while True:
        byte = block[position]
        position += 1
        value += (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
        shift += 7
        if shift >= INTEGER_BITS_MAX:
            raise HpackError("an integer in a header block is too long")


def integer(value: int, prefix: int, flags: int) -> bytes:
    """Encode an integer after ``flags``; ``prefix`` is the value of the full prefix."""
    if value < prefix:
        return bytes((flags | value,))
    encoded = bytearray((flags | prefix,))
    value -= prefix
    while value >= 0x80:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)
