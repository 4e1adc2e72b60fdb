r"""Walks through JSON of any size. The standard library parses each record.

ijson is no substitute: it silently turns ``"\ud800"`` into ``"?"``, gives no line
numbers, and takes quadratic time for a long string.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any

from revstore.interfaces.plugin_tools import lookalike_hint
from revstore_commands.ctl.transfer.records import (
    EXAMPLE,
    PARTS_MAX,
    RECORD_CHARACTERS_MAX,
    TOO_LARGE,
    characters_max,
    escapes_in,
)
from revstore_commands.ctl.transfer.text import Text

# Concatenated files have a byte order mark and an end-of-file mark each.
_CONTENT = re.compile(r"[^\s\ufeff\x1a]")
_FIRST_NAME = re.compile(r'\{\s*"([^"\\]*)"')
_STRING_OR_PART = re.compile(r'"[^"\\]*+(?:\\.[^"\\]*+)*+"?|[\[\]{},]')
_UNCHECKED_CHARACTERS_MAX = 4 << 20
"""Parsing this much takes at most about 100 MB, whatever it holds."""
_LOOKAHEAD = 1024
_TOKEN_MAX = 16
"""The length of the longest token, other than a string or a number, that may be cut."""


class JsonStream:
    """A position in the text. Methods raise ValueError, which is about ``line``."""

    def __init__(self, source: Text) -> None:
        self.line = 1
        self._source = source
        self._text, self._at = "", 0
        self._line_start = 0
        """Negative if the line began before ``_text``."""
        self._decoder = json.JSONDecoder(object_pairs_hook=_unique_fields)

    def peek(self) -> str:
        """Skip white space; return the next character, or "" at the end."""
        while not (match := _CONTENT.search(self._text, self._at)):
            self._advance(len(self._text))
            if not self._fill(1):
                return ""
        self._advance(match.start())
        return match[0]

    def first_name(self) -> str | None:
        """Return the first field's name, if an object with a field is next."""
        self._fill(_LOOKAHEAD)
        match = _FIRST_NAME.match(self._text, self._at)
        return match and match[1]

    def value(self) -> tuple[Any, str]:
        """Parse the next value; return it, and its text."""
        self.peek()
        while True:
            start, size = self._at, len(self._text) - self._at
            if size > _UNCHECKED_CHARACTERS_MAX:
                self._check_parts()
            try:
                value, end = self._decoder.raw_decode(self._text, start)
                is_cut = end == len(self._text)  # A number may continue.
                failure = None
            except json.JSONDecodeError as exc:
                end, failure = exc.pos, exc.msg.removesuffix(" at")
                is_open = failure.startswith("Unterminated")
                is_cut = is_open or end > len(self._text) - _TOKEN_MAX
            except RecursionError:
                raise ValueError("the record is nested too deeply") from None
            if is_cut and self._extend(size):
                continue
            self._advance(end)
            if failure:
                raise self._error(failure)
            return value, self._text[start:end]

    def items(self) -> Iterator[None]:
        """Enter an array; stop before each item, which the caller must consume."""
        return self._members("[", "]")

    def fields(self) -> Iterator[str]:
        """Enter an object; yield each name, whose value the caller must consume."""
        for _ in self._members("{", "}"):
            if self.peek() != '"':
                raise self._error("Expecting property name enclosed in double quotes")
            name, _text = self.value()
            self._expect(":")
            yield name

    def _members(self, opening: str, closing: str) -> Iterator[None]:
        self._expect(opening)
        if self.peek() != closing:
            yield
            while self.peek() == ",":
                self._expect(",")
                yield
        self._expect(closing)

    def _expect(self, character: str) -> None:
        if self.peek() != character:
            raise self._error(f"Expecting {character!r}")
        self._at += 1

    def _check_parts(self) -> None:
        """Reject the next value if it has too many parts, before they take memory."""
        depth = 0
        parts = 0
        for token in _STRING_OR_PART.finditer(self._text, self._at):
            character = self._text[token.start()]
            depth += (character in "[{") - (character in "]}")
            if depth <= 0:
                return
            parts += character in "[{,"
            if parts > PARTS_MAX:
                raise ValueError(
                    f"the record has more than {PARTS_MAX:,} parts; {EXAMPLE}"
                )

    def _extend(self, size: int) -> bool:
        """Read more of a value that has ``size`` characters so far; False at the end."""
        is_large = 2 * size > RECORD_CHARACTERS_MAX
        limit = characters_max(escapes_in(self._text) if is_large else 0)
        if size > limit:
            raise ValueError(TOO_LARGE)
        # Each attempt parses the value from its start, so it must grow by a factor.
        return self._fill(min(2 * size, limit + size // 16) + 1)

    def _advance(self, end: int) -> None:
        if breaks := self._text.count("\n", self._at, end):
            self.line += breaks
            self._line_start = self._text.rindex("\n", self._at, end) + 1
        self._at = end

    def _fill(self, size: int) -> bool:
        """Try to have ``size`` characters ahead; return True if any were added."""
        parts: list[str] = []
        size -= len(self._text) - self._at
        while size > 0 and (block := self._source.read_block()):
            parts.append(block)
            size -= len(block)
        if not parts:
            return False
        self._line_start -= self._at
        self._text, self._at = "".join([self._text[self._at :], *parts]), 0
        return True

    def _error(self, problem: str) -> ValueError:
        start = max(self._line_start, self._at - _LOOKAHEAD, 0)
        nearby = self._text[start : self._at + _LOOKAHEAD].partition("\n")[0].strip()
        ahead = self._text[self._at : self._at + _LOOKAHEAD]
        is_cut = not ahead or problem.startswith("Unterminated")
        cause = "; the file is incomplete" if is_cut else _cause(nearby, ahead)
        column = self._at - self._line_start + 1
        return ValueError(f"invalid JSON at column {column}: {problem}{cause}")


def _unique_fields(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(fields := dict(pairs)) < len(pairs):
        raise ValueError("a field appears twice")
    return fields


def _cause(line: str, ahead: str) -> str:
    if ahead.startswith("```"):
        return "; remove the Markdown fence"
    if ahead.startswith(("#", "//", "/*")):
        return "; JSON has no comments"
    if re.match(r",?\s*[]}]", ahead):
        return "; remove the comma before the closing bracket"
    if ahead.startswith(","):
        return "; remove the comma, or put the records in [ ]"
    return lookalike_hint(line) or f"; {EXAMPLE}"
