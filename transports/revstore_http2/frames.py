"""Frame encoders (RFC 9113, sections 4.1 and 6). Arguments are not validated."""

from __future__ import annotations

from collections.abc import Iterable
from struct import Struct

from revstore_http2.codes import FrameType

HEADER = Struct(">IBI")
"""Length and type combined (length << 8 | type), flags, stream id."""
pack_header = HEADER.pack

PREFIX = Struct(">BI")
"""A message's compression flag and length."""
pack_message_header = Struct(">IBIBI").pack
"""Packs a DATA frame header followed by a ``PREFIX``."""

SETTING = Struct(">HI")
_UINT32_FRAME = Struct(">IBII")
_GOAWAY = Struct(">IBIII")

SETTINGS_ACK = pack_header(FrameType.SETTINGS, 1, 0)


def settings(values: Iterable[tuple[int, int]]) -> bytes:
    body = b"".join([SETTING.pack(key, value) for key, value in values])
    return pack_header(len(body) << 8 | FrameType.SETTINGS, 0, 0) + body


def rst_stream(stream_id: int, code: int) -> bytes:
    return _UINT32_FRAME.pack(4 << 8 | FrameType.RST_STREAM, 0, stream_id, code)


def window_update(stream_id: int, increment: int) -> bytes:
    return _UINT32_FRAME.pack(4 << 8 | FrameType.WINDOW_UPDATE, 0, stream_id, increment)


def ping(payload: bytes, ack: bool) -> bytes:
    return pack_header(8 << 8 | FrameType.PING, ack, 0) + payload


def goaway(last_stream_id: int, code: int, debug: bytes) -> bytes:
    length = 8 + len(debug)
    head = _GOAWAY.pack(length << 8 | FrameType.GOAWAY, 0, 0, last_stream_id, code)
    return head + debug


def header_block(stream_id: int, block: bytes, end: bool, frame_max: int) -> bytes:
    """Encode HEADERS, followed by CONTINUATION if necessary."""
    flags = 1 if end else 0
    if len(block) <= frame_max:
        return pack_header(len(block) << 8 | 1, flags | 4, stream_id) + block
    pieces: list[bytes] = []
    kind = int(FrameType.HEADERS)
    for start in range(0, len(block), frame_max):
        part = block[start : start + frame_max]
        if start + frame_max >= len(block):
            flags |= 4
        pieces += pack_header(len(part) << 8 | kind, flags, stream_id), part
        kind, flags = int(FrameType.CONTINUATION), 0
    return b"".join(pieces)
