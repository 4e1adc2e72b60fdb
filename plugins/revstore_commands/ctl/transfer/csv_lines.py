"""Feeds lines to ``csv.reader``, which by itself would read a row of any size."""

from __future__ import annotations

import re
from collections.abc import Iterator

from revstore_commands.ctl.transfer.records import (
    PARTS_MAX,
    TOO_LARGE,
    characters_max,
    escapes_in,
)
from revstore_commands.ctl.transfer.text import Text

MULTILINE_CHARACTERS_MAX = 128 << 20
"""Limits a row with line breaks, which is mostly an open quote, and never an export's."""


class Lines:
    """The lines with their ends, which in quotes belong to the cell.

    Iteration raises ValueError for a row that exceeds a limit.
    """

    def __init__(self, text: Text, separator: str, is_spaced: bool) -> None:
        self._text = text
        quote, end = " *" * is_spaced + '"', re.escape(separator)
        self._cell = re.compile(
            f'(?:{quote}[^"]*+(?:""[^"]*+)*+"|(?!{quote})[^{end}]*+){end}'
        )
        self._row_characters = 0
        self._row_cells = 0

    def end_row(self) -> None:
        """Note that the next line begins a row."""
        self._row_characters = 0
        self._row_cells = 0

    def __iter__(self) -> Iterator[str]:
        line = self._read().lstrip("\ufeff")
        while line:
            is_in_quotes = self._row_characters > 0
            self._row_characters += len(line)
            if self._row_characters > PARTS_MAX:  # A shorter row has fewer cells.
                self._check_row('"' * is_in_quotes + line, is_in_quotes)
            yield line
            line = self._read()

    def _read(self) -> str:
        piece = self._text.read_line()
        if piece.endswith(("\n", "\r")):
            return piece
        pieces, size, escapes = [], 0, 0
        while piece:
            pieces.append(piece)
            size += len(piece)
            escapes += escapes_in(piece)
            if size > characters_max(escapes):
                raise ValueError(TOO_LARGE)
            if piece.endswith(("\n", "\r")):
                break
            piece = self._text.read_line()
        return "".join(pieces).removesuffix("\x1a")  # DOS's end-of-file mark.

    def _check_row(self, line: str, is_in_quotes: bool) -> None:
        if is_in_quotes and self._row_characters > MULTILINE_CHARACTERS_MAX:
            raise ValueError(
                f"a quote is still open after {MULTILINE_CHARACTERS_MAX:,} characters; "
                "close it, or put so large a value in value_base64"
            )
        at = 0
        while cell := self._cell.match(line, at):
            at = cell.end()
            self._row_cells += 1
            if self._row_cells >= PARTS_MAX:
                raise ValueError(f"the row has more than {PARTS_MAX:,} cells")
