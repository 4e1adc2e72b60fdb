"""Unpacks gzip, so that other renderers can show its content."""

from __future__ import annotations

import zlib

from revstore.hookspecs import Rendering

CONTENT_BYTES_MAX = 4 << 20
_GZIP = 16 + zlib.MAX_WBITS


def render(key: bytes, value: bytes, reveal: bool) -> Rendering:
    """Return the content, or its start if it is too large or the value ends early."""
    content = bytearray()
    while value and len(content) < CONTENT_BYTES_MAX:  # A file can have many members.
        member = zlib.decompressobj(_GZIP)
        content += member.decompress(value, CONTENT_BYTES_MAX - len(content))
        if not member.eof:
            break
        value = member.unused_data.lstrip(b"\0 \t\r\n")
    return Rendering(bytes(content), is_cut=bool(value))
