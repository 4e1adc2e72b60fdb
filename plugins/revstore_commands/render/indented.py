"""Indents JSON. Numbers, escapes and the order of fields stay as they are."""

from __future__ import annotations

import re
from itertools import accumulate

import msgspec

from revstore.hookspecs import Rendering

INDENTATION_BYTES_MAX = 32 << 20
"""Deep nesting can make JSON a thousand times larger; such a value is not indented."""
_STRING = re.compile(rb'"[^"\\]*+(?:\\.[^"\\]*+)*+"')
_NOT_BRACKETS = bytes(set(range(256)) - set(b"[]{}"))


def render(key: bytes, value: bytes, reveal: bool) -> Rendering | None:
    """Return the indented text, or None if the value is not JSON."""
    try:
        bare = _STRING.sub(b"", msgspec.json.format(value, indent=-1))
        brackets = bare.translate(None, _NOT_BRACKETS)
        levels = accumulate(1 if each in b"[{" else -1 for each in brackets)
        lines = len(brackets) + bare.count(b",")
        fits = 2 * max(levels, default=0) * lines <= INDENTATION_BYTES_MAX
        return Rendering((msgspec.json.format(value) if fits else value).decode())
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return None
