"""Reassembly of partial frames and header blocks (RFC 9113, section 4)."""

from __future__ import annotations

from revstore_http2.codes import FRAME_HEADER_BYTES, STREAM_ID_MAX, Flag, FrameType
from revstore_http2.errors import (
    HeaderListTooLargeError,
    abuse_error,
    frame_size_error,
    protocol_error,
)
from revstore_http2.frames import HEADER
from revstore_http2.hpack import Decoder, Headers
from revstore_http2.limits import Limits


class FrameReader:
    """Buffers a partial frame until the rest arrives."""

    __slots__ = ("_bytes_needed", "_size", "handshake_done", "pieces", "since")

    def __init__(self) -> None:
        self.handshake_done = False
        """True after the first SETTINGS, when frame lengths become meaningful."""
        self.pieces: list[bytes] = []
        self.since: float | None = None
        """When the partial frame started arriving."""
        self._size = 0
        self._bytes_needed = 0
        """The buffer size at which it is worth parsing again."""

    def join(self, data: bytes) -> bytes | None:
        """Return the buffer plus ``data``, or None if the frame is still partial."""
        pieces = self.pieces
        if not pieces:
            return data
        pieces.append(data)
        self._size += len(data)
        if self._size < self._bytes_needed:
            return None
        data = b"".join(pieces)
        pieces.clear()
        return data

    def save_remainder(self, data: bytes, position: int, now: float) -> None:
        """Buffer the unparsed input from ``position``."""
        remaining = len(data) - position
        if not remaining:
            self.since = None
            return
        if position or self.since is None:
            self.since = now
        rest = data[position:] if position else data
        self.pieces.append(rest)
        self._size = remaining
        self._bytes_needed = 0
        if self.handshake_done:
            self._bytes_needed = FRAME_HEADER_BYTES
            if remaining >= FRAME_HEADER_BYTES:
                self._bytes_needed += int.from_bytes(rest[:3], "big")


def check_length(length: int, limit: int) -> None:
    if length > limit:
        raise frame_size_error(f"{length}-byte frame exceeds {limit} bytes (4.2)")


class HeaderBlocks:
    """Joins HEADERS and CONTINUATION frames and decodes the result."""

    __slots__ = ("_limits", "_parts", "_size", "decoder", "flags", "since", "stream_id")

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self.decoder = Decoder(limits.header_list_bytes_max)
        self.stream_id = 0
        """The stream whose header block is incomplete, or 0 if there is none."""
        self.flags = 0
        self.since = 0.0
        self._parts: list[bytes] = []
        self._size = 0

    def decode(self, block: bytes) -> Headers | None:
        """Decode a complete block, or return None if the header list is too large."""
        try:
            return self.decoder.decode(block)
        except HeaderListTooLargeError:
            return None

    def begin(self, stream_id: int, flags: int, part: bytes, now: float) -> None:
        """Start a block from a HEADERS frame without END_HEADERS."""
        self._parts = [part]
        self._size = len(part)
        self.stream_id = stream_id
        self.flags = flags
        self.since = now

    def read_continuations(
        self, data: bytes, position: int
    ) -> tuple[int, bytes | None]:
        """Return the new position, and the block if it is now complete."""
        while len(data) - position >= FRAME_HEADER_BYTES:
            word, flags, stream_id = HEADER.unpack_from(data, position)
            length, kind = divmod(word, 256)
            stream_id &= STREAM_ID_MAX
            if kind != FrameType.CONTINUATION or stream_id != self.stream_id:
                raise protocol_error("expected CONTINUATION (6.2, 6.10)")
            check_length(length, self._limits.frame_bytes_max)
            start = position + FRAME_HEADER_BYTES
            if start + length > len(data):
                break
            position = start + length
            self._parts.append(data[start:position])
            self._size += length
            if (
                self._size > self._limits.header_block_bytes_max
                or len(self._parts) > self._limits.continuations_max
            ):
                raise abuse_error("header block is too long")
            if flags & Flag.END_HEADERS:
                block = b"".join(self._parts)
                self.close()
                return position, block
        return position, None

    def close(self) -> None:
        self.stream_id = 0
        self._parts = []
