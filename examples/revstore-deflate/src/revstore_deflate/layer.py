"""Compresses each value on its own. A first byte says whether that was worth it."""

from __future__ import annotations

import zlib

from revstore.errors import CorruptionError
from revstore.interfaces.layer import Layer

PLAIN = b"\0"
COMPRESSED = b"\1"
BYTES_MIN = 128
"""Most of a store's rows are smaller than this, and would not shrink."""


class Compression(Layer):
    def __init__(self, level: int) -> None:
        self._level = level

    def encode(self, value: bytes, place: bytes) -> bytes:
        if len(value) >= BYTES_MIN:
            compressed = zlib.compress(value, self._level)
            if len(compressed) < len(value):
                return COMPRESSED + compressed
        return PLAIN + value

    def decode(self, stored: bytes, place: bytes) -> bytes:
        if stored.startswith(PLAIN):
            return stored[1:]
        try:
            return zlib.decompress(stored[1:])
        except zlib.error as exc:
            raise CorruptionError(f"it does not decompress: {exc}") from exc
