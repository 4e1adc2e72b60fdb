"""Unpacks gzip, so that other renderers can show its content."""

from __future__ import annotations

import re
import zlib

from revstore.hookspecs import Rendering

CONTENT_BYTES_MAX = 4 << 20
_GZIP = 16 + zlib.MAX_WBITS
_BLOCK_BYTES = 4096
"""zlib copies the input that follows a member, so it gets little at a time."""
_PADDING = re.compile(rb"[\0 \t\r\n]*")


def render(key: bytes, value: bytes, reveal: bool) -> Rendering:
    """Return the content, or its start if it is too large or the value ends early."""
    content = bytearray()
    member = zlib.decompressobj(_GZIP)
    at = 0
    while at < len(value) and len(content) < CONTENT_BYTES_MAX:
        if member.eof:  # A file can have many members.
            member = zlib.decompressobj(_GZIP)
        block = value[at : at + _BLOCK_BYTES]
        content += member.decompress(block, CONTENT_BYTES_MAX - len(content))
        at += len(block) - len(member.unused_data)
        if member.eof and (padding := _PADDING.match(value, at)):
            at = padding.end()
    return Rendering(bytes(content), is_cut=at < len(value) or not member.eof)
