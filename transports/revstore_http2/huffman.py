"""Decoder for HPACK's static Huffman code (RFC 7541, section 5.2 and appendix B).

The decoder is a state machine that consumes one byte at a time. Transitions are
computed lazily, because the full table has 65,536 entries (about 10 MB) and only an
attacker would use them all.

Bit strings are stored as integers with a leading 1 bit, which preserves their length.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache

from revstore_http2.errors import HpackError

END_OF_STRING = 256
SHORT_BYTES = 64
"""Maximum length for which concatenating bytes is faster than joining a list."""

# Code lengths in bits for symbols 0-255 and EOS. They define the canonical code.
# Used by hpack_kernel.
_LENGTHS = bytes.fromhex(
    "0d171c1c1c1c1c1c1c181e1c1c1e1c1c1c1c1c1c1c1c1e1c1c1c1c1c1c1c1c1c"
    "060a0a0c0d06080b0a0a080b080606060505050606060606060607080f060c0a"
    "0d06070707070707070707070707070707070707070707070807080d130d0e06"
    "0f05060506050606060507070606060506070605050607070707070f0b0e0d1c"
    "1416141416161617161717171717181718181617181717171715161716171718"
    "1615141616171715171616181516171715151615171617171416161617161617"
    "1a1a1413161716191a1a1a1b1b1a181913151a1b1b1a1b1815151a1a1c1b1b1b"
    "14181415161515171616191918181a171a1b1a1a1b1b1b1b1b1c1b1b1b1b1b1a"
    "1e"
)


class _State(dict[int, "tuple[bytes, _State]"]):
    """Maps an input byte to the symbols it completes and the next state."""

    __slots__ = ("bits", "complete")

    def __init__(self, bits: int) -> None:
        self.bits = bits
        """The bits read since the last symbol."""
        self.complete = bits <= 0xFF and not bits & (bits + 1)
        """True if those bits are valid padding: at most seven ones."""

    def __missing__(self, byte: int) -> tuple[bytes, _State]:
        bits = self.bits
        symbols = bytearray()
        for shift in range(7, -1, -1):
            bits = bits << 1 | byte >> shift & 1
            symbol = _SYMBOLS.get(bits)
            if symbol == END_OF_STRING:
                raise HpackError("Huffman string contains the EOS symbol")
            if symbol is not None:
                symbols.append(symbol)
                bits = 1
        transition = self[byte] = bytes(symbols), _state(bits)
        return transition


_state = cache(_State)
_START = _state(1)


def decode(text: bytes) -> bytes:
    """Decode a string, raising ``HpackError`` if it is invalid.

    Kernel: ``hpack_kernel.put_symbols`` (tests/system/kernels/compare_unary.py).
    """
    state = _START
    if len(text) <= SHORT_BYTES:
        decoded = b""
        for byte in text:
            symbols, state = state[byte]
            decoded += symbols
    else:
        pieces = []
        for byte in text:
            symbols, state = state[byte]
            pieces.append(symbols)
        decoded = b"".join(pieces)
    if not state.complete:
        raise HpackError("Huffman string has invalid padding")
    return decoded


def _canonical_codes() -> Iterator[tuple[int, int]]:
    code, width = 1, 0
    for symbol in sorted(range(len(_LENGTHS)), key=_LENGTHS.__getitem__):
        code <<= _LENGTHS[symbol] - width
        width = _LENGTHS[symbol]
        yield code, symbol
        code += 1


_SYMBOLS = dict(_canonical_codes())
