"""Static Huffman code for strings (RFC 7541, section 5.2 and appendix B).

Invariants:

1. The code is canonical, so it is defined by the lengths of its code words.
2. Decoding uses a table per inner node of the code tree. For each input byte it
   contains the decoded symbols and the next table.
3. Table entries are computed on first use. All of them would be 65,536 entries or about
   10 MB, which only an attacker could cause.
"""

from __future__ import annotations

from revstore_http2.hpack.errors import HpackError

SYMBOLS = 257
END_OF_STRING = 256
SHORT_BYTES = 64
"""Maximum length for which concatenating bytes is faster than joining a list."""

# Lengths in bits of the symbols 0-255 and of the end of the string.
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

_Node = list["_Node | int"]
"""Two branches; a number is a symbol."""


class _Row(dict[int, "tuple[bytes, _Row]"]):
    """The result of each byte, starting from one node of the tree."""

    __slots__ = ("complete", "node")

    def __init__(self, node: _Node, complete: bool) -> None:
        super().__init__()
        self.node = node
        self.complete = complete
        """True if a string can end here: the bits since the last symbol are valid
        padding, that is, less than 8 ones.
        """

    def __missing__(self, byte: int) -> tuple[bytes, _Row]:
        node = self.node
        symbols = bytearray()
        for shift in range(7, -1, -1):
            branch = node[byte >> shift & 1]
            if not isinstance(branch, int):
                node = branch
            elif branch == END_OF_STRING:
                raise HpackError("a Huffman string contains the end-of-string symbol")
            else:
                symbols.append(branch)
                node = _TREE
        entry = bytes(symbols), _ROWS[id(node)]
        self[byte] = entry
        return entry


def decode(text: bytes) -> bytes:
    """Decode a string.

    Raises:
        HpackError: the padding is invalid.
    """
    row = _START
    if len(text) <= SHORT_BYTES:
        decoded = b""
        for byte in text:
            more, row = row[byte]
            decoded += more
    else:
        pieces = []
        for byte in text:
            more, row = row[byte]
            pieces.append(more)
        decoded = b"".join(pieces)
    if not row.complete:
        raise HpackError("a Huffman string has invalid padding")
    return decoded


def encode(text: bytes) -> bytes:
    """Encode a string."""
    bits = width = 0
    for symbol in text:
        code, more = _CODES[symbol]
        bits = bits << more | code
        width += more
    padding = -width % 8
    bits = bits << padding | (1 << padding) - 1
    return bits.to_bytes((width + padding) // 8, "big")


def _make_codes() -> list[tuple[int, int]]:
    """Return the code word and its length in bits for each symbol."""
    codes = [(0, 0)] * SYMBOLS
    code = width = 0
    for symbol in sorted(range(SYMBOLS), key=lambda s: (_LENGTHS[s], s)):
        code <<= _LENGTHS[symbol] - width
        width = _LENGTHS[symbol]
        codes[symbol] = code, width
        code += 1
    return codes


def _grow_tree() -> _Node:
    root: _Node = [0, 0]
    for symbol, (code, width) in enumerate(_CODES):
        node = root
        for shift in range(width - 1, 0, -1):
            branch = node[code >> shift & 1]
            if isinstance(branch, int):
                branch = node[code >> shift & 1] = [0, 0]
            node = branch
        node[code & 1] = symbol
    return root


def _make_rows(root: _Node) -> dict[int, _Row]:
    padding: list[_Node] = [root]
    for _ in range(7):
        branch = padding[-1][1]
        assert not isinstance(branch, int), "no symbol is seven ones"
        padding.append(branch)
    endings = {id(node) for node in padding}
    rows: dict[int, _Row] = {}
    todo = [root]
    while todo:
        node = todo.pop()
        rows[id(node)] = _Row(node, id(node) in endings)
        todo.extend(branch for branch in node if not isinstance(branch, int))
    return rows


_CODES = _make_codes()
_TREE = _grow_tree()
_ROWS = _make_rows(_TREE)
_START = _ROWS[id(_TREE)]
