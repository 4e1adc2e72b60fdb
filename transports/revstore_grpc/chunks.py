"""Chunked request bodies of HTTP/1.1 (RFC 9112, section 7.1)."""

from __future__ import annotations

import re

LINE_BYTES_MAX = 4096
"""Maximum length of a chunk-size line or of the trailers."""

_SIZE = re.compile(rb"([0-9A-Fa-f]{1,8})[ \t]*(?:;.*)?")


class ChunkError(Exception):
    """The body is malformed."""


class BodyTooLongError(Exception):
    """The body is longer than allowed."""


class ChunkedBody:
    """Assembles the chunks of one body."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._buffer = bytearray()
        """Unprocessed input, starting with the size of the next chunk."""
        self.content = bytearray()

    @property
    def kept_bytes(self) -> int:
        """Number of received bytes."""
        return len(self.content) + len(self._buffer)

    def receive(self, data: bytes) -> bytes | None:
        """Process data; return the bytes after the body, or None until it is complete.

        Raises:
            ChunkError, BodyTooLongError: the body cannot be read any further.
        """
        buffer = self._buffer
        buffer += data
        position = 0
        while (end := buffer.find(b"\r\n", position, position + LINE_BYTES_MAX)) >= 0:
            match = _SIZE.fullmatch(buffer[position:end])
            if match is None:
                raise ChunkError
            size = int(match[1], 16)
            if not size:
                # Ignore the trailers, which end with an empty line.
                close = buffer.find(b"\r\n\r\n", end, end + LINE_BYTES_MAX)
                if close >= 0:
                    return bytes(buffer[close + 4 :])
                break
            if len(self.content) + size > self._bytes_max:
                raise BodyTooLongError
            start, after = end + 2, end + 2 + size
            if len(buffer) < after + 2:
                del buffer[:position]
                return None
            if buffer[after : after + 2] != b"\r\n":
                raise ChunkError
            self.content += buffer[start:after]
            position = after + 2
        del buffer[:position]
        if len(buffer) > 2 * LINE_BYTES_MAX:
            raise ChunkError
        return None
