"""Protobuf varints (protobuf encoding guide, "Base 128 Varints")."""

from __future__ import annotations

_SMALL = [bytes([number]) for number in range(128)] + [
    bytes([0x80 | number & 0x7F, number >> 7]) for number in range(128, 16384)
]

_PAIRS = [bytes([0x80 | low & 0x7F, 0x80 | low >> 7]) for low in range(16384)]
"""The first two bytes of a varint of three or more bytes, by its low 14 bits."""


def varint(number: int) -> bytes:
    """Encode an unsigned number, or a negative int64 as its two's complement."""
    if 0 <= number < 16384:
        return _SMALL[number]
    if number < 0:
        number += 1 << 64
    high = number >> 14
    return _PAIRS[number & 0x3FFF] + (_SMALL[high] if high < 16384 else varint(high))
