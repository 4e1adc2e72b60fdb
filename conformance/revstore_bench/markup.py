"""The pieces of HTML that the page's parts share. Each escapes the text that it gets."""

from __future__ import annotations

from collections.abc import Sequence
from html import escape

from revstore_bench.colors import Colors
from revstore_bench.sections import Section
from revstore_bench.tables import Row


def contender(name: str, colors: Colors) -> str:
    """Render a name after its color, with its options in smaller type."""
    backend, colon, options = escape(name).partition(":")
    options = options.replace(",", ",<wbr>").replace("=", "=<wbr>")
    text = backend + (colon and f":<wbr><span class=options>{options}</span>")
    return f"<span class=contender style='--color:{colors[name]}'>{text}</span>"


def section(content: Section, heading: str) -> str:
    parts = [f"<{heading}>{escape(content.title)}</{heading}>"]
    parts += [f"<pre class=command>{escape(text)}</pre>" for text in content.commands]
    if content.table[1:]:
        parts.append(table(content.table, "words", {}))
    return "".join([*parts, bullets(content.lines)])


def bullets(lines: Sequence[str]) -> str:
    items = "".join(f"<li>{escape(line)}</li>" for line in lines)
    return items and f"<ul class=notes>{items}</ul>"


def caption(*sentences: str) -> str:
    return f"<p class=caption>{escape(' '.join(sentences))}</p>"


def table(rows: Sequence[Row], style: str, colors: Colors) -> str:
    """Render a table. The contenders in its header get their colors."""
    header, *body = rows
    heads = [contender(h, colors) if h in colors else escape(h) for h in header]
    lines = ["<tr>" + "".join(f"<th>{head}</th>" for head in heads)]
    for row in body:
        # A row without a first cell continues the one above.
        start = "<tr>" if row[0] else "<tr class=continued>"
        lines.append(start + "".join(f"<td><div>{escape(c)}</div></td>" for c in row))
    content = "</tr>".join(lines)
    return f"<div class=scroll><table class='{style}'>{content}</table></div>"
