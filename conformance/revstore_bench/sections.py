"""The parts that all reports share, and their forms as text and as Markdown."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from textwrap import indent

import msgspec

from revstore_bench.tables import Row, markdown, plain

COLUMN_WIDTH = 26
"""With titles this wide, a table of five contenders fits into 100 columns."""
_MARKUP = re.compile(r"[\\`*\[\]<>&~$]|(?<![^\W_])_|_(?![^\W_])")
"""An underscore inside a word means nothing in Markdown."""
_BLOCK_START = re.compile(r"^(\d*)([#+.)-])")


class Section(msgspec.Struct, frozen=True):
    """A part of a report. It holds plain text, which each format escapes."""

    title: str
    lines: Sequence[str] = ()
    """Sentences that stand alone, as the items of a list."""
    table: Sequence[Row] = ()
    """The first row is the header."""
    commands: Sequence[str] = ()
    column_width: int = 0
    """In a terminal, longer cells are wrapped; 0 for no limit."""

    def __bool__(self) -> bool:
        return bool(self.lines or self.table[1:] or self.commands)


def to_text(sections: Iterable[Section]) -> str:
    parts = []
    for section in filter(None, sections):
        table = plain(section.table, section.column_width) if section.table[1:] else ""
        lines = [*section.commands, *table.splitlines(), *section.lines]
        body = indent("\n".join(lines).rstrip(), "  ")
        parts.append(f"{section.title}:\n{body}\n")
    return "\n".join(parts)


def to_markdown(sections: Iterable[Section]) -> str:
    parts = []
    for section in filter(None, sections):
        parts.append(f"### {escape(section.title)}\n")
        if text := "\n".join(section.commands):
            fence = "``" + _longer_ticks(text)
            parts.append(f"{fence}sh\n{text}\n{fence}\n")
        if section.table[1:]:
            parts.append(markdown([list(map(_cell, row)) for row in section.table]))
        if section.lines:
            parts.append("".join(f"- {_item(line)}\n" for line in section.lines))
    return "\n".join(parts)


def _cell(text: str) -> str:
    return "<br>".join(map(escape, text.split("\n")))


def _item(text: str) -> str:
    """Escape a list's item, whose first characters could begin a heading or a list."""
    return _BLOCK_START.sub(r"\1\\\2", escape(text))


def escape(text: str) -> str:
    """Return text that Markdown shows as it is, on one line."""
    return _MARKUP.sub(r"\\\g<0>", " ".join(text.split()))


def code(text: str) -> str:
    """Return text as inline code, on one line."""
    text = " ".join(text.split())
    ticks = _longer_ticks(text)
    return f"`{text}`" if ticks == "`" else f"{ticks} {text} {ticks}"


def _longer_ticks(text: str) -> str:
    """Return more backticks than any that follow each other in the text."""
    return max(re.findall("`+", text), key=len, default="") + "`"
