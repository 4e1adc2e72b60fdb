"""Values and their diffs, as the renderers show them.

Nothing that a renderer hides leaves the console's process unless ``reveal`` is set.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left

from rapidfuzz.distance import Prefix

from revstore import KeyValue
from revstore_commands.console.wire import Json, describe_pair
from revstore_commands.ctl.rendering import diff_values, render

DIFF_LINES_MAX = 500
DIFF_COLUMNS_MAX = 1_000
DIFF_LEAD_COLUMNS = 60


async def describe_value(pair: KeyValue, reveal: bool) -> Json:
    """Return a pair with its rendered text. ``value`` is None if a part is hidden."""
    rendered = await asyncio.to_thread(render, pair.key, pair.value, reveal=reveal)
    is_hidden = not reveal and rendered is not None and rendered.has_hidden
    return describe_pair(pair) | {
        "value": None if is_hidden else pair.value,
        "rendered": rendered
        and {"text": rendered.text, "format": rendered.format, "cut": rendered.is_cut},
    }


async def describe_diff(
    key: bytes, old: bytes, new: bytes, reveal: bool, lines_max: int = DIFF_LINES_MAX
) -> Json:
    """Return the start of a diff; ``lines`` is None for binary values."""

    def compare() -> Json:
        lines = diff_values(old, new, key=key, reveal=reveal)
        shown = lines and _shorten(lines, lines_max)
        is_hiding = not reveal and any(has_hidden(key, each) for each in (old, new))
        return {
            "sizes": [len(old), len(new)],
            "same": old == new,
            "lines": shown,
            "cut": shown != lines,
            "has_hidden": is_hiding,
        }

    return await asyncio.to_thread(compare)


def has_hidden(key: bytes, value: bytes) -> bool:
    """Return True if a renderer hides a part of a value. This blocks."""
    rendered = render(key, value)
    return rendered is not None and rendered.has_hidden


def _shorten(lines: list[str], lines_max: int) -> list[str]:
    """Return the first lines, and of each long one the part where it changed."""
    opposites = {
        sign: sorted(line[1:] for line in lines if line.startswith(other))
        for sign, other in (("+", "-"), ("-", "+"))
    }
    return [
        line[0] + _excerpt(line[1:], opposites.get(line[0], []))
        if len(line) > DIFF_COLUMNS_MAX
        else line
        for line in lines[:lines_max]
    ]


def _excerpt(text: str, others: list[str]) -> str:
    """Return the part where a text departs from the most similar of sorted others."""
    at = bisect_left(others, text)
    neighbors = others[max(at - 1, 0) : at + 1]
    same = max((Prefix.similarity(text, each) for each in neighbors), default=0)
    start = max(same - DIFF_LEAD_COLUMNS, 0)
    end = start + DIFF_COLUMNS_MAX
    return "\u2026" * (start > 0) + text[start:end] + "\u2026" * (end < len(text))
