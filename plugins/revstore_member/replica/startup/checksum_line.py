"""The checksum of a small file that is written without a sync.

A crash can leave such a file empty or cut short. Its first line is therefore the CRC-32
of the rest::

    <checksum> LF <body>
"""

from __future__ import annotations

from enum import Enum
from zlib import crc32


class ChecksumLine(Enum):
    """The notation of the checksum, which is part of a file's stored format."""

    HEX = b"%08x"
    DECIMAL = b"%d"

    def add(self, body: bytes) -> bytes:
        """Return the content of a file with this body."""
        return self._checksum(body) + b"\n" + body

    def verify(self, content: bytes) -> bytes | None:
        """Return a file's body, or None if it is missing or damaged."""
        checksum, _, body = content.partition(b"\n")
        # The CRC of no bytes is 0, so a file with only zero digits would pass.
        if not body or checksum != self._checksum(body):
            return None
        return body

    def _checksum(self, body: bytes) -> bytes:
        return self.value % crc32(body)
