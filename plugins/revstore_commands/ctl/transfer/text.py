"""Reads an import file's text in pieces, since one line may be larger than memory."""

from __future__ import annotations

import re
from typing import TextIO

from revstore.errors import ConfigError

BLOCK_CHARACTERS = 1 << 20
LINE_CHARACTERS_MAX = 32 << 20
"""A longer line is returned in parts."""
_UNDECODABLE = re.compile("[\udc80-\udcff]")
_ADVICE = "save it as UTF-8, or name its encoding, as in --encoding=cp1252"


class Text:
    """A file that was opened with ``surrogateescape``, which lets an error name its line.

    Methods raise ConfigError if the text is in another encoding.
    """

    def __init__(self, file: TextIO, source: str) -> None:
        self.source = source
        self._file = file
        self._line = 1

    def read_block(self) -> str:
        """Return the next block, or "" at the end."""
        try:
            block = self._file.read(BLOCK_CHARACTERS)
        except UnicodeError as exc:
            raise self._error(getattr(exc, "reason", exc)) from exc
        if not block.isascii():
            self._check(block)
        self._line += block.count("\n")
        return block

    def read_line(self) -> str:
        """Return the next line with its end, or "" at the end."""
        try:
            line = self._file.readline(LINE_CHARACTERS_MAX)
        except UnicodeError as exc:
            raise self._error(getattr(exc, "reason", exc)) from exc
        if not line.isascii():
            self._check(line)
        self._line += len(line) < LINE_CHARACTERS_MAX
        return line

    def _check(self, text: str) -> None:
        if bad := _UNDECODABLE.search(text):
            line = self._line + text.count("\n", 0, bad.start())
            raise self._error(f"line {line} has the byte {ord(bad[0]) & 0xFF:#x}")

    def _error(self, reason: object) -> ConfigError:
        name = self._file.encoding.upper().removesuffix("-SIG")
        return ConfigError(f"{self.source} is not {name}: {reason}; {_ADVICE}")
