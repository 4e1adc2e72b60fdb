"""Values and their diffs, as the renderers show them.

Nothing that a renderer hides leaves the console's process unless ``reveal`` is set.
"""

from __future__ import annotations

import asyncio

from revstore import KeyValue
from revstore_console.wire import Json, describe_pair
from revstore_ctl.rendering import diff_values, render

DIFF_LINES_MAX = 500
DIFF_COLUMNS_MAX = 1_000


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

    def compare() -> tuple[list[str] | None, bool]:
        is_hiding = not reveal and any(has_hidden(key, each) for each in (old, new))
        return diff_values(old, new, key=key, reveal=reveal), is_hiding

    lines, is_hiding = await asyncio.to_thread(compare)
    shown = lines and [line[:DIFF_COLUMNS_MAX] for line in lines[:lines_max]]
    return {
        "sizes": [len(old), len(new)],
        "same": old == new,
        "lines": shown,
        "cut": shown != lines,
        "has_hidden": is_hiding,
    }


def has_hidden(key: bytes, value: bytes) -> bool:
    """Return True if a renderer hides a part of a value. This blocks."""
    rendered = render(key, value)
    return rendered is not None and rendered.has_hidden
