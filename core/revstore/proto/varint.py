"""Protobuf varints (protobuf encoding guide, "Base 128 Varints")."""

from __future__ import annotations

from functools import lru_cache

_LAST_BYTES = [bytes([number]) for number in range(128)]
_FIRST_BYTES = [bytes([0x80 | low]) for low in range(128)]
_SMALL = _LAST_BYTES + [low + high for high in _LAST_BYTES[1:] for low in _FIRST_BYTES]


def varint(number: int) -> bytes:
    """Encode an unsigned number, or a negative int64 as its two's complement."""
    if 0 <= number < 16384:
        return _SMALL[number]
    if number < 0:
        number += 1 << 64
    high = number >> 7
    return _FIRST_BYTES[number & 0x7F] + (
        _SMALL[high] if high < 16384 else varint(high)
    )


def varints(start: int, count: int) -> list[bytes]:
    """Encode ``count`` consecutive numbers, faster than ``varint`` would."""
    high, low = divmod(start, 128)
    numbers = _block(high)[low : low + count]
    while len(numbers) < count:
        high += 1
        numbers += _block(high)[: count - len(numbers)]
    return numbers


def read_varint(data: bytes | memoryview, position: int) -> tuple[int, int]:
    """Return the varint at a position, and the position after it.

    Raises:
        IndexError: the varint is truncated, or has more than ten bytes.
    """
    byte = data[position]
    position += 1
    if byte < 0x80:
        return byte, position
    number = byte & 0x7F
    # Without a limit, a damaged file that is full of 0xff would take quadratic time.
    for shift in (7, 14, 21, 28, 35, 42, 49, 56, 63):
        byte = data[position]
        position += 1
        number |= (byte & 0x7F) << shift
        if byte < 0x80:
            return number, position
    raise IndexError("the varint has more than ten bytes")


@lru_cache(maxsize=32)
def _block(high: int) -> list[bytes]:
    """Encode the 128 numbers from ``128 * high``, which differ in their first byte."""
    if not high:
        return _SMALL[:128]
    rest = varint(high)
    return [first + rest for first in _FIRST_BYTES]
