"""Bounds the pages of a long range, so that etcd reads it in linear time.

For every page, etcd counts the keys up to the end of the request. So each request ends
a few pages ahead, as estimated from the distance between the last page's keys. A wrong
estimate costs only time, because the next request starts where this one has ended.
"""

from __future__ import annotations

WINDOW_PAGES = 4
FIRST_GROWTH_BITS = 4


class PageWindows:
    """Treats keys as big-endian numbers, padded with zeros to one length."""

    def __init__(self, range_end: bytes) -> None:
        self._range_end = range_end
        self._length = 1
        self._end = 0
        self._width = 1
        self._growth_bits = FIRST_GROWTH_BITS

    def after_page(self, first: bytes, last: bytes) -> bytes:
        """Return the end for the request that follows a full page with these keys."""
        self._length = max(len(first), len(last))
        self._end = self._number(last)
        self._width = max(WINDOW_PAGES * (self._end - self._number(first)), 1)
        self._growth_bits = FIRST_GROWTH_BITS
        return self._advance()

    def after_window(self) -> bytes:
        """Return the end for the request that follows one with no more keys."""
        # The growth doubles too, so a few requests cross any gap between keys.
        self._width <<= self._growth_bits
        self._growth_bits *= 2
        return self._advance()

    def _number(self, key: bytes) -> int:
        return int.from_bytes(key.ljust(self._length, b"\x00"))

    def _advance(self) -> bytes:
        self._end += self._width
        if self._end.bit_length() > 8 * self._length:
            return self._range_end
        end = self._end.to_bytes(self._length)
        return end if self._range_end == b"\x00" else min(end, self._range_end)
