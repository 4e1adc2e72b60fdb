"""A witness: a small file that records how much of another file is durable.

A log that was cut short or replaced by an older copy looks like one that was never
longer. Its witness proves otherwise. It is overwritten after each sync but need not be
synced itself: a stale, missing or damaged witness only proves less.
"""

from __future__ import annotations

from struct import Struct
from zlib import crc32

WITNESS_NAME = "durable"
WITNESS_BYTES = 20

_NUMBERS = Struct("<QQ")


def encode_witness(file: int, position: int) -> bytes:
    """Encode a file's number and the position up to which it is durable."""
    numbers = _NUMBERS.pack(file, position)
    return numbers + crc32(numbers).to_bytes(4, "little")


def decode_witness(data: bytes) -> tuple[int, int] | None:
    """Return the arguments of ``encode_witness``, or None if the data is damaged."""
    if len(data) < WITNESS_BYTES:
        return None
    file, position = _NUMBERS.unpack_from(data)
    return (file, position) if data.startswith(encode_witness(file, position)) else None
